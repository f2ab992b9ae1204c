//! The arguments of `ctl top`.

use clap::Args;

use super::logs::LogTime;

#[derive(Args, Debug)]
#[command(after_help = "--routes summarizes the newest 10,000 requests in the access logs.\n\n\
    Examples:\n  \
    ctl top\n  \
    ctl top -w\n  \
    ctl top --tree\n  \
    ctl top --stores\n  \
    ctl top --routes --app photos --sort errors")]
pub struct TopArguments {
    /// Also list the supervision tree of every node
    #[arg(long)]
    pub tree: bool,
    /// Rank routes and client addresses instead
    #[arg(long, conflicts_with = "tree")]
    pub routes: bool,
    /// Rank databases, queues, buckets, Redis and volumes by size instead
    #[arg(long, conflicts_with_all = ["tree", "routes"])]
    pub stores: bool,
    /// Count only the requests to this app
    #[arg(short, long, requires = "routes")]
    pub app: Option<String>,
    /// Count requests since this time, or for this duration [default: 5m]
    #[arg(long, requires = "routes", value_name = "TIME", value_parser = LogTime::parse)]
    pub since: Option<LogTime>,
    /// The ranking of routes [default: time]
    #[arg(long, requires = "routes", value_parser = ["time", "p95", "errors"])]
    pub sort: Option<String>,
    /// Refresh every second
    #[arg(short, long)]
    pub watch: bool,
}
