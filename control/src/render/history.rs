//! The history of metrics as sparklines or as a table, and the recent traffic of apps.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_api::{App, Gap, History, Incident, Marker, Series, Traffic};

use super::table::{Cell, Table, Tone, cut};
use super::text::{bytes, clean, words};
use super::time;

const SPARKLINE_COLUMNS: usize = 30;
const WIDE_SPARKLINE_COLUMNS: usize = 120;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const NO_DATA: char = '·';
const MAX_LABEL_COLUMNS: usize = 28;
/// The number of recent lines of each kind below the series, unless the output is wide.
const MAX_NOTES: usize = 10;
/// From this share of errors on, they are highlighted.
const HIGH_ERROR_RATIO: f64 = 0.05;
const NOTICEABLE_QUEUE_US: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    Sparklines,
    /// One row for each step.
    Steps,
}

/// The page of `ctl history`.
pub fn page(history: &History, layout: Layout, columns: Option<usize>, color: bool) -> String {
    let is_wide = columns.is_none();
    let (from, to) = (time::short(history.start_ms), time::short(history.end_ms));
    let mut out = format!("{from} to {to} UTC, in steps of {}\n\n", duration(history.step_ms));
    out.push_str(&match layout {
        _ if history.series.is_empty() => "No data matches in this range.\n".to_owned(),
        Layout::Sparklines => sparklines(history, is_wide, color),
        Layout::Steps => steps(history, color),
    });
    let warning = |text: String| format!("{} {text}", Tone::Warning.paint("warning:", color));
    let failed = |it| format!("{} {}", Tone::Bad.paint("errors:", color), incident(it));
    let truncated = "there are too many series, and some are omitted; narrow the query";
    let sections = [
        history.incidents.iter().map(failed).collect(),
        history.markers.iter().map(marker).collect(),
        gaps(&history.gaps).into_iter().map(warning).collect(),
        Vec::from_iter(history.truncated.then(|| warning(truncated.to_owned()))),
    ];
    for lines in sections.iter().filter(|lines| !lines.is_empty()) {
        out.push('\n');
        let omitted = if is_wide { 0 } else { lines.len().saturating_sub(MAX_NOTES) };
        if omitted > 0 {
            out.push_str(&format!("({omitted} earlier; `-o wide` shows all)\n"));
        }
        lines[omitted..].iter().for_each(|line| out.push_str(&format!("{line}\n")));
    }
    out
}

fn duration(ms: u64) -> String {
    rung_duration::format(Duration::from_millis(ms))
}

fn labels(series: &Series) -> String {
    clean(&words(series.labels.iter().map(|(name, value)| format!("{name}={value}"))))
        .replace('\n', " ")
}

fn sparklines(history: &History, is_wide: bool, color: bool) -> String {
    let mut table = Table::new(&["METRIC", "OF", "OVERALL", "MAX", "TREND"]);
    let (width, label_width) = match is_wide {
        true => (WIDE_SPARKLINE_COLUMNS, usize::MAX),
        false => (SPARKLINE_COLUMNS, MAX_LABEL_COLUMNS),
    };
    for series in &history.series {
        table.row(vec![
            series.metric.as_str().into(),
            cut(&labels(series), label_width).into(),
            value(series.overall, &series.unit).into(),
            value(max(&series.values), &series.unit).into(),
            sparkline(&series.values, width).into(),
        ]);
    }
    // Fitting the table to a width would cut off the most recent values.
    table.render(None, color)
}

fn max(values: &[Option<f64>]) -> Option<f64> {
    values.iter().flatten().copied().reduce(f64::max)
}

/// Each column shows the maximum of its steps, so that a short spike stays visible. The lowest bar
/// is reserved for zero.
fn sparkline(values: &[Option<f64>], width: usize) -> String {
    let (top, width) = (max(values).unwrap_or(0.0), width.min(values.len()));
    let bar = |column: usize| {
        let steps = column * values.len() / width..(column + 1) * values.len() / width;
        match max(&values[steps]) {
            None => NO_DATA,
            Some(value) if value <= 0.0 => BARS[0],
            Some(value) => BARS[((value / top * 7.0).round() as usize).clamp(1, 7)],
        }
    };
    (0..width).map(bar).collect()
}

/// A table for each combination of labels, with a column for each metric.
fn steps(history: &History, color: bool) -> String {
    let mut groups: BTreeMap<String, Vec<&Series>> = BTreeMap::new();
    for series in &history.series {
        groups.entry(labels(series)).or_default().push(series);
    }
    let tables = groups.iter().map(|(labels, all)| {
        let mut out = if labels == "-" { String::new() } else { format!("{labels}\n") };
        let row = |first: String, cells: Vec<String>| {
            let padded = cells.iter().zip(all).map(|(cell, series)| {
                format!("  {cell:>width$}", width = series.metric.len().max(9))
            });
            format!("{first:<14}{}", String::from_iter(padded))
        };
        let names = all.iter().map(|series| clean(&series.metric).to_uppercase()).collect();
        out.push_str(&Tone::Soft.paint(&row("TIME".to_owned(), names), color));
        out.push('\n');
        for point in 0..all[0].values.len() {
            let at = time::short(history.start_ms + point as u64 * history.step_ms);
            let cell = |it: &&Series| value(it.values.get(point).copied().flatten(), &it.unit);
            out.push_str(&row(at, all.iter().map(cell).collect()));
            out.push('\n');
        }
        out
    });
    Vec::from_iter(tables).join("\n")
}

