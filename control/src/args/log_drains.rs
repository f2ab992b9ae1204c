//! `ctl log-drain`.

use std::path::PathBuf;

use clap::Subcommand;

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum LogDrainCommand {
    /// Send the output and the requests of apps to a receiver, from now on
    #[command(
        after_help = "Example:\n  ctl log-drain add vendor --otlp https://otlp.example.com --header-file headers.txt"
    )]
    Add {
        /// Drain name
        name: String,
        /// URL of an OTLP/HTTP receiver; /v1/logs is appended if it is missing
        #[arg(long, value_name = "URL")]
        otlp: String,
        /// File with one `Name: value` header per line, such as an API key
        #[arg(long, value_name = "FILE")]
        header_file: Option<PathBuf>,
        /// Only this app; can be repeated [default: all apps]
        #[arg(short = 'a', long = "app", value_name = "APP")]
        apps: Vec<String>,
        /// Omit the access log
        #[arg(long)]
        no_requests: bool,
        /// Replace a drain of the same name; its waiting lines go to the new receiver
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// List the drains and their problems
    #[command(after_help = "Example:\n  ctl log-drain ls")]
    Ls,
    /// Remove a drain; its waiting lines are not sent
    #[command(after_help = "Example:\n  ctl log-drain rm vendor")]
    Rm {
        /// Drain name
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}
