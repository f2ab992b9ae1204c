//! The queues of a worker: which ones autoscaling watches, and their combined load.

use std::collections::BTreeSet;

use rung_api::soft::QueueStatus;
use rung_proto::NodeId;

use super::Jobs;
use crate::queries::view::View;
use crate::state::AppRecord;

/// Dramatiq's workers hold the jobs of a queue with this suffix until they are due, and then
/// publish them to the real queue.
const DELAY_QUEUE_SUFFIX: &str = ".DQ";

/// The queues of one app, as the broker that took over last reports them.
pub(super) struct Report<'a> {
    pub node: NodeId,
    since_ms: u64,
    pub queues: Vec<&'a QueueStatus>,
}

impl<'a> Report<'a> {
    /// Returns `None` if no live node reports a queue of the app.
    pub fn of(app: &str, view: &'a View) -> Option<Self> {
        let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
        let reports = up.filter_map(|(node, soft)| {
            let queues: Vec<_> = soft.queues.iter().filter(|queue| queue.app == app).collect();
            Some(Self { node: *node, since_ms: queues.first()?.since_ms, queues })
        });
        reports.max_by_key(|report| report.since_ms)
    }

    /// Adds up the queues that a worker is watched for. Returns `None` if none of them exists.
    pub fn load(&self, app: &AppRecord, worker: &str, at_ms: u64) -> Option<Jobs> {
        let is_configured = app.configured_queues(worker).is_some();
        let is_pattern = |entry: &&str| is_configured && entry.contains(['*', '?']);
        let (patterns, names): (BTreeSet<&str>, BTreeSet<&str>) =
            app.watched_queues(worker).into_iter().partition(is_pattern);
        let is_watched = |queue: &&QueueStatus| {
            names.contains(queue.name.as_str())
                || !queue.temporary && patterns.iter().any(|pattern| matches(pattern, &queue.name))
        };
        let mut queues = self.queues.iter().copied().filter(is_watched).peekable();
        queues.peek()?;
        let mut load = Jobs { at_ms, node: self.node, since_ms: self.since_ms, ..Jobs::default() };
        let mut has_due_jobs = false;
        for queue in queues {
            load.consumers = load.consumers.max(queue.consumers);
            if queue.name.ends_with(DELAY_QUEUE_SUFFIX) {
                add(&mut load.scheduled, queue.ready.saturating_add(queue.unacked));
                continue;
            }
            add(&mut load.arrived, queue.published);
            add(&mut load.finished, queue.finished);
            add(&mut load.ready, queue.ready);
            add(&mut load.held, queue.unacked.saturating_sub(queue.scheduled));
            add(&mut load.scheduled, queue.scheduled);
            load.oldest_ms = load.oldest_ms.max(queue.oldest_ms);
            has_due_jobs |= queue.ready > 0 && !queue.next_is_scheduled;
        }
        load.next_is_scheduled = load.ready > 0 && !has_due_jobs;
        Some(load)
    }
}

fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

/// Matches a whole name: `*` stands for any characters and `?` for one.
fn matches(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.chars(), name.chars());
    // The rest of both after the last `*`, which takes one more character on a mismatch.
    let mut retry = None;
    loop {
        let expected = pattern.next();
        if expected == Some('*') {
            retry = Some((pattern.clone(), name.clone()));
            continue;
        }
        match (expected, name.next()) {
            (None, None) => return true,
            (Some(expected), Some(found)) if expected == '?' || expected == found => {}
            _ => {
                let Some((after_star, rest)) = &mut retry else { return false };
                if rest.next().is_none() {
                    return false;
                }
                (pattern, name) = (after_star.clone(), rest.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::matches;

    fn by_definition(pattern: &[char], name: &[char]) -> bool {
        match (pattern, name) {
            ([], name) => name.is_empty(),
            (['*', rest @ ..], name) => (0..=name.len()).any(|at| by_definition(rest, &name[at..])),
            (_, []) => false,
            ([expected, pattern @ ..], [found, name @ ..]) => {
                (*expected == '?' || expected == found) && by_definition(pattern, name)
            }
        }
    }

    proptest! {
        #[test]
        fn patterns_match_as_defined(pattern in "[aé*?]{0,6}", name in "[aé*]{0,7}") {
            let chars = |text: &str| text.chars().collect::<Vec<_>>();
            prop_assert_eq!(matches(&pattern, &name), by_definition(&chars(&pattern), &chars(&name)));
        }
    }
}
