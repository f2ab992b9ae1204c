//! `ctl node`, `ctl role` and `ctl token`.

use std::time::Duration;

use clap::Subcommand;
use rung_proto::Role;

use super::{ChangeOptions, ConsentOptions, MoveOptions, role_parser};
use crate::render::time::parse_duration;

#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List nodes
    #[command(after_help = "Examples:\n  ctl node ls\n  ctl node ls -o wide")]
    Ls,
    /// Move all roles and instances off a node and place nothing new on it
    #[command(after_help = "The node stays drained until `ctl node uncordon`.\n\n\
        Example:\n  \
        ctl node drain n2")]
    Drain {
        /// Node name
        node: String,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Place nothing new on a node; existing roles and instances stay
    #[command(after_help = "Example:\n  ctl node cordon n2")]
    Cordon {
        /// Node name
        node: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Allow placement on a cordoned or drained node again, and cancel its running drain
    #[command(after_help = "Example:\n  ctl node uncordon n2")]
    Uncordon {
        /// Node name
        node: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove a node permanently; its identity is never accepted again
    #[command(
        after_help = "If the node is still running, drain it first. A removal that leaves a store without\n\
        a majority of its replicas needs --accept-data-loss --confirm-fenced.\n\n\
        Example:\n  \
        ctl node rm n2"
    )]
    #[command(name = "rm", alias = "remove")]
    Remove {
        /// Node name
        node: String,
        #[command(flatten)]
        consent: ConsentOptions,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Subcommand, Debug)]
pub enum RoleCommand {
    /// Pin a role to a node; automatic placement never removes it, and `ctl status` marks it with *
    #[command(after_help = "Example:\n  ctl role add n3 web")]
    Add {
        /// Node name
        node: String,
        /// Role name
        #[arg(value_parser = role_parser())]
        role: Role,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove a role from a node, and prevent its reassignment there
    #[command(after_help = "Example:\n  ctl role rm n3 web")]
    Rm {
        /// Node name
        node: String,
        /// Role name
        #[arg(value_parser = role_parser())]
        role: Role,
        #[command(flatten)]
        options: MoveOptions,
    },
}

#[derive(Subcommand, Debug)]
pub enum TokenCommand {
    /// Create a join token; it is shown only once
    #[command(after_help = "Examples:\n  ctl token create > token\n  \
        ctl token create --ttl 10m --uses 3\n\nThe other node then starts with\n  \
        rungd --data DIR --join HOST:7400 --token-file token")]
    Create {
        /// How long the token is valid
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
        /// Number of nodes that can join with the token
        #[arg(long, value_name = "N", default_value_t = 1)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
        uses: u32,
    },
    /// List valid tokens
    #[command(after_help = "Example:\n  ctl token ls")]
    Ls,
    /// Revoke a token
    #[command(after_help = "Example:\n  ctl token rm 3fa29c01")]
    #[command(name = "rm", alias = "revoke")]
    Revoke {
        /// Token ID, as shown by `ctl token ls`
        id: String,
    },
}
