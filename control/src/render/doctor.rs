//! The text output of `ctl doctor`.

use std::cmp::Reverse;

use rung_api::{Finding, Severity};

use super::table::Tone;
use super::text::clean;

const INDENT: usize = 23;
const MAX_NAMES: usize = 8;

/// One entry for each check and remedy, the worst first. `wide` lists every message in full.
pub fn report(findings: &[Finding], wide: bool, color: bool) -> String {
    let mut rest: Vec<&Finding> = findings.iter().collect();
    rest.sort_by_key(|finding| Reverse(finding.severity));
    let mut out = String::new();
    while let Some(Finding { severity, check, next, .. }) = rest.first().copied() {
        let same = rest
            .extract_if(.., |it| (&it.severity, &it.check, &it.next) == (severity, check, next));
        let messages: Vec<String> = same.map(|it| clean(&it.message)).collect();
        let mut lines = if wide { messages } else { merge(messages) };
        lines.extend((!next.is_empty()).then(|| format!("next: {}", clean(next))));
        let (word, tone) = match severity {
            Severity::Ok => ("ok", Tone::Good),
            Severity::Warning => ("warning", Tone::Warning),
            Severity::Problem => ("problem", Tone::Bad),
        };
        let word = tone.paint(&format!("{word:<7}"), color);
        let text = lines.join(&format!("\n{:INDENT$}", ""));
        out += &format!("{word}  {:<12}  {text}\n", clean(check));
    }
    out
}

/// Merges three or more messages that differ only in one name.
fn merge(mut messages: Vec<String>) -> Vec<String> {
    let mut lines = Vec::new();
    while !messages.is_empty() {
        let first = messages.remove(0);
        let position = messages.iter().find_map(|it| difference(&first, it)).map(|it| it.0);
        let name_in = |other: &String| {
            let (_, name) = difference(&first, other).filter(|it| Some(it.0) == position)?;
            Some(name.trim_end_matches([':', ',', ';']).to_owned())
        };
        let names: Vec<String> = messages.iter().filter_map(name_in).collect();
        if names.len() < 2 {
            lines.push(first);
            continue;
        }
        messages.retain(|other| name_in(other).is_none());
        let (listed, omitted) = names.split_at(names.len().min(MAX_NAMES));
        let more = match omitted.len() {
            0 => String::new(),
            count => format!(" and {count} more; -o wide lists all"),
        };
        lines.push(format!("{first} (also {}{more})", listed.join(", ")));
    }
    lines
}

/// The only word of `other` that differs from `first`, with its position.
fn difference<'a>(first: &str, other: &'a str) -> Option<(usize, &'a str)> {
    let pairs = first.split(' ').zip(other.split(' ')).enumerate();
    let mut different = pairs.filter(|(_, (left, right))| left != right);
    let (position, (_, word)) = different.next()?;
    (different.next().is_none() && first.split(' ').count() == other.split(' ').count())
        .then_some((position, word))
}
