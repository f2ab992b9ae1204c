//! Jobs on their way to consumers.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Instant;

use super::{Leader, Read, SharedJob, now};
use crate::dead_letter::Reason;
use crate::job::sequence_of;
use crate::link::{Answer, Delivery, FromBroker, JobId};
use crate::properties::with_returns;
use crate::queue::{Get, Queue, Taker};
use crate::session::{Hand, SessionId};
use crate::store::Op;

/// What is done with the first job of a queue.
enum First {
    Dies(Reason),
    /// It may be in somebody's hands, who has a moment to say so.
    WaitsUntil(Instant),
    Answers(Get),
    GoesTo(Taker),
    Stays,
}

impl Leader {
    /// Delivers from a queue as long as somebody takes jobs, and removes from its head what
    /// must not be there.
    pub(super) fn deliver_from(&mut self, number: u32) {
        let now = now();
        while let Some(first) = self.first(number, now) {
            match first {
                First::Dies(reason) => self.first_dies(number, reason),
                First::Answers(get) => self.answer_get(number, get),
                First::GoesTo(taker) => self.deliver(number, taker),
                First::WaitsUntil(time) => {
                    self.wake_at(time, number);
                    break;
                }
                First::Stays => break,
            }
        }
        self.look_further(number, now);
    }

    fn first(&mut self, number: u32, now: i64) -> Option<First> {
        let queue = self.queues.get_mut(&number)?;
        let (place, job) = queue.window.first()?;
        if job.expires.is_some_and(|expires| expires <= now) {
            return Some(First::Dies(Reason::Expired));
        }
        if queue.is_too_long() {
            return Some(First::Dies(Reason::MaxLen));
        }
        let is_old = queue.durable && sequence_of(place) < self.first;
        if is_old && Instant::now() < self.patience {
            return Some(First::WaitsUntil(self.patience));
        }
        if let Some(get) = queue.gets.pop_front() {
            return Some(First::Answers(get));
        }
        Some(self.next_taker(number).map_or(First::Stays, First::GoesTo))
    }

