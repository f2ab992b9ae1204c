//! Reads the JSON lines of an access log.

use std::fmt::Write;

use rung_api::LoggedRequest;
use rung_proto::InstanceId;
use rung_proto::outcome::Outcome;
use serde::Deserialize;

use crate::filter::Filter;

/// Every line begins with its time and status, so most lines are rejected without a JSON parser.
const TIME_KEY: &[u8] = b"{\"ts\":\"";
const TIME_BYTES: usize = "2026-01-31T23:59:59.999Z".len();
const STATUS_KEY: &[u8] = b"\",\"status\":";
const MASK: &str = "*";

#[derive(Deserialize, Default)]
#[serde(default)]
struct Entry {
    status: u16,
    method: String,
    host: String,
    path: String,
    app: String,
    proto: String,
    id: String,
    agent: String,
    client: String,
    us: u64,
    queued_us: u64,
    compared: bool,
    #[serde(rename = "in")]
    received: u64,
    out: u64,
    instance: u64,
    attempts: u32,
    problem: Option<String>,
    outcome: Option<Outcome>,
}

pub(crate) fn time_of(line: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(line.strip_prefix(TIME_KEY)?.get(..TIME_BYTES)?).ok()?;
    u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok()
}

fn status_of(line: &[u8]) -> Option<u16> {
    let rest = line.get(TIME_KEY.len() + TIME_BYTES..)?.strip_prefix(STATUS_KEY)?;
    std::str::from_utf8(rest.split(|byte| *byte == b',').next()?).ok()?.parse().ok()
}

/// The request of a line and the instance that served it, if its app and status match.
pub(crate) fn parse(line: &[u8], filter: &Filter) -> Option<(LoggedRequest, Option<InstanceId>)> {
    let app = filter.app.as_ref();
    if !filter.accepts_status(status_of(line)?)
        || app.is_some_and(|(_, field)| field.find(line).is_none())
    {
        return None;
    }
    let entry: Entry = serde_json::from_slice(line).ok()?;
    let is_hidden = entry.outcome == Some(Outcome::Overdue) && !filter.overdue;
    if is_hidden || app.is_some_and(|(app, _)| *app != entry.app) {
        return None;
    }
    let path = if filter.show_query { entry.path.clone() } else { mask_query(&entry.path) };
    let request = LoggedRequest {
        masked: path != entry.path,
        path,
        app: entry.app,
        status: entry.status,
        method: entry.method,
        host: entry.host,
        protocol: entry.proto,
        client: entry.client,
        user_agent: entry.agent,
        id: entry.id,
        took_us: entry.us,
        queued_us: entry.queued_us,
        compared: entry.compared,
        received_bytes: entry.received,
        sent_bytes: entry.out,
        attempts: entry.attempts,
        problem: entry.problem,
        outcome: entry.outcome,
    };
    Some((request, (entry.instance != 0).then_some(InstanceId(entry.instance))))
}

/// The text that operators see and that patterns are matched against.
pub(crate) fn render(request: &LoggedRequest) -> String {
    let LoggedRequest { status, method, host, path, client, id, sent_bytes, .. } = request;
    let (ms, tenths) = (request.took_us / 1000, request.took_us / 100 % 10);
    let mut text =
        format!("{status} {method} {host}{path} {ms}.{tenths}ms {sent_bytes}B {client} id={id}");
    // Writing to a string cannot fail.
    if request.queued_us >= 1000 {
        let _ = write!(text, " queued={}ms", request.queued_us / 1000);
    }
    if request.attempts > 1 {
        let _ = write!(text, " attempts={}", request.attempts);
    }
    if let Some(problem) = &request.problem {
        let _ = write!(text, " problem={problem:?}");
    }
    if !request.user_agent.is_empty() {
        let _ = write!(text, " agent={:?}", request.user_agent);
    }
    text
}

/// Replaces the values in the query string of a request target, which often hold tokens and
/// signatures. A parameter without a value may itself be the secret, so all of it is replaced.
pub fn mask_query(target: &str) -> String {
    let Some((path, query)) = target.split_once('?') else { return target.to_owned() };
    let mask = |parameter: &str| match parameter.trim_end_matches('=').split_once('=') {
        Some((name, _)) => format!("{name}={MASK}"),
        None if parameter.is_empty() => String::new(),
        None => MASK.to_owned(),
    };
    format!("{path}?{}", query.split('&').map(mask).collect::<Vec<_>>().join("&"))
}
