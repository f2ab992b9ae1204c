//! `ctl redis`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub enum RedisCommand {
    /// List the keys, memory and replicas of each app's Redis
    #[command(after_help = "Example:\n  ctl redis ls")]
    Ls(super::AppFilter),
    /// Show the keys, memory and replicas of an app's Redis
    #[command(after_help = "Example:\n  ctl redis show shop -o json")]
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
    /// Choose whether an app's REDIS_URL and CACHE_URL end in /0, and restart the app
    #[command(
        after_help = "A /0 overrides the database numbers that an app such as Laravel configures.\n\
        No keys are moved: without it, the app may look for them in another database.\n\n\
        Example:\n  \
        ctl redis set-url shop --database none"
    )]
    SetUrl {
        /// App name
        app: String,
        /// The database that the URLs select
        #[arg(long, value_parser = ["none", "0"])]
        database: String,
        #[command(flatten)]
        options: super::ChangeOptions,
    },
    /// Copy keys between an app's Redis and an outside Redis or Valkey server, or another app
    #[command(
        after_help = "Copies all databases, with TTLs and the consumer groups of streams. It does not\n\
        follow writes, so stop the source's writers first. Exits with 1 if a key is refused.\n\n\
        Examples:\n  \
        ctl redis cp redis://old.example.org shop --password-file redis.password\n  \
        ctl redis cp redis://old.example.org shop --db 3:0\n  \
        ctl redis cp shop rediss://new.example.org:6380 --replace"
    )]
    Cp(RedisCopyArguments),
}

#[derive(Args, Debug)]
pub struct RedisCopyArguments {
    /// App name, or a redis:// or rediss:// URL
    pub source: String,
    /// App name, or a redis:// or rediss:// URL
    pub destination: String,
    /// Overwrite existing keys; the destination's other keys remain
    #[arg(long)]
    pub replace: bool,
    /// Copy only this database, optionally to another number; can be repeated
    #[arg(long = "db", value_name = "FROM[:TO]", value_parser = parse_databases)]
    pub databases: Vec<(u32, u32)>,
    /// Read the URL's password from this file, or from standard input with -
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Also trust the CA certificates in this file for a rediss:// URL
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Do not verify the certificate of a rediss:// URL, as Heroku's Redis requires
    #[arg(long, conflicts_with = "ca")]
    pub insecure: bool,
    /// Connect and count the keys without copying them; exit 3 if there are any
    #[arg(long)]
    pub dry_run: bool,
}

fn parse_databases(text: &str) -> Result<(u32, u32), std::num::ParseIntError> {
    let (from, to) = text.split_once(':').unwrap_or((text, text));
    Ok((from.parse()?, to.parse()?))
}