/// Three significant digits, but at most three decimals.
fn number(value: f64) -> String {
    let decimals = [99.95, 9.995, 0.9995].iter().filter(|limit| value.abs() < **limit).count();
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

fn value(value: Option<f64>, unit: &str) -> String {
    let Some(value) = value else { return "-".to_owned() };
    match unit {
        "per_second" => format!("{}/s", number(value)),
        "ratio" => format!("{}%", number(value * 100.0)),
        "seconds" if value < 0.9995 => format!("{} ms", number(value * 1e3)),
        "seconds" => format!("{} s", number(value)),
        "bytes" => bytes(value as u64),
        "bytes_per_second" => format!("{}/s", bytes(value as u64)),
        _ => number(value),
    }
}

fn incident(incident: &Incident) -> String {
    let Incident { app, from_ms, to_ms, ongoing, releases, requests, errors } = incident;
    let period = match ongoing {
        true => format!("has been failing since {}", time::short(*from_ms)),
        false => format!("failed from {} to {}", time::short(*from_ms), time::short(*to_ms)),
    };
    let noun = if releases.len() == 1 { "release" } else { "releases" };
    let releases = Vec::from_iter(releases.iter().map(u32::to_string)).join(", ");
    let share = value(Some(*errors as f64 / *requests as f64), "ratio");
    format!(
        "{} {noun} {releases} {period}\n        {errors} of {requests} requests ({share}) got a 5xx",
        clean(app)
    )
}

fn marker(marker: &Marker) -> String {
    let message = clean(&marker.message.replace('\n', " "));
    format!("{}  {:<12}  {message}", time::short(marker.at_ms), clean(&marker.kind))
}

fn gaps(gaps: &[Gap]) -> Vec<String> {
    let line = |gap: &Gap| {
        let (from, to) = (time::short(gap.from_ms), time::short(gap.to_ms));
        let period = match gap.missing_ms == gap.to_ms.saturating_sub(gap.from_ms) {
            true => format!("from {from} to {to}"),
            false => format!("for {}s between {from} and {to}", gap.missing_ms.div_ceil(1000)),
        };
        format!("no samples of {} {period}", clean(&gap.node))
    };
    gaps.iter().map(line).collect()
}

pub const TRAFFIC_HEADINGS: [&str; 3] = ["REQUESTS", "ERRORS", "P95"];

/// Whether an app has had requests recently.
pub fn has_traffic(app: &App) -> bool {
    app.traffic.as_ref().is_some_and(|traffic| traffic.requests > 0)
}

fn error_ratio(traffic: &Traffic) -> Option<f64> {
    (traffic.requests > 0).then(|| traffic.failures() as f64 / traffic.requests as f64)
}

/// The cells under [`TRAFFIC_HEADINGS`].
pub fn traffic_cells(traffic: Option<&Traffic>) -> [Cell; 3] {
    let rate = traffic.map(|it| it.requests as f64 * 1e3 / it.window_ms.max(1) as f64);
    let ratio = traffic.and_then(error_ratio);
    let tone = match ratio {
        Some(HIGH_ERROR_RATIO..) => Tone::Bad,
        Some(ratio) if ratio > 0.0 => Tone::Warning,
        _ => Tone::Plain,
    };
    [
        value(rate, "per_second").into(),
        Cell::toned(value(ratio, "ratio"), tone),
        microseconds(traffic.and_then(|it| it.p95_us)).into(),
    ]
}

pub fn microseconds(us: Option<u64>) -> String {
    value(us.map(|us| us as f64 / 1e6), "seconds")
}

pub const QUEUE_HEADINGS: [&str; 2] = ["QUEUE", "SERVICE"];

/// Whether requests to an app have waited noticeably.
pub fn has_queue_time(app: &App) -> bool {
    app.traffic.as_ref().is_some_and(|traffic| traffic.queue_us >= Some(NOTICEABLE_QUEUE_US))
}

/// The cells under [`QUEUE_HEADINGS`].
pub fn queue_cells(traffic: Option<&Traffic>) -> [Cell; 2] {
    let times = traffic.map_or([None; 2], |traffic| [traffic.queue_us, traffic.service_us]);
    times.map(|us| microseconds(us).into())
}

/// Warnings about high error rates, and about figures that lack a load balancer's share.
pub fn traffic_warnings(apps: &[App]) -> Vec<String> {
    let all = || apps.iter().filter_map(|app| Some((&app.name, app.traffic.as_ref()?)));
    let failing = all().filter(|(_, it)| error_ratio(it) >= Some(HIGH_ERROR_RATIO));
    let mut warnings = Vec::from_iter(failing.map(|(app, Traffic { errors, requests, .. })| {
        format!(
            "{app}: {errors} of {requests} requests in the last minute got a 5xx; \
             see `ctl history --app {app}`"
        )
    }));
    warnings.extend(all().filter_map(|(app, traffic)| {
        let overload = traffic.overload()?;
        Some(format!("{app} is overloaded: {overload}; see `ctl top --routes --app {app}`"))
    }));
    if let Some((_, it)) = all().find(|(_, it)| it.requests > 0 && !it.missing.is_empty()) {
        let nodes = it.missing.join(", ");
        warnings.push(format!("request rates lack samples of {nodes} from the last minute"));
    }
    warnings
}

#[cfg(test)]
mod tests;
