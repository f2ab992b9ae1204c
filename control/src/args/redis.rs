//! `ctl redis`.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub enum RedisCommand {
    /// Show the keys, memory and replicas of each app's Redis
    #[command(after_help = "Examples:\n  ctl redis show\n  ctl redis show shop -o json")]
    Show {
        /// App name; the default is all apps
        app: Option<String>,
    },
    /// Print the URL of an app's Redis, with its password, for programs on the node
    #[command(
        after_help = "Examples:\n  ctl redis url shop\n  redis-cli -u \"$(ctl redis url shop)\""
    )]
    Url {
        /// App name
        app: String,
    },
}
