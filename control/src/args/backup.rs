//! `ctl backup`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use rung_api::{ArchiveMoment, RestoredVariables};

use super::archives::parse_moment;
use super::{ChangeOptions, Patience};
use crate::deletion::Countdown;
use crate::render::time::parse_duration;

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Start continuous, encrypted backups to an S3 bucket or a directory
    #[command(after_help = "Store the recovery key away from the cluster: a restore needs it.\n\
        To replace the credentials, run the command again with the same key.\n\n\
        Examples:\n  \
        ctl backup setup s3://backups/prod --endpoint https://s3.example.org \\\n      \
        --credentials-file s3.env --key-out recovery.key\n  \
        ctl backup setup /mnt/backups/prod --key-out recovery.key --keep 30d")]
    Setup(SetupArguments),
    /// Show the age of each app's newest restorable point
    #[command(after_help = "Examples:\n  ctl backup status\n  ctl backup status -o wide")]
    Status(super::AppFilter),
    /// Wait until everything that has been acknowledged is in the target
    #[command(after_help = "Example:\n  ctl backup now --timeout 1h")]
    Now {
        /// Maximum time to wait
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Run a trial restore of all data into scratch directories, as the cluster does weekly
    #[command(after_help = "Example:\n  ctl backup verify")]
    Verify {
        /// Maximum time to wait
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Restore an app, or a database without one, from the cluster's backups
    #[command(after_help = "To restore a whole cluster, use `rungd --restore`.\n\n\
        Examples:\n  \
        ctl backup restore shop --at 2026-11-29T12:00:00Z --as shop-noon\n  \
        ctl backup restore shop --at 2026-11-29T12:00:00Z --accept-data-loss")]
    Restore(RestoreArguments),
    /// Start the workers and cron jobs of restored apps
    #[command(after_help = "Examples:\n  ctl backup resume\n  ctl backup resume shop")]
    Resume {
        /// App name [default: all paused apps]
        app: Option<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Change the retention period
    #[command(after_help = "A shorter period deletes older backups. On a terminal it needs a\n\
        confirmation; otherwise it takes effect after a day.\n\n\
        Example:\n  \
        ctl backup keep 30d")]
    Keep {
        /// Retention period for point-in-time recovery
        #[arg(value_name = "TIME", value_parser = parse_duration)]
        period: Duration,
        /// Apply a shorter period immediately, without a confirmation
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Stop backups; the target keeps its contents
    #[command(after_help = "Example:\n  ctl backup stop")]
    Stop {
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Args, Debug)]
pub struct SetupArguments {
    /// s3://BUCKET/PREFIX, or a directory that every node has mounted
    pub target: String,
    /// URL of the S3 service [default: AWS]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long)]
    pub region: Option<String>,
    /// AWS credentials file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY as NAME=value lines
    #[arg(long, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// File for a new recovery key; a key that is already in it is used instead
    #[arg(long, value_name = "FILE", required_unless_present = "key", conflicts_with = "key")]
    pub key_out: Option<PathBuf>,
    /// File with an existing recovery key
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Retention period for point-in-time recovery [default: the current one, or 7d; required if
    /// the target has backups from an earlier setup]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub keep: Option<Duration>,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Args, Debug)]
pub struct RestoreArguments {
    /// Name of the app or database in the backup; it may have been removed since
    pub app: String,
    /// Point in time to restore: `latest`, or a time such as 2026-11-29T12:00:00Z
    #[arg(long, value_name = "TIME", default_value = "latest", value_parser = parse_moment)]
    pub at: ArchiveMoment,
    /// Restore a copy under this name, on the domain NAME.localhost; the original is untouched
    #[arg(long = "as", value_name = "NAME")]
    pub name: Option<String>,
    /// Replace the data and current release of an existing app or database
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Confirm that the unreachable nodes with the app's data are shut down or isolated
    #[arg(long)]
    pub confirm_fenced: bool,
    /// Restore only the stores that are lost; keep the others, the release and the variables
    #[arg(long, requires = "accept_data_loss", conflicts_with = "name")]
    pub only_lost: bool,
    /// Keep the current variables, add those that only the backup has, or take the backup's
    /// [default: current, unless only the backup has one]
    #[arg(long, value_name = "current|merged|backup", conflicts_with = "only_lost")]
    pub variables: Option<RestoredVariables>,
    /// Start the copy even if it has the URL of the original's outside database, Redis or broker
    #[arg(long, requires = "name")]
    pub share_stores: bool,
    #[command(flatten)]
    pub countdown: Countdown,
    /// Show the plan without applying it; exit 3
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub patience: Patience,
}
