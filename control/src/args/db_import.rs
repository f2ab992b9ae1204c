//! `ctl db import`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};

use super::parse_duration;
use crate::deletion::Countdown;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("action").required(true).args(["from", "status", "finish", "cancel"])))]
#[command(group(ArgGroup::new("start").multiple(true).conflicts_with_all(["status", "finish", "cancel"])))]
pub struct DbImportArguments {
    /// Database name; it is created if it does not exist
    pub database: String,
    /// Start an import from postgres://LOGIN@HOST:PORT/DATABASE
    #[arg(long, value_name = "URL")]
    pub from: Option<String>,
    /// File with the login's password, or - for standard input [default: a prompt]
    #[arg(long, value_name = "FILE", group = "start")]
    pub password_file: Option<PathBuf>,
    /// Verify the source's TLS certificate with this CA certificate
    #[arg(long, value_name = "FILE", group = "start")]
    pub ca: Option<PathBuf>,
    /// Copy once, without logical replication; stop the source's writers first
    #[arg(long, group = "start")]
    pub plain: bool,
    /// Create the source's roles, and keep their privileges and policies
    #[arg(long, group = "start")]
    pub keep_roles: bool,
    /// Leave out these schemas, such as those of a hosting provider
    #[arg(long, value_name = "SCHEMAS", value_delimiter = ',', group = "start")]
    pub exclude_schema: Vec<String>,
    /// Confirm that the database's current contents will be lost
    #[arg(long, group = "start")]
    pub replace: bool,
    #[command(flatten)]
    pub countdown: Countdown,
    /// Start although the source does not limit the WAL that a slot retains
    #[arg(long, group = "start")]
    pub accept_unlimited_wal: bool,
    /// Start although later changes of large objects and unlogged tables will be lost
    #[arg(long, group = "start")]
    pub accept_data_loss: bool,
    /// Show the phase, progress and lag; exit 1 if the import has a problem
    #[arg(long)]
    pub status: bool,
    /// Lock clients out of the source, catch up, and make the copy writable
    #[arg(long)]
    pub finish: bool,
    /// Stop the import, and undo its changes of the source
    #[arg(long)]
    pub cancel: bool,
    /// With --cancel: make the unfinished copy writable
    #[arg(long, conflicts_with_all = ["from", "status", "finish"])]
    pub open: bool,
    /// With --cancel: leave an unreachable source as it is, and print what remains there
    #[arg(long, conflicts_with_all = ["from", "status", "finish"])]
    pub force: bool,
    /// Run the checks and show the changes, without making them
    #[arg(long, conflicts_with = "status")]
    pub dry_run: bool,
    /// Maximum time to wait; the import continues after the timeout [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "status")]
    pub timeout: Option<Duration>,
}
