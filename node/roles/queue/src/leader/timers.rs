//! What happens when time has passed.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use super::{Leader, SharedJob, now};
use crate::job::priority_of;
use crate::session::SessionId;
use crate::store::Op;

/// What to look at. That there is something to do is seen only then.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Timer {
    /// The head of a queue.
    Queue(u32),
    /// Whether a queue is used.
    Unused(u32),
    /// The delivery marks of a queue.
    Marks(u32),
    /// Jobs that were delayed.
    Due,
    /// Whether a session that has lost this link has another.
    Absent(SessionId, u64),
}

/// When to look at what. There is one time for each thing, the next, however often it is
/// planned.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    times: BTreeSet<(Instant, Timer)>,
    known: HashMap<Timer, Instant>,
}

impl Timers {
    fn plan(&mut self, time: Instant, timer: Timer) {
        let known = self.known.entry(timer).or_insert(time);
        if time < *known {
            self.times.remove(&(*known, timer));
            *known = time;
        }
        self.times.insert((*known, timer));
    }

    fn next(&self) -> Option<Instant> {
        self.times.first().map(|(time, _)| *time)
    }

    /// The next thing to look at, if it is time.
    fn pop(&mut self, now: Instant) -> Option<Timer> {
        self.next().filter(|time| *time <= now)?;
        let (_, timer) = self.times.pop_first()?;
        self.known.remove(&timer);
        Some(timer)
    }
}

/// So many delayed jobs come into their queues in one transaction.
const DUE: u32 = 500;

impl Leader {
    /// When something is to do next.
    pub fn next_timer(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Does what is to do by now.
    pub fn tick(&mut self) {
        let until = Instant::now();
        while let Some(timer) = self.timers.pop(until) {
            match timer {
                Timer::Queue(queue) => drop(self.awake.insert(queue)),
                Timer::Unused(queue) => self.delete_unused(queue),
                Timer::Marks(queue) => self.review_marks(queue),
                Timer::Due => self.bring_due(),
                Timer::Absent(session, link) => self.end_absent(session, link),
            }
        }
    }

    pub(super) fn wake_at(&mut self, time: Instant, queue: u32) {
        self.timers.plan(time, Timer::Queue(queue));
    }

    pub(super) fn review_marks_after(&mut self, after: Duration, queue: u32) {
        self.timers.plan(Instant::now() + after, Timer::Marks(queue));
    }

    pub(super) fn look_for(&mut self, session: SessionId, link: u64, after: Duration) {
        self.timers.plan(Instant::now() + after, Timer::Absent(session, link));
    }

    /// Looks at a queue again when it may have been unused for too long.
    pub(super) fn expires_unless_used(&mut self, number: u32) {
        let Some(queue) = self.queues.get(&number) else { return };
        if let Some(expires) = queue.options.expires {
            self.timers.plan(queue.used + expires, Timer::Unused(number));
        }
    }

    fn delete_unused(&mut self, number: u32) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let Some(expires) = queue.options.expires else { return };
        if queue.consumers > 0 {
            queue.used = Instant::now();
        }
        if queue.used + expires <= Instant::now() {
            self.remove_queue(number);
        } else {
            self.expires_unless_used(number);
        }
    }

    /// Jobs in the store are due at a time, in milliseconds since 1970.
    pub(super) fn next_due(&mut self, due: Option<i64>) {
        let Some(due) = due else { return };
        let after = Duration::from_millis(u64::try_from(due - now()).unwrap_or(0));
        self.timers.plan(Instant::now() + after, Timer::Due);
    }

    fn bring_due(&mut self) {
        let now = now();
        while let Some(delayed) = self.delayed.first_entry()
            && delayed.key().0 <= now
        {
            let ((_, place), (queue, job)) = delayed.remove_entry();
            self.in_memory = self.in_memory.saturating_sub(job.size());
            if let Some(queue) = self.queues.get_mut(&queue) {
                queue.counts.later -= 1;
            }
            self.keep_in_memory(queue, priority_of(place), job);
        }
        let next = self.delayed.first_key_value().map(|((due, _), _)| *due);
        self.next_due(next);
        if self.has_later {
            let sequence = self.take_sequences(DUE.into());
            self.batch.ops.push(Op::Due { now, sequence, most: DUE });
        }
    }

    /// A job of a queue in memory waits there.
    pub(super) fn delay_in_memory(&mut self, queue: u32, priority: u8, due: i64, job: SharedJob) {
        self.in_memory += job.size();
        if let Some(queue) = self.queues.get_mut(&queue) {
            queue.counts.later += 1;
        }
        let place = crate::job::place(0, priority, self.next_sequence());
        self.delayed.insert((due, place), (queue, job));
        self.next_due(Some(due));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_planned_again_and_again_is_looked_at_once_and_at_the_first_time() {
        let mut timers = Timers::default();
        let at = |seconds| Instant::now() + Duration::from_secs(seconds);
        let (late, soon, due) = (at(50), at(20), Timer::Due);
        for time in [late, soon, at(30), soon, late] {
            timers.plan(time, Timer::Queue(1));
        }
        timers.plan(late, due);
        assert_eq!((timers.times.len(), timers.next()), (2, Some(soon)));
        assert_eq!(timers.pop(at(0)), None);
        assert_eq!(timers.pop(soon), Some(Timer::Queue(1)));
        assert_eq!((timers.pop(soon), timers.pop(late), timers.pop(late)), (None, Some(due), None));
    }
}
