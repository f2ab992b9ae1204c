//! `ctl db upgrade`.

use std::time::Duration;

use clap::{ArgGroup, Args};

use super::{ChangeOptions, parse_duration};
use crate::deletion::Countdown;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("action").required(true).args(["to", "rollback", "finish"])))]
pub struct DbUpgradeArguments {
    /// Database name
    pub database: String,
    /// The new major version of PostgreSQL
    #[arg(long, value_name = "MAJOR")]
    pub to: Option<u32>,
    /// Return to the retained version, as it was at the upgrade
    #[arg(long)]
    pub rollback: bool,
    /// With --rollback: proceed even if that loses the writes since the upgrade
    #[arg(long, conflicts_with_all = ["to", "finish"])]
    pub accept_data_loss: bool,
    /// Delete the retained version now, which ends the possibility of a rollback
    #[arg(long)]
    pub finish: bool,
    /// How long the replaced version is retained
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "7d")]
    #[arg(conflicts_with = "finish")]
    pub keep: Duration,
    /// Abort and resume service if copying or comparing the data takes longer
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    #[arg(conflicts_with = "finish")]
    pub max_pause: Duration,
    #[command(flatten)]
    pub countdown: Countdown,
    #[command(flatten)]
    pub options: ChangeOptions,
}
