//! The output of `ctl alert`, and the alerts in `ctl status`.

use std::time::Duration;

use rung_api::{
    AlertRule, Alerts, FiringAlert, ListedAlert, ReceiverKind, ReceiverTest, Threshold,
};

use super::table::{Cell, Table, Tone};
use super::text::clean;
use super::time;

const RESOLVED_BY_DEFAULT: usize = 10;

pub fn page(
    all: &Alerts,
    show_all: bool,
    columns: Option<usize>,
    color: bool,
    now_ms: u64,
) -> String {
    let firing = all.alerts.iter().filter(|listed| listed.alert.is_firing()).count();
    let limit = if show_all { usize::MAX } else { firing + RESOLVED_BY_DEFAULT };
    let mut parts = Vec::new();
    if firing == 0 {
        parts.push("no alert is firing\n".to_owned());
    }
    let alerts = alerts(all.alerts.iter().take(limit), columns.is_none(), now_ms);
    let tables = [alerts, receivers(all), silences(all, now_ms), rules(all)];
    parts.extend(tables.iter().filter(|it| !it.is_empty()).map(|it| it.render(columns, color)));
    // In full, since a table would cut them off.
    let mut notes = String::new();
    for listed in all.alerts.iter().filter(|listed| listed.alert.is_firing()) {
        notes += &format!("{}: {}\n", listed.alert.rule, clean(&listed.alert.summary));
    }
    for receiver in &all.receivers {
        let Some(failure) = &receiver.failure else { continue };
        let (name, since) = (clean(&receiver.name), time::ago(failure.since_ms, now_ms));
        let (label, error) = (Tone::Bad.paint("problem:", color), clean(&failure.error));
        notes += &format!("{label} deliveries to {name} have failed for {since}: {error}\n");
    }
    if all.receivers.iter().all(|receiver| receiver.kind == ReceiverKind::Heartbeat) {
        notes += "no receiver gets alerts; `ctl alert add` adds one\n";
    }
    parts.extend((!notes.is_empty()).then_some(notes));
    parts.join("\n")
}

fn alerts<'a>(alerts: impl Iterator<Item = &'a ListedAlert>, wide: bool, now_ms: u64) -> Table {
    let headings = ["ALERT", "SUBJECT", "STATE", "BEGAN", "LASTED", "RELEASE", "ID", "SUMMARY"];
    let count = if wide { headings.len() } else { headings.len() - 2 };
    let mut table = Table::new(&headings[..count]);
    for ListedAlert { alert, silenced } in alerts {
        let (state, end_ms) = match &alert.resolved {
            Some(resolution) => (Cell::toned("resolved", Tone::Good), resolution.at_ms),
            None if *silenced => (Cell::toned("silenced", Tone::Warning), now_ms),
            None => (Cell::toned("firing", Tone::Bad), now_ms),
        };
        let mut row = vec![
            alert.rule.name().into(),
            alert.subject.as_str().into(),
            state,
            time::short(alert.started_ms).into(),
            time::ago(alert.started_ms, end_ms).into(),
            alert.release.map_or("-".to_owned(), |release| release.to_string()).into(),
            alert.id.as_str().into(),
            alert.summary.as_str().into(),
        ];
        row.truncate(count);
        table.row(row);
    }
    table
}

fn receivers(all: &Alerts) -> Table {
    let mut table = Table::new(&["RECEIVER", "TYPE", "STATE", "PENDING", "TO"]);
    for receiver in &all.receivers {
        let (kind, to) = match &receiver.kind {
            ReceiverKind::Webhook => ("webhook", "-".to_owned()),
            ReceiverKind::Discord => ("discord", "-".to_owned()),
            ReceiverKind::Teams => ("teams", "-".to_owned()),
            ReceiverKind::PagerDuty => ("pagerduty", "-".to_owned()),
            ReceiverKind::Heartbeat => ("heartbeat", "-".to_owned()),
            ReceiverKind::Mail { to } => ("mail", to.join(" ")),
        };
        let state = match receiver.failure {
            Some(_) => Cell::toned("failing", Tone::Bad),
            None => Cell::toned("ok", Tone::Good),
        };
        let pending = receiver.pending.to_string();
        table.row(vec![
            receiver.name.as_str().into(),
            kind.into(),
            state,
            pending.into(),
            to.into(),
        ]);
    }
    table
}

fn silences(all: &Alerts, now_ms: u64) -> Table {
    let mut table = Table::new(&["SILENCED RULE", "SUBJECT", "ENDS IN", "COMMENT"]);
    for silence in &all.silences {
        table.row(vec![
            silence.matcher.rule.map_or("all", AlertRule::name).into(),
            silence.matcher.subject.as_deref().unwrap_or("all").into(),
            time::until(silence.until_ms, now_ms).into(),
            silence.comment.as_str().into(),
        ]);
    }
    table
}

fn rules(all: &Alerts) -> Table {
    let duration = |ms| rung_duration::format(Duration::from_millis(ms));
    let mut table = Table::new(&["RULE", "ENABLED", "THRESHOLD", "FOR"]);
    for (rule, settings) in &all.rules {
        let threshold = match settings.threshold {
            Some(Threshold::Percent(percent)) => format!("{percent}%"),
            Some(Threshold::Ms(ms)) => duration(ms),
            None => "-".to_owned(),
        };
        let enabled =
            if settings.enabled { "yes".into() } else { Cell::toned("no", Tone::Warning) };
        let delay = duration(settings.for_ms);
        table.row(vec![rule.name().into(), enabled, threshold.into(), delay.into()]);
    }
    table
}

pub fn test_results(results: &[ReceiverTest], color: bool) -> String {
    let line = |result: &ReceiverTest| {
        let outcome = match &result.error {
            None => Tone::Good.paint("delivered", color),
            Some(error) => format!("{} {}", Tone::Bad.paint("failed:", color), clean(error)),
        };
        format!("{} (from {}): {outcome}\n", clean(&result.receiver), clean(&result.node))
    };
    results.iter().map(line).collect()
}

/// The last section of `ctl status`. It is empty if no alert is firing.
pub fn status_lines(alerts: &[FiringAlert], color: bool, now_ms: u64) -> String {
    let mut out = String::from(if alerts.is_empty() { "" } else { "\n" });
    for alert in alerts {
        let label = match alert.silenced {
            true => Tone::Soft.paint("silenced:", color),
            false => Tone::Bad.paint("alert:", color),
        };
        let (rule, age) = (clean(&alert.rule), time::ago(alert.started_ms, now_ms));
        out += &format!("{label} {rule} for {age}: {}\n", clean(&alert.summary));
    }
    out
}
