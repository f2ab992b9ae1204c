//! The arguments of `ctl logs` and `ctl events`.

use std::fmt;
use std::time::Duration;

use clap::Args;

use super::AppFilter;
use crate::render::time::parse_time;

#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:\n  \
    ctl logs photos\n  \
    ctl logs -f lb\n  \
    ctl logs -n 500 photos --node n2\n  \
    ctl logs photos --since 10m --grep 'timeout|refused' -i\n  \
    ctl logs photos --requests --status 5xx --since 1h --until 30m\n\n\
    A role name selects the role. Use app:web for an app that is named like a role,\n\
    and role:web to select the role explicitly. Warnings on standard error report\n\
    nodes and time ranges that could not be searched.")]
pub struct LogsArguments {
    /// Stream new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Number of recent lines to show [default: 50, or 10000 with --since]
    #[arg(short = 'n', long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub lines: Option<u32>,
    /// Show only lines from this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Start of the time range: a duration before now, such as 10m, or a time such as
    /// 2026-11-29T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub since: Option<LogTime>,
    /// End of the time range, in the same forms
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse, conflicts_with = "follow")]
    pub until: Option<LogTime>,
    /// Show only lines that match this regular expression
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Make --grep case-insensitive
    #[arg(short, long, requires = "grep")]
    pub ignore_case: bool,
    /// Show the access log of all load balancers and CDN edges
    #[arg(long)]
    pub requests: bool,
    /// Show only requests with these HTTP status codes, such as 404,5xx
    #[arg(long, value_name = "CODE,...", requires = "requests")]
    pub status: Option<String>,
    /// Do not mask the values in query strings; not available to viewers
    #[arg(long, requires = "requests")]
    pub show_query: bool,
    /// An app, APP/SERVICE, or control, dns, lb, cdn, web, db, queue, worker, cache or files
    #[arg(value_name = "APP|ROLE")]
    pub target: String,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  ctl events -a photos --since 10m\n  ctl events -w --json")]
pub struct EventsArguments {
    /// Stream new events
    #[arg(short, long)]
    pub watch: bool,
    /// Start: a duration before now, such as 10m, a time such as 2026-11-29T12:00:00Z, or a number
    /// for the events after that index of the control log
    #[arg(long, value_name = "TIME|N")]
    #[arg(value_parser = |it: &str| it.parse().map(Since::Index).or(LogTime::parse(it).map(Since::Time)))]
    pub since: Option<Since>,
    #[command(flatten)]
    pub filter: AppFilter,
}

#[derive(Clone, Copy, Debug)]
pub enum Since {
    Index(u64),
    Time(LogTime),
}

/// A bound of the time range. It is displayed as the API expects it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogTime {
    Ago(Duration),
    /// Milliseconds since 1970.
    At(u64),
}

impl LogTime {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let ago = rung_duration::parse(text).ok().map(Self::Ago);
        ago.or_else(|| parse_time(text).map(Self::At)).ok_or(
            "expected a duration such as 90s, 10m, 2h or 7d, or a time with an offset such as \
             2026-11-29T12:00:00Z",
        )
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ago(duration) => f.write_str(&rung_duration::format(*duration)),
            Self::At(ms) => write!(f, "{ms}"),
        }
    }
}