    /// Has more read if the queue runs low, and answers who asked for a job that is not
    /// there.
    fn look_further(&mut self, number: u32, now: i64) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if queue.purges.is_empty()
            && let Some(fill) = queue.window.wants()
        {
            let most = queue.window.most();
            self.reads.push(Read::Fill { queue: number, fill, most });
        }
        let expires = queue.window.first().and_then(|(_, job)| job.expires);
        let gets = if queue.window.is_exhausted() {
            std::mem::take(&mut queue.gets)
        } else {
            Default::default()
        };
        for get in gets {
            let nothing = Answer::Job { delivery: None, messages: 0 };
            self.answer(get.session, get.call, Ok(nothing));
        }
        if let Some(left) = expires.and_then(|expires| u64::try_from(expires - now).ok()) {
            self.wake_at(Instant::now() + std::time::Duration::from_millis(left.max(1)), number);
        }
    }

    /// The consumer whose turn it is, if one takes a job.
    fn next_taker(&mut self, number: u32) -> Option<Taker> {
        let queue = self.queues.get_mut(&number)?;
        while let Some(taker) = queue.takers.first().copied() {
            let session = self.sessions.get_mut(&taker.session);
            if session.is_some_and(|session| session.takes(taker.consumer)) {
                return Some(taker);
            }
            queue.takers.pop_first();
            let session = self.sessions.get_mut(&taker.session);
            if let Some(it) = session.and_then(|it| it.consumers.get_mut(&taker.consumer)) {
                it.turn = None;
            }
        }
        None
    }

    /// Lines up the consumers of a session that may take jobs again.
    pub(super) fn line_up(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let waiting = session.consumers.iter().filter(|(_, consumer)| consumer.turn.is_none());
        let waiting: Vec<u32> = waiting.map(|(number, _)| *number).collect();
        for number in waiting {
            if session.takes(number)
                && let Some(consumer) = session.consumers.get_mut(&number)
                && let Some(queue) = self.queues.get_mut(&consumer.queue)
                && (!queue.options.single_consumer || queue.line.front() == Some(&(id, number)))
            {
                self.turns += 1;
                consumer.turn = Some(self.turns);
                let (priority, turn) = (Reverse(consumer.priority), self.turns);
                queue.takers.insert(Taker { priority, turn, session: id, consumer: number });
                self.awake.insert(consumer.queue);
            }
        }
    }

    fn deliver(&mut self, number: u32, taker: Taker) {
        let Taker { session: id, consumer, .. } = taker;
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let Some(it) = session.consumers.get_mut(&consumer) else { return };
        // It is the last one now; with a single active consumer it stays the first.
        queue.takers.remove(&taker);
        if !queue.options.single_consumer {
            self.turns += 1;
            it.turn = Some(self.turns);
            queue.takers.insert(Taker { turn: self.turns, ..taker });
        } else {
            queue.takers.insert(taker);
        }
        let no_ack = it.no_ack;
        if let Some(delivery) = self.hand_over(number, id, Some(consumer), no_ack) {
            self.say(id, FromBroker::Delivery { consumer, delivery });
        }
    }

    fn answer_get(&mut self, number: u32, get: Get) {
        let Get { session, call, no_ack } = get;
        if !self.sessions.contains_key(&session) {
            return;
        }
        if let Some(delivery) = self.hand_over(number, session, None, no_ack) {
            let ready = self.queues.get(&number).map_or(0, Queue::ready);
            let messages = u32::try_from(ready).unwrap_or(u32::MAX);
            self.answer(session, call, Ok(Answer::Job { delivery: Some(delivery), messages }));
        }
    }

    /// Takes the first job off its queue and puts it into somebody's hands, or, if he needs
    /// not say what becomes of it, ends it.
    fn hand_over(
        &mut self,
        number: u32,
        session: SessionId,
        consumer: Option<u32>,
        no_ack: bool,
    ) -> Option<Delivery> {
        let queue = self.queues.get_mut(&number)?;
        let (place, job) = queue.window.pop_first()?;
        let is_old = queue.durable && sequence_of(place) < self.first;
        let epoch = if queue.durable { 0 } else { self.epoch };
        let id = JobId { epoch, place };
        queue.take(place, job.size());
        let delivery = Delivery {
            job: id,
            redelivered: is_old || job.repeated || job.returns > 0,
            message: with_returns(&job.message, job.returns),
        };
        if no_ack {
            queue.finished += 1;
            self.end(number, place, &job);
        } else {
            queue.unacked += 1;
            queue.demand.delivered(place, &job);
            let kept = (!queue.durable).then(|| Arc::clone(&job));
            let size = job.key.is_none().then(|| job.size());
            let hand = Hand { queue: number, consumer, returns: job.returns, size, job: kept };
            self.sessions.get_mut(&session)?.hold(id, hand);
        }
        Some(delivery)
    }

    /// A job that is taken ends. It is gone when that is settled.
    pub(super) fn end(&mut self, number: u32, place: i64, job: &SharedJob) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if queue.durable {
            let size = job.key.is_none().then(|| job.size());
            self.batch.ops.push(Op::Delete { place, size });
        } else {
            self.end_in_memory(number, place, job.size());
        }
    }

    pub(super) fn end_in_memory(&mut self, number: u32, place: i64, size: usize) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        queue.release(place);
        queue.counts.jobs -= 1;
        queue.counts.bytes -= size as i64;
        self.in_memory = self.in_memory.saturating_sub(size);
    }

    fn first_dies(&mut self, number: u32, reason: Reason) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if let Some((place, job)) = queue.window.pop_first() {
            queue.take(place, job.size());
            self.bury(number, place, &job, reason);
        }
    }
}
