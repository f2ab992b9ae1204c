//! Merges the results of all nodes: the past lines by time, the gaps, then live lines.

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use rung_api::{GapReason, LogGap, LogRecord, LogSearch};
use rung_logs::Newest;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{Item, MAX_BYTES, Stopped};

/// The name of a node, and its results.
pub(super) type Source = (String, mpsc::Receiver<Item>);

struct Past {
    lines: Newest,
    gaps: Vec<LogGap>,
}

pub(super) async fn merge(
    sources: Vec<Source>,
    wanted: &LogSearch,
    deadline: Instant,
    out: &mpsc::Sender<LogRecord>,
) -> Result<(), Stopped> {
    let lines = Newest::new(wanted.lines as usize, MAX_BYTES);
    let past = Mutex::new(Past { lines, gaps: Vec::new() });
    let reading = sources.into_iter().map(|source| read_past(source, &past, deadline));
    let live = join_all(reading).await;
    for record in past.into_inner().into_records(wanted) {
        out.send(record).await.map_err(|_| Stopped)?;
    }
    if wanted.follow {
        try_join_all(live.into_iter().flatten().map(|source| forward(source, out))).await?;
    }
    Ok(())
}

/// Returns the source if its live lines are to be followed.
async fn read_past(mut source: Source, past: &Mutex<Past>, deadline: Instant) -> Option<Source> {
    let mut is_down = false;
    loop {
        let item = timeout_at(deadline, source.1.recv()).await;
        let mut past = past.lock();
        match item {
            Ok(Some(Item::Record(LogRecord::Line(line)))) => past.lines.push(line),
            Ok(Some(Item::Record(LogRecord::Gap(gap)))) => {
                is_down |= gap.reason == GapReason::Unreachable;
                past.gaps.push(gap);
            }
            Ok(Some(Item::Record(LogRecord::Unknown))) => {}
            Ok(Some(Item::PastEnds)) => return (!is_down).then_some(source),
            Ok(None) | Err(_) => {
                past.gaps.push(unreachable(&source.0, "did not respond, so lines may be missing"));
                return None;
            }
        }
    }
}

async fn forward((node, mut items): Source, out: &mpsc::Sender<LogRecord>) -> Result<(), Stopped> {
    while let Some(item) = items.recv().await {
        if let Item::Record(record) = item {
            out.send(record).await.map_err(|_| Stopped)?;
        }
    }
    let gap = unreachable(&node, "is no longer followed; repeat the request to include it");
    out.send(LogRecord::Gap(gap)).await.map_err(|_| Stopped)
}

fn unreachable(node: &str, what: &str) -> LogGap {
    let (node, message) = (Some(node.to_owned()), format!("{node} {what}"));
    LogGap { reason: GapReason::Unreachable, node, before_ms: None, message }
}

impl Past {
    fn into_records(self, wanted: &LogSearch) -> Vec<LogRecord> {
        let (limits, mut gaps): (Vec<_>, Vec<_>) =
            self.gaps.into_iter().partition(|gap| gap.reason == GapReason::Limit);
        let own_limit = self.lines.dropped_ms().map(|ms| ms.saturating_add(1));
        let limit_ms = limits.iter().filter_map(|gap| gap.before_ms).chain(own_limit).max();
        // A gap among the lines that the limit excludes does not affect the result.
        gaps.retain(|gap| gap.before_ms.is_none() || gap.before_ms > limit_ms);
        gaps.sort_by(|a, b| a.node.cmp(&b.node));
        let lines = self.lines.into_lines();
        // Without a start time, the client has requested exactly the last lines.
        let is_cut = wanted.since_ms.is_some() || lines.len() < wanted.lines as usize;
        if is_cut && limit_ms.is_some() {
            let message = format!(
                "more lines match than the newest {} that are shown; narrow the search",
                lines.len()
            );
            gaps.push(LogGap {
                reason: GapReason::Limit,
                node: None,
                before_ms: limit_ms,
                message,
            });
        }
        lines.into_iter().map(LogRecord::Line).chain(gaps.into_iter().map(LogRecord::Gap)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rung_api::LogMatch;

    use super::*;

    fn line(at_ms: u64) -> Item {
        let (node, source, line) = Default::default();
        let line = LogMatch { at_ms, node, source, instance: None, line, request: None };
        Item::Record(LogRecord::Line(line))
    }

    fn gap(reason: GapReason, before_ms: u64) -> Item {
        let gap = LogGap { reason, node: None, before_ms: Some(before_ms), message: String::new() };
        Item::Record(LogRecord::Gap(gap))
    }

    /// Merges sources that end after their items, and one that stays silent if `has_silent`.
    async fn merged(wanted: LogSearch, nodes: Vec<Vec<Item>>, has_silent: bool) -> String {
        let mut sources = Vec::new();
        for (number, items) in nodes.into_iter().enumerate() {
            let (sender, source) = mpsc::channel(16);
            items.into_iter().for_each(|item| sender.try_send(item).unwrap());
            sources.push((format!("n{number}"), source));
        }
        let (_open, silent) = mpsc::channel(1);
        sources.extend(has_silent.then(|| ("silent".to_owned(), silent)));
        let (out, mut records) = mpsc::channel(64);
        let deadline = Instant::now() + Duration::from_millis(50);
        assert!(merge(sources, &wanted, deadline, &out).await.is_ok());
        let describe = |record| match record {
            LogRecord::Line(line) => line.at_ms.to_string(),
            LogRecord::Gap(LogGap { reason, node: Some(node), .. }) => format!("{reason:?}:{node}"),
            LogRecord::Gap(gap) => format!("{:?}<{}", gap.reason, gap.before_ms.unwrap()),
            LogRecord::Unknown => panic!("an unknown record"),
        };
        std::iter::from_fn(|| records.try_recv().ok()).map(describe).collect::<Vec<_>>().join(" ")
    }

    #[tokio::test]
    async fn nodes_that_fail_before_or_after_their_past_lines_are_reported() {
        let nodes = vec![vec![line(1), line(3), Item::PastEnds, line(9)], vec![line(2)]];
        let wanted = LogSearch { lines: 9, follow: true, ..LogSearch::default() };
        let expected = "1 2 3 Unreachable:n1 Unreachable:silent 9 Unreachable:n0";
        assert_eq!(merged(wanted, nodes, true).await, expected);
    }

    #[tokio::test]
    async fn the_limit_is_reported_for_a_time_range_and_hides_older_gaps() {
        let nodes = || {
            vec![
                vec![gap(GapReason::Limit, 3), line(4), line(8), Item::PastEnds],
                vec![line(6), gap(GapReason::Rotated, 6), Item::PastEnds],
                vec![gap(GapReason::Rotated, 2), Item::PastEnds],
            ]
        };
        let last = LogSearch { lines: 2, ..LogSearch::default() };
        assert_eq!(merged(last.clone(), nodes(), false).await, "6 8 Rotated<6");
        let range = LogSearch { since_ms: Some(1), ..last };
        assert_eq!(merged(range, nodes(), false).await, "6 8 Rotated<6 Limit<5");
    }
}
