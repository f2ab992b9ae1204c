//! What becomes of jobs that were delivered, and of those that die.

use std::sync::Arc;
use std::time::Instant;

use super::{Leader, Read, SharedJob, milliseconds, now};
use crate::dead_letter::{self, Reason};
use crate::job::Job;
use crate::link::{JobId, Message, Settlement};
use crate::publish_options::PublishOptions;
use crate::session::{Hand, SessionId};
use crate::store::Op;

/// A job that becomes a dead letter, once it has been read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dying {
    pub queue: u32,
    pub place: i64,
    pub reason: Reason,
}

impl Leader {
    /// A session says what becomes of jobs. Those that it does not hold are passed over: they
    /// were settled, or went to somebody else.
    pub fn settle(&mut self, session: SessionId, number: u64, jobs: &[JobId], how: Settlement) {
        let dying_before = self.dying_queued;
        for job in jobs {
            let Some(holder) = self.sessions.get_mut(&session) else { return };
            let Some(hand) = holder.let_go(*job) else { continue };
            if how == Settlement::Return && job.is_durable() {
                holder.wrote_in = self.batch_number;
                holder.requeuing.insert(hand.queue, self.batch_number);
            }
            if how == Settlement::Done && hand.job.is_none() {
                self.batch.acks += 1;
                self.batch.first_ack.get_or_insert_with(Instant::now);
            }
            self.settle_one(*job, hand, how);
        }
        if self.dying_queued > dying_before
            && let Some(holder) = self.sessions.get_mut(&session)
        {
            holder.dying_until = self.dying_queued;
        }
        self.batch.settled.insert(session, number);
        self.line_up(session);
    }

    pub(super) fn settle_one(&mut self, job: JobId, hand: Hand, how: Settlement) {
        let Some(queue) = self.queues.get_mut(&hand.queue) else { return };
        queue.unacked = queue.unacked.saturating_sub(1);
        match how {
            Settlement::Done => {
                queue.finished += 1;
                match &hand.job {
                    Some(kept) => self.end_in_memory(hand.queue, job.place, kept.sizes()),
                    None => {
                        queue.demand.released(job.place);
                        self.batch.ops.push(Op::Delete { place: job.place, size: hand.size });
                    }
                }
            }
            Settlement::Return => self.give_back(job.place, hand),
            Settlement::Reject => self.dies(job.place, hand, Reason::Rejected),
        }
    }

    /// A job goes back to its queue, unless it did so too often.
    fn give_back(&mut self, place: i64, hand: Hand) {
        let Some(queue) = self.queues.get_mut(&hand.queue) else { return };
        let returns = hand.returns.saturating_add(1);
        if queue.options.delivery_limit.is_some_and(|limit| returns > limit) {
            return self.dies(place, hand, Reason::DeliveryLimit);
        }
        if let Some(job) = hand.job {
            queue.release(place);
            queue.window.add(place, Arc::new(Job { returns, ..(*job).clone() }));
            self.awake.insert(hand.queue);
        } else if let Some(retry) = queue.options.retry {
            let due = now() + milliseconds(retry.delay(returns));
            queue.changed_in = self.batch_number;
            self.batch.ops.push(Op::Retry { place, due });
        } else {
            queue.changed_in = self.batch_number;
            queue.returning += 1;
            self.batch.ops.push(Op::Return { place });
        }
    }

    /// A job that was delivered dies. Its message is read first if it is in the store and
    /// goes somewhere.
    fn dies(&mut self, place: i64, hand: Hand, reason: Reason) {
        let Some(queue) = self.queues.get_mut(&hand.queue) else { return };
        if let Some(job) = hand.job {
            self.bury(hand.queue, place, &job, reason);
        } else if queue.options.dead_letters.is_none() {
            self.batch.ops.push(Op::Delete { place, size: hand.size });
        } else {
            let dying = Dying { queue: hand.queue, place, reason };
            self.dying_queued += 1;
            match self.reads.back_mut() {
                Some(Read::Dying(others)) => others.push(dying),
                _ => self.reads.push_back(Read::Dying(vec![dying])),
            }
        }
    }

    /// What was read of jobs that die.
    pub fn read_dying(&mut self, dying: &[Dying], jobs: Vec<Option<Job>>) {
        self.dying_read += dying.len() as u64;
        for (Dying { queue, place, reason }, job) in dying.iter().zip(jobs) {
            match job {
                Some(job) => self.bury(*queue, *place, &Arc::new(job), *reason),
                // It is gone already.
                None => self.batch.ops.push(Op::Delete { place: *place, size: None }),
            }
        }
    }

    /// A job ends, and in the same transaction its message goes where the queue's dead
    /// letters go.
    pub(super) fn bury(&mut self, number: u32, place: i64, job: &SharedJob, reason: Reason) {
        self.end(number, place, job);
        self.dead_letter(number, &job.message, job.repeated, reason);
    }

    /// Publishes a message to the dead-letter exchange of a queue, if it has one.
    pub(super) fn dead_letter(
        &mut self,
        number: u32,
        dead: &Message,
        repeated: bool,
        reason: Reason,
    ) {
        let Some(queue) = self.queues.get(&number) else { return };
        let Some(letters) = queue.options.dead_letters.clone() else { return };
        let seconds = now().cast_unsigned() / 1_000;
        let is_rerouted = letters.routing_key.is_some();
        let properties = dead_letter::dead_letter(dead, &queue.name, reason, seconds, is_rerouted);
        let Some(properties) = properties else { return };
        let message = Message {
            exchange: letters.exchange,
            routing_key: letters.routing_key.unwrap_or_else(|| dead.routing_key.clone()),
            properties,
            body: dead.body.clone(),
        };
        // An older leader may have stored headers that are refused now. The message is kept.
        let mut options = PublishOptions::parse(&message.properties).unwrap_or_default();
        // It has waited already.
        options.delay = None;
        let mut queues = self.route(&message, &options);
        if reason != Reason::Rejected {
            let goes_round = |queue: &u32| {
                let queue = self.queues.get(queue);
                queue.is_some_and(|it| dead_letter::goes_in_a_circle(&message.properties, &it.name))
            };
            queues.retain(|queue| !goes_round(queue));
        }
        self.put(&message, &options, repeated, &queues);
    }
}
