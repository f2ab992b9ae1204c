//! `ctl operator`, `ctl login` and `ctl context`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use rung_api::OperatorRole;
use rung_proto::Digest;

use super::ChangeOptions;
use crate::render::time::parse_duration;

#[derive(Subcommand, Debug)]
pub enum OperatorCommand {
    /// Create an operator and print its token; it is shown only once
    #[command(after_help = "Roles:\n  \
        viewer    reads status and logs, but no secrets or stored data\n  \
        deployer  deploys and operates the named apps, including their secrets and data\n  \
        admin     does everything that does not need a path on a node\n\n\
        Examples:\n  \
        ctl operator create ada --role admin\n  \
        ctl operator create ci --role deployer --app shop --domain shop.example.org")]
    #[command(name = "create", alias = "add")]
    Add(AddOperatorArguments),
    /// List operators
    #[command(after_help = "Example:\n  ctl operator ls")]
    Ls,
    /// Remove an operator; its token stops working and its connections are closed
    #[command(after_help = "Example:\n  ctl operator rm ci")]
    Rm {
        /// Operator name
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Args, Debug)]
pub struct AddOperatorArguments {
    /// Name for the audit log
    pub name: String,
    /// What the token permits
    #[arg(long, value_parser = role_parser())]
    pub role: OperatorRole,
    /// An app of a deployer, or a pattern such as 'shop-pr-*'; can be repeated
    #[arg(short, long = "app", value_name = "APP")]
    pub apps: Vec<String>,
    /// A domain that a deployer may add to its apps, or *.DOMAIN; can be repeated
    #[arg(long = "domain", value_name = "DOMAIN")]
    pub domains: Vec<String>,
    /// Let a deployer run `ctl domain add` with any name that no app has
    #[arg(long)]
    pub any_domain: bool,
    /// Another app or pattern whose logs a deployer may read, with secrets masked; can be repeated
    #[arg(long, value_name = "APP")]
    pub logs: Vec<String>,
    /// Let a deployer run code only in releases with `sandbox = true`
    #[arg(long)]
    pub require_sandbox: bool,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = parse_duration)]
    pub ttl: Duration,
    /// Create a token that does not expire
    #[arg(long, conflicts_with = "ttl")]
    pub no_expiry: bool,
    #[command(flatten)]
    pub options: ChangeOptions,
}

fn role_parser() -> impl TypedValueParser<Value = OperatorRole> {
    PossibleValuesParser::new(OperatorRole::ALL.map(OperatorRole::name)).try_map(|name| {
        OperatorRole::ALL.into_iter().find(|role| role.name() == name).ok_or("unknown role")
    })
}

#[derive(Args, Debug)]
#[command(after_help = "The token is read from --token-file, RUNG_TOKEN or standard input, and\n\
    saved in ~/.config/rung/contexts.toml. The new context becomes the current one.\n\n\
    Examples:\n  \
    ctl login https://n1.example.org:7443\n  \
    ctl login n1.example.org --name prod --token-file token")]
pub struct LoginArguments {
    /// Address of a node that runs with --admin; the default port is 7443
    #[arg(value_name = "URL")]
    pub url: String,
    /// Name of the context [default: the cluster's name]
    #[arg(long)]
    pub name: Option<String>,
    /// File with the token from `ctl operator create`
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub enum ContextCommand {
    /// List the saved contexts
    #[command(after_help = "Example:\n  ctl context ls")]
    Ls,
    /// Make a context the default for all commands
    #[command(after_help = "Example:\n  ctl context use prod")]
    Use {
        /// Context name
        name: String,
    },
    /// Delete a saved context; its token stays valid until `ctl operator rm`
    #[command(after_help = "Example:\n  ctl context rm prod")]
    Rm {
        /// Context name
        name: String,
    },
    /// Trust the new CA of a cluster that was restored from a backup
    #[command(after_help = "`ctl operator ls` on one of its nodes prints the hash.\n\n\
        Example:\n  ctl context set-ca prod HASH")]
    SetCa {
        /// Context name
        name: String,
        /// SHA-256 of the CA's certificate, in hexadecimal
        hash: Digest,
    },
}
