//! What has been written and read: only now others may see it.

use std::sync::Arc;

use super::{Batch, Leader, SharedJob};
use crate::job::{Job, queue_of};
use crate::link::FromBroker;
use crate::session::SessionId;
use crate::store::{Op, Outcome};
use crate::window::Fill;

impl Leader {
    /// A batch is on the disks of a quorum. Batches come here in their order.
    pub fn settled(&mut self, batch: Batch, ops: &[Op], outcome: Outcome) {
        self.settled_batch += 1;
        for (queue, counts) in &outcome.counts {
            if let Some(queue) = self.queues.get_mut(queue) {
                queue.counts.add(*counts);
            }
        }
        for op in ops {
            self.applied(op, &outcome);
        }
        for (place, job) in outcome.ready {
            self.becomes_ready(place, Arc::new(job));
        }
        let delays = |op: &Op| matches!(op, Op::Delay { .. } | Op::Retry { .. } | Op::Due { .. });
        if ops.iter().any(delays) {
            self.has_later = outcome.next_due.is_some();
            self.next_due(outcome.next_due);
        }
        self.confirm(batch.confirms);
        for (session, number) in batch.settled {
            self.say(session, FromBroker::Settled { number });
            self.resume_after_requeue(session);
        }
        for (session, call, answer) in batch.answers {
            self.answer(session, call, Ok(answer));
        }
    }

    fn resume_after_requeue(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(&id)
            && !session.requeuing.is_empty()
        {
            session.requeuing.retain(|_, batch| *batch > self.settled_batch);
            self.line_up(id);
        }
    }

    fn applied(&mut self, op: &Op, outcome: &Outcome) {
        match op {
            Op::Insert { place, job } => {
                if let Some(queue) = self.queues.get_mut(&queue_of(*place)) {
                    queue.incoming = queue.incoming.saturating_sub(1);
                    let bytes = job.sizes().body as u64;
                    queue.incoming_bytes = queue.incoming_bytes.saturating_sub(bytes);
                }
                if !outcome.duplicates.contains(place) {
                    self.becomes_ready(*place, Arc::clone(job));
                }
            }
            Op::Delete { place, .. } | Op::Retry { place, .. } => {
                if let Some(queue) = self.queues.get_mut(&queue_of(*place)) {
                    queue.release(*place);
                    queue.window.gone(*place);
                }
            }
            Op::Return { place } => {
                if let Some(queue) = self.queues.get_mut(&queue_of(*place)) {
                    queue.release(*place);
                    queue.returning = queue.returning.saturating_sub(1);
                    self.awake.insert(queue_of(*place));
                }
            }
            Op::PutMarks { queue: number, marks } => {
                if let Some(queue) = self.queues.get_mut(number) {
                    queue.marks.written(marks);
                    self.awake.insert(*number);
                }
            }
            Op::Purge { queue, .. } => self.purged(*queue, outcome.purged, outcome.purged_to),
            Op::Clean { queue } if outcome.cleaned.contains(queue) => {
                self.deleted.remove(queue);
            }
            Op::Clean { queue } => self.clean(*queue),
            _ => {}
        }
    }

    /// A read may have seen the job already, and somebody may have it.
    fn becomes_ready(&mut self, place: i64, job: SharedJob) {
        let number = queue_of(place);
        if let Some(queue) = self.queues.get_mut(&number)
            && !queue.is_taken(place)
        {
            queue.add_ready(place, job);
            self.awake.insert(number);
        }
    }

    /// Confirms messages, many at once where their numbers follow each other.
    fn confirm(&mut self, mut confirms: Vec<(SessionId, u64)>) {
        confirms.sort_unstable();
        for run in confirms.chunk_by(|one, next| one.0 == next.0 && one.1 + 1 == next.1) {
            if let ([(session, first), ..], [.., (_, last)]) = (run, run) {
                let (first, last) = (*first, *last);
                self.say(*session, FromBroker::Confirmed { first, last, accepted: true });
            }
        }
    }

    /// What was read of a queue.
    pub fn filled(&mut self, number: u32, fill: Fill, jobs: Vec<(i64, Job)>, are_all: bool) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let jobs = jobs.into_iter().map(|(place, job)| (place, Arc::new(job)));
        queue.filled(fill, jobs.collect(), are_all);
        self.awake.insert(number);
    }
}
