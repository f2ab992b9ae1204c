//! Jobs on their way to consumers.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Instant;

use super::{Leader, Read, SharedJob, now};
use crate::dead_letter::Reason;
use crate::job::{Sizes, sequence_of};
use crate::link::{Answer, Delivery, FromBroker, JobId, Message};
use crate::properties::with_delivery_count;
use crate::queue::{Get, Queue, Taker};
use crate::session::{Hand, SessionId};
use crate::store::{Counts, Op};

/// What is done with the first job of a queue.
enum First {
    Dies(Reason),
    /// It may be in somebody's hands, who has a moment to say so.
    WaitsUntil(Instant),
    /// A client would take it, but its delivery mark is not durable yet.
    NeedsMark,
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
                First::NeedsMark => {
                    self.mark_head(number);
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
        if queue.marks.is_inherited(place) && Instant::now() < self.patience {
            return Some(First::WaitsUntil(self.patience));
        }
        // A single active consumer gets requeued jobs before later ones, whoever requeued them.
        queue.handover_until.take_if(|until| *until <= Instant::now());
        if let Some(until) = queue.handover_until {
            return Some(First::WaitsUntil(until));
        }
        if queue.options.single_consumer && queue.returning > 0 {
            return Some(First::Stays);
        }
        let is_unoffered = queue.unoffered_from.is_some_and(|from| sequence_of(place) >= from);
        // The TTL and the length limit apply only to jobs that have to wait for a consumer.
        let (doom, may_escape) = if job.expires.is_some_and(|expires| expires <= now) {
            (Some(Reason::Expired), job.returns == 0 && is_unoffered)
        } else {
            (queue.is_too_long().then_some(Reason::MaxLen), job.returns == 0)
        };
        let is_marked = !queue.durable || queue.marks.may_deliver(place);
        match doom {
            Some(reason) if !may_escape => return Some(First::Dies(reason)),
            None if !queue.gets.is_empty() && !is_marked => return Some(First::NeedsMark),
            None if !queue.gets.is_empty() => return queue.gets.pop_front().map(First::Answers),
            _ => {}
        }
        Some(match self.next_taker(number) {
            Some(taker) if is_marked => First::GoesTo(taker),
            Some(_) => First::NeedsMark,
            None => {
                self.queues.get_mut(&number)?.unoffered_from = None;
                doom.map_or(First::Stays, First::Dies)
            }
        })
    }

    /// Has more read if the queue runs low, and answers who asked for a job that is not
    /// there.
    fn look_further(&mut self, number: u32, now: i64) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if queue.purges.is_empty()
            && let Some(fill) = queue.window.wants()
        {
            let most = queue.window.most();
            self.reads.push_back(Read::Fill { queue: number, fill, most });
        }
        let expires = queue.window.first().and_then(|(_, job)| job.expires);
        let gets = if queue.window.is_exhausted() {
            queue.unoffered_from = None;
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
            // The count excludes expired jobs that have now reached the head.
            while self.is_head_expired(number) {
                self.first_dies(number, Reason::Expired);
            }
            let ready = self.queues.get(&number).map_or(0, Queue::ready);
            let messages = u32::try_from(ready).unwrap_or(u32::MAX);
            self.answer(session, call, Ok(Answer::Job { delivery: Some(delivery), messages }));
        }
    }

    /// Whether the first job has expired and no client can receive or claim it.
    fn is_head_expired(&self, number: u32) -> bool {
        let Some(queue) = self.queues.get(&number) else { return false };
        queue.window.first().is_some_and(|(place, job)| {
            job.expires.is_some_and(|expires| expires <= now())
                && (queue.unoffered_from.is_none() || queue.takers.is_empty())
                && !(queue.marks.is_inherited(place) && Instant::now() < self.patience)
        })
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
        let is_old = queue.marks.is_inherited(place);
        let epoch = if queue.durable { 0 } else { self.epoch };
        let id = JobId { epoch, place };
        queue.take(place, job.sizes().body);
        let properties = with_delivery_count(&job.message.properties, job.returns);
        let delivery = Delivery {
            job: id,
            redelivered: is_old || job.repeated || job.returns > 0,
            message: Message { properties, ..job.message.clone() },
        };
        if no_ack {
            queue.finished += 1;
            self.end(number, place, &job);
        } else {
            queue.unacked += 1;
            queue.demand.delivered(place, &job);
            let kept = (!queue.durable).then(|| Arc::clone(&job));
            let size = job.key.is_none().then(|| job.sizes());
            let hand = Hand {
                queue: number,
                consumer,
                channel: None,
                returns: job.returns,
                size,
                job: kept,
            };
            self.sessions.get_mut(&session)?.hold(id, hand);
        }
        self.mark_delivered(number, place);
        Some(delivery)
    }

    /// A job that is taken ends. It is gone when that is settled.
    pub(super) fn end(&mut self, number: u32, place: i64, job: &SharedJob) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if queue.durable {
            let size = job.key.is_none().then(|| job.sizes());
            self.batch.ops.push(Op::Delete { place, size });
        } else {
            self.end_in_memory(number, place, job.sizes());
        }
    }

    pub(super) fn end_in_memory(&mut self, number: u32, place: i64, size: Sizes) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        queue.release(place);
        queue.counts.subtract(Counts::one(size));
        self.in_memory = self.in_memory.saturating_sub(size.total);
    }

    fn first_dies(&mut self, number: u32, reason: Reason) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        if let Some((place, job)) = queue.window.pop_first() {
            queue.take(place, job.sizes().body);
            self.bury(number, place, &job, reason);
        }
    }
}
