//! `ctl logs`.

use rung_api::endpoints::{Endpoint, SearchLogs};
use rung_api::{LogGap, LogLine, LogMatch, LogRecord};
use rung_proto::Role;
use rung_proto::format::first_format;

use crate::args::LogsArguments;
use crate::client::Client;
use crate::output::{Exit, Format, Screen, Trouble};
use crate::render::text::clean;
use crate::render::{overview, time};
use crate::wire::encode;

const DEFAULT_LINES: u32 = 50;
const DEFAULT_LINES_SINCE: u32 = 10_000;

pub async fn run(
    screen: &Screen,
    client: &Client,
    wanted: &LogsArguments,
) -> Result<Exit, Trouble> {
    let wanted = &select_service(wanted.clone());
    let (query, filters) = (base_query(wanted), filters(wanted));
    let search = SearchLogs.with_query(format!("{query}{filters}"));
    let mut records = client.lines(search).await?;
    while let Some(record) = records.next().await? {
        match record {
            LogRecord::Line(line) => print(screen, line),
            LogRecord::Gap(gap) => screen.note(&warning(&gap)),
            LogRecord::Unknown => {}
        }
    }
    Ok(Exit::Done)
}

/// Turns `APP/SERVICE` into a search for that service's lines.
fn select_service(wanted: LogsArguments) -> LogsArguments {
    let Some((app, service)) = wanted.target.split_once('/').filter(|_| !wanted.requests) else {
        return wanted;
    };
    let prefix = regex::escape(&rung_bundle::manifest::project::log_prefix(service));
    let pattern = wanted.grep.as_deref().unwrap_or_default();
    let rest = pattern
        .strip_prefix('^')
        .map_or_else(|| format!(".*(?:{pattern})"), |it| format!("(?:{it})"));
    LogsArguments { target: app.to_owned(), grep: Some(format!("^{prefix}{rest}")), ..wanted }
}

fn print(screen: &Screen, line: LogMatch) {
    match screen.format {
        Format::Json => screen.json_line(&line),
        // The bare line, for another program.
        Format::Name => screen.data(&line.line),
        Format::Table | Format::Wide => {
            let LogMatch { at_ms, node, source, instance, line, .. } = line;
            let (line, wide) = (LogLine { at_ms, node, source, instance, line }, screen.is_wide());
            let text = overview::log_line(&line, wide, screen.color, screen.terminal);
            if screen.terminal { screen.line(&text) } else { screen.data(&text) }
        }
    }
}

fn warning(gap: &LogGap) -> String {
    let before =
        gap.before_ms.map(|ms| format!("lines before {} may be missing: ", time::long(ms)));
    format!("warning: {}{}", before.unwrap_or_default(), clean(&gap.message))
}

fn base_query(wanted: &LogsArguments) -> String {
    let node = wanted.node.as_ref().map(|node| format!("&node={}", encode(node)));
    let default = if wanted.since.is_some() { DEFAULT_LINES_SINCE } else { DEFAULT_LINES };
    let (target, lines) = (target(&wanted.target), wanted.lines.unwrap_or(default));
    format!("{target}{}&lines={lines}&follow={}", node.unwrap_or_default(), wanted.follow)
}

fn target(name: &str) -> String {
    match name.split_once(':') {
        Some(("app", app)) => format!("app={}", encode(app)),
        Some(("role", role)) => format!("role={}", encode(role)),
        _ => match name.parse::<Role>() {
            // An app may have had this name before the role existed. The node prefers the app.
            Ok(role) if role.format() > first_format() => format!("app={role}&role={role}"),
            Ok(role) => format!("role={role}"),
            Err(_) => format!("app={}", encode(name)),
        },
    }
}

fn filters(wanted: &LogsArguments) -> String {
    let flag = |is_set: bool| is_set.then(|| "true".to_owned());
    let parameters = [
        ("since", wanted.since.map(|time| time.to_string())),
        ("until", wanted.until.map(|time| time.to_string())),
        ("grep", wanted.grep.clone()),
        ("ignore_case", flag(wanted.ignore_case)),
        ("requests", flag(wanted.requests)),
        ("status", wanted.status.clone()),
        ("show_query", flag(wanted.show_query)),
    ];
    let pair = |(name, value): (_, Option<String>)| Some(format!("&{name}={}", encode(&value?)));
    parameters.into_iter().filter_map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_s_name_means_the_role_unless_an_app_may_be_older() {
        assert_eq!(target("web"), "role=web");
        assert_eq!(target("role:web"), "role=web");
        assert_eq!(target("app:web"), "app=web");
        assert_eq!(target("queue"), "app=queue&role=queue");
        assert_eq!(target("files"), "app=files&role=files");
        assert_eq!(target("role:queue"), "role=queue");
        assert_eq!(target("a&b"), "app=a%26b");
    }
}
