//! Durable high-water marks that tell a new leader which jobs may have been delivered.
//!
//! Within one priority, a queue first delivers its jobs in sequence order. One mark per priority
//! therefore separates the jobs that may have been delivered from those that were not. A job is
//! delivered only after a mark above it is durable.
//!
//! A write before every delivery would be slow. The mark for a new job is written in the same
//! transaction as the job, and the marks of a busy queue run ahead of its deliveries by the
//! progress of the last two [`INTERVAL`]s. They are lowered again when the queue slows down.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::job::{priority_of, sequence_of};

/// How often the delivery rate is sampled and unused lookahead is released.
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);
/// Deliveries without a pause after which the marks start to run ahead.
const BUSY_STREAK: u32 = 16;
/// Limits the progress counted for one delivery. Sequence numbers are shared by all queues and
/// jump with every new leader.
const MAX_STEP: u64 = 1_024;

/// For each priority, the first sequence number that is not covered.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Marks(BTreeMap<u8, u64>);

impl Marks {
    fn get(&self, priority: u8) -> u64 {
        self.0.get(&priority).copied().unwrap_or(0)
    }

    fn covers(&self, place: i64) -> bool {
        sequence_of(place) < self.get(priority_of(place))
    }

    fn raise(&mut self, priority: u8, to: u64) {
        let mark = self.0.entry(priority).or_default();
        *mark = to.max(*mark);
    }
}

/// The marks of one durable queue, as its leader tracks them.
#[derive(Debug, Default)]
pub(crate) struct DeliveryMarks {
    /// Jobs below this sequence number were stored under a leader that wrote no marks.
    untracked_below: u64,
    /// Jobs that earlier leaders may have delivered.
    inherited: Marks,
    /// Those, and the jobs that this leader has delivered.
    delivered: Marks,
    /// Jobs that this leader may deliver.
    durable: Marks,
    /// The marks after all pending writes.
    requested: Marks,
    streak: u32,
    /// Sequence numbers passed in the current and in the previous interval.
    progress: [u64; 2],
    /// The batch that writes `requested`.
    pub written_in: u64,
    /// Whether a timer will call [`Self::end_interval`].
    pub has_timer: bool,
}

impl DeliveryMarks {
    /// Starts from the stored marks. `first` is this leader's first sequence number.
    pub fn inherit(mut stored: Marks, untracked_below: u64, first: u64) -> Self {
        stored.0.values_mut().for_each(|mark| *mark = first.min(*mark));
        Self {
            untracked_below,
            inherited: stored.clone(),
            delivered: stored.clone(),
            durable: stored.clone(),
            requested: stored,
            ..Self::default()
        }
    }

    /// Whether an earlier leader may have delivered the job.
    pub fn is_inherited(&self, place: i64) -> bool {
        sequence_of(place) < self.untracked_below || self.inherited.covers(place)
    }

    pub fn may_deliver(&self, place: i64) -> bool {
        sequence_of(place) < self.untracked_below || self.durable.covers(place)
    }

    pub fn is_requested(&self, place: i64) -> bool {
        self.requested.covers(place)
    }

    pub fn requested(&self) -> &Marks {
        &self.requested
    }

    fn lookahead(&self) -> u64 {
        if self.streak < BUSY_STREAK { 0 } else { self.progress.iter().sum() }
    }

    /// Requests a mark above the job. Returns whether the marks must be written.
    pub fn request(&mut self, place: i64) -> bool {
        let (priority, next) = (priority_of(place), sequence_of(place) + 1);
        let is_low = self.requested.get(priority) < next + self.lookahead() / 2;
        let is_needed = is_low && next + self.lookahead() > self.untracked_below;
        if is_needed {
            self.requested.raise(priority, next + self.lookahead());
        }
        is_needed
    }

    /// Records a delivery. Returns whether the marks must be written.
    pub fn record_delivery(&mut self, place: i64) -> bool {
        let (priority, next) = (priority_of(place), sequence_of(place) + 1);
        if self.streak > 0 {
            self.progress[0] += next.saturating_sub(self.delivered.get(priority)).min(MAX_STEP);
        }
        self.streak = self.streak.saturating_add(1);
        self.delivered.raise(priority, next);
        self.request(place)
    }

    /// Records that a write of the marks is durable.
    pub fn written(&mut self, marks: &Marks) {
        marks.0.iter().for_each(|(priority, mark)| self.durable.raise(*priority, *mark));
    }

    /// Lowers marks that are too far ahead. Returns whether the marks must be written.
    ///
    /// No write of the marks may be pending: its completion would raise them again.
    pub fn end_interval(&mut self) -> bool {
        self.progress = [0, self.progress[0]];
        if self.progress[1] == 0 {
            self.streak = 0;
        }
        let lookahead = self.lookahead();
        let mut is_lowered = false;
        for (priority, mark) in &mut self.requested.0 {
            let delivered = self.delivered.get(*priority);
            if *mark > delivered + 4 * lookahead {
                *mark = delivered + lookahead;
                is_lowered = true;
            }
        }
        self.durable.clone_from(&self.requested);
        is_lowered
    }

    /// Whether further intervals would change nothing.
    pub fn is_idle(&self) -> bool {
        self.streak == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;
    use crate::job::place;

    proptest! {
        /// Steps 0 to 7 try to deliver, 8 completes a write, 9 ends an interval.
        #[test]
        fn stored_marks_cover_every_delivery_and_become_exact(
            steps in prop::collection::vec((0..10_u8, 0..2_u8), 0..400),
        ) {
            let mut marks = DeliveryMarks::default();
            let (mut stored, mut pending) = (Marks::default(), VecDeque::new());
            let mut next = [1_u64; 2];
            let drain = [(8, 0); 400].into_iter().chain([(9, 0), (8, 0)].repeat(2));
            for (step, priority) in steps.into_iter().chain(drain) {
                let job = place(1, priority, next[usize::from(priority)]);
                let must_write = match step {
                    8 => {
                        if let Some(written) = pending.pop_front() {
                            marks.written(&written);
                            stored = written;
                        }
                        false
                    }
                    9 => pending.is_empty() && marks.end_interval(),
                    _ if marks.may_deliver(job) => {
                        next[usize::from(priority)] += 1;
                        marks.record_delivery(job)
                    }
                    _ => marks.request(job),
                };
                if must_write {
                    pending.push_back(marks.requested().clone());
                }
                // A new leader may find any pending write applied.
                for found in pending.iter().chain([&stored]) {
                    prop_assert!((0..2).all(|at| found.get(at).max(1) >= next[usize::from(at)]));
                }
            }
            prop_assert!(marks.is_idle());
            prop_assert_eq!([stored.get(0).max(1), stored.get(1).max(1)], next);
        }
    }
}
