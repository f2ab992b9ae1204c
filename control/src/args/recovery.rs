//! What recovers a database, and what is left of its former generation.

use clap::{Args, Subcommand};

use super::ChangeOptions;

/// What an operator takes upon himself.
#[derive(Args, Clone, Copy, Debug)]
pub struct ConsentOptions {
    /// Accept the loss of writes that exist only on the lost replicas
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Confirm that the lost replicas are shut down or isolated from all nodes and clients
    #[arg(long)]
    pub confirm_fenced: bool,
}

#[derive(Args, Debug)]
pub struct RecoverOptions {
    /// Database name, queue/APP or files/APP
    pub database: String,
    /// Recover from this node's replica [default: the most advanced replica]
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Shard number
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub shard: u32,
    #[command(flatten)]
    pub consent: ConsentOptions,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Subcommand, Debug)]
pub enum TailCommand {
    /// List a database's tails (files of unreplicated writes) on all nodes
    #[command(
        after_help = "ROWS is the number of rows that differ from the start of the next generation.\n\
        ACKNOWLEDGED is how many of those had reached a quorum, according to the\n\
        replica's log.\n\n\
        Example:\n  \
        ctl db tail ls photos"
    )]
    Ls {
        /// Database name
        database: String,
    },
    /// Print a tail as JSON, one row change per line
    #[command(
        after_help = "Prints the first 1000 lines. The complete file is under tails/ in the node's\n\
        data directory.\n\n\
        Example:\n  \
        ctl db tail show photos FILE"
    )]
    Show {
        /// Database name
        database: String,
        /// Tail name, as shown by `ctl db tail ls`
        file: String,
    },
    /// Reapply a tail's changes to rows that have not changed since
    #[command(
        after_help = "Rows that have changed since are left as they are and reported, and the command\n\
        exits with 1. The connected node must be the primary, and the tail must be on\n\
        its machine.\n\n\
        Example:\n  \
        ctl db tail replay photos FILE"
    )]
    Replay {
        /// Database name
        database: String,
        /// Tail name, or the path of a tail file
        file: String,
    },
}
