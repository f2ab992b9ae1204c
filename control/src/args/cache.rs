//! `ctl cache`.

use std::time::Duration;

use clap::Subcommand;
use rung_bundle::parse_size;

use super::ChangeOptions;
use crate::render::time::parse_duration;

#[derive(Subcommand, Debug)]
pub enum CacheCommand {
    /// List the keys, memory and hit ratio of each app's cache on each node
    #[command(after_help = "Examples:\n  ctl cache ls\n  ctl cache ls -a photos")]
    Ls(super::AppFilter),
    /// Print the connection URL of an app's cache on this node, including the password
    #[command(
        after_help = "Examples:\n  ctl cache url photos\n  redis-cli -u $(ctl cache url photos)"
    )]
    Url {
        /// App name
        app: String,
    },
    /// Print the string value of a key
    #[command(after_help = "Exits with 1 if the key does not exist.\n\n\
        Example:\n  \
        ctl cache get photos page:1")]
    Get {
        /// App name
        app: String,
        /// Key name
        key: String,
    },
    /// Set a key to a string value
    #[command(after_help = "Example:\n  ctl cache set photos banner 'Back at noon' --ttl 30m")]
    Set {
        /// App name
        app: String,
        /// Key name
        key: String,
        /// String value
        value: String,
        /// Time to live, such as 30s or 5m [default: no expiry]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// Show which node owns a key
    #[command(after_help = "Example:\n  ctl cache locate photos page:1")]
    Locate {
        /// App name
        app: String,
        /// Key name
        key: String,
    },
    /// Show the most frequently used keys and the largest keys
    #[command(after_help = "Key usage is sampled for three seconds.\n\n\
        Example:\n  \
        ctl cache top photos")]
    Top {
        /// App name
        app: String,
    },
    /// Set the memory limit for all caches on a node
    #[command(
        after_help = "The limit takes effect immediately. Apps share it according to the cache sizes\n\
        in their rung.toml. The default is half of the machine's memory.\n\n\
        Examples:\n  \
        ctl cache limit 2GB\n  \
        ctl cache limit 8GB --node n2\n  \
        ctl cache limit --none --node n2"
    )]
    Limit {
        /// Memory limit, such as 512MB or 2GB
        #[arg(value_parser = parse_size, required_unless_present = "none")]
        size: Option<u64>,
        /// Apply to this node only [default: every node without its own limit]
        #[arg(long)]
        node: Option<String>,
        /// Remove the limit
        #[arg(long, conflicts_with = "size")]
        none: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Delete all keys in an app's cache
    #[command(
        after_help = "This purges the cache that serves the connected node's data center.\n\n\
        Example:\n  \
        ctl cache purge photos"
    )]
    #[command(name = "purge", alias = "flush")]
    Flush {
        /// App name
        app: String,
    },
}
