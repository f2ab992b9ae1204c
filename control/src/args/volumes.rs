//! `ctl volume`.

use clap::Subcommand;

use super::ChangeOptions;
use crate::deletion::Countdown;

#[derive(Subcommand, Debug)]
pub enum VolumeCommand {
    /// List the volumes with their states, sizes and nodes
    #[command(after_help = "Examples:\n  ctl volume ls")]
    Ls(super::AppFilter),
    /// Show an app's volume and its directories
    #[command(after_help = "Examples:\n  ctl volume show diary")]
    Show {
        /// App name
        app: String,
    },
    /// Delete a volume whose app was removed or does not use it, or replace a lost one with an empty one
    #[command(after_help = "Examples:\n  ctl volume rm diary --accept-data-loss")]
    Rm {
        /// App name
        app: String,
        /// Confirm the deletion of its files
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        countdown: Countdown,
        #[command(flatten)]
        options: ChangeOptions,
    },
}
