//! `ctl db login` and `ctl db role`.

use clap::{Args, Subcommand};

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum DbLoginCommand {
    /// List the logins of a database, besides its owner
    #[command(after_help = "Example:\n  ctl db login ls shop")]
    Ls {
        /// Database name
        database: String,
    },
    /// Create a login, give a password to an existing role, or replace the limits of a login
    #[command(
        after_help = "Without options, a new login has only the privileges that you GRANT to it.\n\n\
        Examples:\n  ctl db login add shop reports --read-only\n  ctl db url shop --login reports"
    )]
    Add {
        #[command(flatten)]
        role: NewDbRole,
        /// The most connections that it may have on each server; 0 removes the limit
        #[arg(long, value_name = "COUNT")]
        connections: Option<u32>,
        /// The statement timeout of its sessions, such as 60s
        #[arg(long, value_name = "TIME", value_parser = super::parse_duration)]
        statement_timeout: Option<std::time::Duration>,
    },
    /// Replace the password of a login, and close its connections
    #[command(after_help = "Example:\n  ctl db login rotate shop reports")]
    Rotate(DbRoleName),
    /// Remove a login with its privileges, and close its connections
    #[command(
        after_help = "If it owns objects, has members or is named by a policy, it remains as a role\n\
        without a login.\n\nExample:\n  ctl db login rm shop reports"
    )]
    Rm(DbRoleName),
}

#[derive(Subcommand, Debug)]
pub enum DbRoleCommand {
    /// List the roles and logins of a database, besides its owner
    #[command(after_help = "Example:\n  ctl db role ls shop")]
    Ls {
        /// Database name
        database: String,
    },
    /// Create a role without a login, for policies and SET ROLE
    #[command(after_help = "Example:\n  ctl db role add shop web_anon")]
    Add(NewDbRole),
    /// Drop a role with its privileges, or revoke it from one member
    #[command(after_help = "Examples:\n  ctl db role rm shop web_anon --from authenticator\n  \
        ctl db role rm shop web_anon")]
    Rm {
        /// Only revoke it from this member
        #[arg(long, value_name = "MEMBER")]
        from: Option<String>,
        #[command(flatten)]
        role: DbRoleName,
    },
    /// Make another role or login a member of a role
    #[command(after_help = "Example:\n  ctl db role grant shop web_anon --to authenticator")]
    Grant {
        /// The new member
        #[arg(long, value_name = "MEMBER")]
        to: String,
        #[command(flatten)]
        role: DbRoleName,
    },
}

#[derive(Args, Debug)]
pub struct DbRoleName {
    /// Database name
    pub database: String,
    /// Name of the role or login
    pub name: String,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Args, Debug)]
pub struct NewDbRole {
    /// Grant SELECT on all tables, and on those that the owner creates later
    #[arg(long, conflicts_with = "read_write")]
    pub read_only: bool,
    /// Grant SELECT, INSERT, UPDATE and DELETE on them
    #[arg(long)]
    pub read_write: bool,
    /// Require SET ROLE to use the privileges of its other roles
    #[arg(long)]
    pub no_inherit: bool,
    #[command(flatten)]
    pub role: DbRoleName,
}
