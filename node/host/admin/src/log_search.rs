//! `GET /api/v1/logs/search`, and `GET /api/v1/routes`, which summarizes a search.

use std::sync::Arc;

use rung_api::LogSearch;
use rung_api::endpoints::GetTraffic;
use rung_proto::{Code, Failure};
use rung_system::now_ms;

use crate::access::Right;
use crate::caller::Caller;
use crate::follow;
use crate::query::Query;
use crate::respond::{self, Reply};
use crate::server::{Shared, within};

const DEFAULT_LINES: u32 = 100;
const MAX_LINES: u32 = 10_000;

/// A superset of the parameters of `GET /api/v1/logs`.
pub const PARAMETERS: &[&str] = &[
    "app",
    "role",
    "node",
    "lines",
    "follow",
    "since",
    "until",
    "grep",
    "ignore_case",
    "requests",
    "status",
    "show_query",
];

pub const ROUTES_PARAMETERS: &[&str] = &["app", "since", "sort"];

pub async fn routes(shared: &Shared, query: &str) -> Result<Reply, Failure> {
    let query = Query::parse(query, ROUTES_PARAMETERS)?;
    let since_ms = parse_time("since", query.text("since").as_deref().unwrap_or("5m"), now_ms())?;
    let top = shared.backend.routes(
        query.text("app"),
        since_ms,
        query.value("sort")?.unwrap_or_default(),
    );
    Ok(respond::to(&GetTraffic, &within(shared.config.limits.read, top).await?))
}

pub async fn handle(shared: &Arc<Shared>, caller: &Caller, query: &str) -> Result<Reply, Failure> {
    let mut search = parse(query, now_ms())?;
    // The backend falls back to the role if the app does not exist.
    search.role = search.role.filter(|_| caller.require(Right::Inspect(None)).is_ok());
    if search.show_query {
        // Query strings can hold secrets, which viewers must not read.
        caller.require(search.app.as_deref().map_or(Right::Admin, Right::Operate))?;
    }
    let is_viewer =
        search.app.as_deref().is_some_and(|app| caller.require(Right::Operate(app)).is_err());
    search.grep_masked = is_viewer && search.grep.is_some() && !search.requests;
    let (writer, reply) = shared.streams.open()?;
    let records = within(shared.config.limits.read, shared.backend.search_logs(search)).await?;
    shared.tasks.spawn(follow::logs(records, writer));
    Ok(reply)
}

fn parse(query: &str, now_ms: u64) -> Result<LogSearch, Failure> {
    let query = Query::parse(query, PARAMETERS)?;
    let time = |name| query.text(name).map(|text| parse_time(name, &text, now_ms)).transpose();
    let search = LogSearch {
        app: query.text("app"),
        role: query.value("role")?,
        node: query.text("node"),
        lines: query.value("lines")?.unwrap_or(DEFAULT_LINES),
        follow: query.flag("follow")?,
        since_ms: time("since")?,
        until_ms: time("until")?,
        grep: query.text("grep"),
        ignore_case: query.flag("ignore_case")?,
        requests: query.flag("requests")?,
        status: query.text("status"),
        show_query: query.flag("show_query")?,
        grep_masked: false,
        overdue: false,
    };
    if search.app.is_none() && search.role.is_none() {
        return Err(Failure::new(Code::Usage, "the search specifies neither an app nor a role"));
    }
    if search.lines > MAX_LINES {
        let what = format!("a search returns at most {MAX_LINES} lines");
        return Err(Failure::new(Code::Usage, what).next("search shorter time ranges"));
    }
    Ok(search)
}

/// Parses milliseconds since 1970, or a duration before now. The node resolves durations, because
/// the client's clock may differ from the cluster's.
fn parse_time(name: &str, text: &str, now_ms: u64) -> Result<u64, Failure> {
    if let Ok(at_ms) = text.parse() {
        return Ok(at_ms);
    }
    let ago = rung_duration::parse(text).map_err(|error| {
        Failure::new(Code::Usage, format!("`{name}` is neither a time nor a duration"))
            .because(error)
            .next("use milliseconds since 1970, or a duration such as 10m")
    })?;
    Ok(now_ms.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative_to_the_clock_of_the_node() {
        let search = parse("app=shop&since=10m&until=999000", 1_000_000).unwrap();
        assert_eq!((search.since_ms, search.until_ms), (Some(400_000), Some(999_000)));
        assert_eq!(parse("role=lb&since=9999d", 5).unwrap().since_ms, Some(0));
        for query in ["", "app=a&since=soon", "app=a&until=", "app=a&lines=10001", "app=a&grap=x"] {
            assert_eq!(parse(query, 0).unwrap_err().code, Code::Usage, "{query}");
        }
    }
}
