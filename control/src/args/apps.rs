//! `ctl app` and `ctl env`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use rung_proto::Prefix;

use super::{ChangeOptions, MoveOptions};
use crate::deletion::Countdown;

#[derive(Subcommand, Debug)]
pub enum EnvCommand {
    /// Set environment variables and restart the app's processes one at a time
    #[command(
        after_help = "Command lines are visible to other users of this machine, so read secrets from a\n\
        file or a pipe. Variables can be set before an app's first deploy.\n\n\
        Examples:\n  \
        ctl env set photos LOG=debug\n  \
        ctl env set photos --file secrets.env\n  \
        pass show key | sed 's/^/KEY=/' | ctl env set photos --file -"
    )]
    Set {
        /// App name
        app: String,
        /// Variables to set; everything after the first = is the value
        #[arg(value_name = "NAME=VALUE", required_unless_present = "file")]
        variables: Vec<String>,
        /// Read NAME=VALUE lines from a file, or from standard input with -
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Keep the change even if the app fails with it
        #[arg(long)]
        no_rollback: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove environment variables and restart the app's processes one at a time
    #[command(after_help = "Example:\n  ctl env rm photos LOG")]
    #[command(name = "rm", alias = "unset")]
    Unset {
        /// App name
        app: String,
        /// Variable names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Keep the change even if the app fails with it
        #[arg(long)]
        no_rollback: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// List the names of an app's environment variables; values are never shown
    #[command(after_help = "Example:\n  ctl env ls photos")]
    Ls {
        /// App name
        app: String,
    },
}

#[derive(Subcommand, Debug)]
pub enum AppCommand {
    /// List apps
    #[command(after_help = "Example:\n  ctl app ls -o name")]
    Ls(super::AppFilter),
    /// Show an app and its instances
    #[command(after_help = "Example:\n  ctl app show photos")]
    Show {
        /// App name
        app: String,
    },
    /// Show an app's metrics, as defined by the queries under [metrics] in rung.toml
    #[command(
        after_help = "The queries run now. One node also exports the results at /metrics, where they\n\
        are at most one minute old.\n\n\
        Example:\n  \
        ctl app metrics photos"
    )]
    Metrics {
        /// App name
        app: String,
    },
    /// Turn maintenance mode on or off
    #[command(
        after_help = "While it is on, load balancers respond with 503 and the app's maintenance page.\n\
        The app's processes keep running, and deploys work.\n\n\
        Examples:\n  \
        ctl app maintenance photos on\n  \
        ctl app maintenance photos off"
    )]
    Maintenance {
        /// App name
        app: String,
        /// New mode
        #[arg(value_parser = ["on", "off"])]
        mode: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Move an app's primaries, cache and processes to another data center
    #[command(
        after_help = "Load balancers in distant data centers send the app's requests to its home.\n\
        After a failure or a drain, the app returns to this data center.\n\
        A database that `ctl promote` has pinned stays where it is, and the app with it.\n\n\
        Example:\n  \
        ctl app home photos west"
    )]
    Home {
        /// App name
        app: String,
        /// Data center name
        dc: String,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Block client addresses or networks
    #[command(
        after_help = "Load balancers respond to them with 403. `ctl top --routes` lists the busiest\n\
        clients, and `ctl app show` the blocked ones.\n\n\
        Examples:\n  \
        ctl app block photos 192.0.2.7\n  \
        ctl app block photos 198.51.100.0/24 2001:db8::/32"
    )]
    Block(BlockArguments),
    /// Unblock client addresses or networks
    #[command(after_help = "Example:\n  ctl app unblock photos 192.0.2.7")]
    Unblock(BlockArguments),
    /// Replace the passwords of an app's database, queues, cache, Redis and bucket
    #[command(
        after_help = "The app's processes restart one at a time. The old passwords stay valid until the\n\
        last process that has them has exited.\n\n\
        Example:\n  \
        ctl app rotate photos"
    )]
    Rotate {
        /// App name
        app: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Stop an app and remove it with its releases and environment variables
    #[command(
        after_help = "By default, the app's stores are retained for a future app of the same name.\n\
        --with-data lists them with their sizes and backups, and deletes them after the\n\
        app is removed. Only the database gets a final backup (see `ctl db rm`); save\n\
        the others with `ctl backup setup` or `ctl files cp`. If a backup fails, nothing\n\
        is deleted.\n\n\
        Examples:\n  \
        ctl app rm photos --dry-run\n  \
        ctl app rm photos\n  \
        ctl app rm photos --with-data"
    )]
    Rm {
        /// App name
        app: String,
        /// Also delete the app's database, jobs, Redis, volume, and bucket with all files
        #[arg(long)]
        with_data: bool,
        /// Skip the final backup, and the upload of the last changes to the off-site backup
        #[arg(long, requires = "with_data")]
        without_backup: bool,
        #[command(flatten)]
        countdown: Countdown,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Args, Debug)]
pub struct BlockArguments {
    /// App name
    pub app: String,
    /// IP addresses, or networks in CIDR notation
    #[arg(value_name = "ADDRESS", required = true, value_parser = network)]
    pub networks: Vec<Prefix>,
    #[command(flatten)]
    pub options: ChangeOptions,
}

fn network(text: &str) -> Result<Prefix, &'static str> {
    let network = match text.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) => Prefix::new(address, if address.is_ipv4() { 32 } else { 128 }),
        Err(_) => text.parse(),
    };
    network
        .map_err(|_| "expected an IP address such as 192.0.2.7, or a network such as 192.0.2.0/24")
}
