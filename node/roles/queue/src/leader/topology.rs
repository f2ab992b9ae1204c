//! Questions of sessions: exchanges, queues, bindings and consumers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Leader;
use crate::arguments::consumer_priority;
use crate::exchange::{Gone, no_exchange};
use crate::job::places;
use crate::link::{Answer, Binding, Destination, FromBroker, JobId, Question, Refusal};
use crate::queue::{Get, Purge, Queue};
use crate::refusal;
use crate::session::{Consumer, SessionId};
use crate::store::{Counts, Op, QueueRecord};

/// A closing channel cancels its consumers first, and requeues their jobs within this time.
const HANDOVER: Duration = Duration::from_millis(50);
/// What `basic.qos` can say at most.
const UNLIMITED: usize = u16::MAX as usize;

/// What comes of a question: an answer, or one that comes later.
pub(super) type Asked = Result<Option<Answer>, Refusal>;

impl Leader {
    /// Answers a question as soon as what it has changed is settled.
    pub fn ask(&mut self, id: SessionId, call: u32, question: Question) {
        let before = self.batch.ops.len();
        // A repeated change writes nothing, but a failover can still undo the original. Messages
        // that the client publishes next would then be confirmed as unroutable.
        let may_repeat = self.topology_batch > self.settled_batch && changes_topology(&question);
        match self.do_ask(id, call, question) {
            Err(refusal) => self.answer(id, call, Err(refusal)),
            Ok(Some(answer)) if may_repeat || self.batch.ops.len() > before => {
                self.batch.answers.push((id, call, answer));
            }
            Ok(Some(answer)) => self.answer(id, call, Ok(answer)),
            Ok(None) => {}
        }
    }

    fn do_ask(&mut self, id: SessionId, call: u32, question: Question) -> Asked {
        match question {
            Question::DeclareExchange { .. } => self.declare_exchange(question),
            Question::DeleteExchange { name, if_unused } => self.delete_exchange(&name, if_unused),
            Question::DeclareQueue { .. } => self.declare_queue(id, question),
            Question::DeleteQueue { name, if_unused, if_empty } => {
                self.delete_queue(id, &name, if_unused, if_empty)
            }
            Question::PurgeQueue { name } => {
                let number = self.own_queue(id, &name)?;
                Ok(self.purge(number, id, call))
            }
            Question::Bind(binding) => self.bind(id, binding),
            Question::Unbind(binding) => {
                refuse_default_exchange(&binding)?;
                if let Destination::Queue(name) = &binding.destination
                    && self.exchanges.is_bound(&binding)
                {
                    self.own_queue(id, name)?;
                }
                let gone = self.exchanges.unbind(&binding);
                self.forget(gone);
                Ok(Some(Answer::Done))
            }
            Question::Consume { .. } => self.consume(id, question),
            Question::Cancel { consumer } => {
                if let Some(queue) = self.end_consumer(id, consumer) {
                    self.delete_if_left(queue);
                }
                Ok(Some(Answer::Done))
            }
            Question::Get { queue, no_ack } => {
                let number = self.own_queue(id, &queue)?;
                if let Some(queue) = self.queues.get_mut(&number) {
                    queue.used = Instant::now();
                    queue.demand.polled_by(self.sessions.get(&id).and_then(|it| it.instance));
                    queue.gets.push_back(Get { session: id, call, no_ack });
                    self.awake.insert(number);
                }
                Ok(None)
            }
            Question::Peek { queue, most } => self.peek(id, &queue, most.into()).map(Some),
        }
    }

    fn delete_exchange(&mut self, name: &str, if_unused: bool) -> Asked {
        if name.is_empty() || name.starts_with("amq.") {
            return Err(refusal(403, format!("the exchange \"{name}\" cannot be deleted")));
        }
        if if_unused && self.exchanges.is_used(name) {
            return Err(refusal(406, format!("the exchange \"{name}\" is in use")));
        }
        let gone = self.exchanges.remove(name);
        self.forget(gone);
        Ok(Some(Answer::Done))
    }

    /// Takes out of the store what has gone, as far as it is there.
    fn forget(&mut self, gone: Gone) {
        let exchanges = gone.exchanges.into_iter().map(|name| Op::DropExchange { name });
        for op in exchanges.chain(gone.bindings.into_iter().map(Op::DropBinding)) {
            self.store_topology(op);
        }
    }

    pub(super) fn store_topology(&mut self, op: Op) {
        self.topology_batch = self.batch_number;
        self.batch.ops.push(op);
    }

    /// The number of a queue that a session may use.
    pub(super) fn own_queue(&mut self, id: SessionId, name: &str) -> Result<u32, Refusal> {
        let number = *self.names.get(name).ok_or_else(|| no_queue(name))?;
        let owner = self.queues.get(&number).and_then(|queue| queue.owner);
        if owner.is_some_and(|owner| owner != id) {
            let text = format!("the queue \"{name}\" is exclusive to another connection");
            return Err(refusal(405, text));
        }
        self.note_use(id, number);
        Ok(number)
    }

    fn delete_queue(&mut self, id: SessionId, name: &str, unused: bool, empty: bool) -> Asked {
        if !self.names.contains_key(name) {
            return Ok(Some(Answer::Removed { messages: 0 }));
        }
        let number = self.own_queue(id, name)?;
        let Some(queue) = self.queues.get(&number) else { return Err(no_queue(name)) };
        if unused && queue.consumers > 0 {
            return Err(refusal(406, format!("the queue \"{name}\" has consumers")));
        }
        if empty && (queue.ready_soon() > 0 || queue.counts.later > 0) {
            return Err(refusal(406, format!("the queue \"{name}\" is not empty")));
        }
        let messages = count(queue.ready_soon());
        self.remove_queue(number);
        Ok(Some(Answer::Removed { messages }))
    }

    /// A queue ends with its bindings, its consumers and its jobs.
    pub(super) fn remove_queue(&mut self, number: u32) {
        let Some(queue) = self.queues.remove(&number) else { return };
        self.names.remove(&queue.name);
        let gone = self.exchanges.unbind_all(&Destination::Queue(queue.name.clone()));
        self.forget(gone);
        self.awake.remove(&number);
        let mut relieved = Vec::new();
        for (id, session) in &mut self.sessions {
            let held = session.hands.iter().filter(|(_, hand)| hand.queue == number);
            let held: Vec<JobId> = held.map(|(job, _)| *job).collect();
            relieved.extend((!held.is_empty()).then_some(*id));
            held.into_iter().for_each(|job| drop(session.let_go(job)));
            let of_queue = session.consumers.iter().filter(|(_, it)| it.queue == number);
            let consumers: Vec<u32> = of_queue.map(|(consumer, _)| *consumer).collect();
            for consumer in consumers {
                session.consumers.remove(&consumer);
                session.say(FromBroker::ConsumerCancelled { consumer });
            }
        }
        // The deleted jobs no longer count toward prefetch limits that other consumers share.
        relieved.into_iter().for_each(|id| self.line_up(id));
        let gets = queue.gets.iter().map(|get| (get.session, get.call));
        for (id, call) in gets.chain(queue.purges.iter().map(|it| (it.session, it.call))) {
            self.answer(id, call, Err(no_queue(&queue.name)));
        }
        if queue.durable {
            let Queue { name, auto_delete, arguments, .. } = queue;
            let record = QueueRecord { name, auto_delete, arguments, deleted: true };
            self.store_topology(Op::PutQueue { number, record });
            self.clean(number);
        } else {
            let bytes = usize::try_from(queue.counts.bytes).unwrap_or(0);
            self.in_memory = self.in_memory.saturating_sub(bytes);
        }
    }

    /// Deletes what is left of a queue, some of it in each transaction.
    pub(super) fn clean(&mut self, number: u32) {
        self.deleted.insert(number);
        self.batch.ops.push(Op::Clean { queue: number });
    }

    /// Removes all jobs that wait. The queue delivers nothing until that is done.
    fn purge(&mut self, number: u32, session: SessionId, call: u32) -> Option<Answer> {
        let queue = self.queues.get_mut(&number)?;
        if !queue.durable {
            let mut messages = 0;
            while let Some((_, job)) = queue.window.pop_first() {
                messages += 1;
                queue.counts.subtract(Counts::one(job.sizes()));
                self.in_memory = self.in_memory.saturating_sub(job.size());
            }
            return Some(Answer::Removed { messages });
        }
        let (first, _) = places(number);
        queue.window.forget(first);
        let taken = Arc::new(queue.all_taken());
        let before = self.sequence;
        queue.purges.push_back(Purge { session, call, taken, before, removed: 0 });
        if queue.purges.len() == 1 {
            self.purge_from(number, first - 1);
        }
        None
    }

    fn purge_from(&mut self, number: u32, from: i64) {
        let purge = self.queues.get(&number).and_then(|queue| queue.purges.front());
        if let Some(Purge { taken, before, .. }) = purge {
            let (taken, before) = (Arc::clone(taken), *before);
            self.batch.ops.push(Op::Purge { queue: number, from, before, taken });
        }
    }

    /// Some of a purge is done: how many jobs it removed, and how far it came.
    pub(super) fn purged(&mut self, number: u32, removed: u64, to: Option<i64>) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let Some(purge) = queue.purges.front_mut() else { return };
        purge.removed += removed;
        if let Some(to) = to {
            return self.purge_from(number, to);
        }
        let Some(purge) = queue.purges.pop_front() else { return };
        if !queue.purges.is_empty() {
            self.purge_from(number, places(number).0 - 1);
        }
        self.awake.insert(number);
        let messages = count(purge.removed);
        self.answer(purge.session, purge.call, Ok(Answer::Removed { messages }));
    }

    fn bind(&mut self, id: SessionId, binding: Binding) -> Asked {
        refuse_default_exchange(&binding)?;
        let source = self.exchanges.get(&binding.source);
        let from_durable = source.ok_or_else(|| no_exchange(&binding.source))?.durable;
        let to_durable = match &binding.destination {
            Destination::Queue(name) => {
                let number = self.own_queue(id, name)?;
                self.queues.get(&number).is_some_and(|queue| queue.durable)
            }
            Destination::Exchange(name) => {
                self.exchanges.get(name).ok_or_else(|| no_exchange(name))?.durable
            }
        };
        if self.exchanges.bind(&binding)? && from_durable && to_durable {
            self.store_topology(Op::PutBinding(binding));
        }
        Ok(Some(Answer::Done))
    }

    fn consume(&mut self, id: SessionId, question: Question) -> Asked {
        let Question::Consume {
            queue: name,
            channel,
            consumer,
            no_ack,
            exclusive,
            prefetch,
            arguments,
        } = question
        else {
            return Ok(None);
        };
        let number = self.own_queue(id, &name)?;
        let priority = consumer_priority(&arguments)?;
        let is_exclusive = self.queues.get(&number).is_some_and(|queue| queue.is_consumed_alone);
        let Some(queue) = self.queues.get_mut(&number) else { return Err(no_queue(&name)) };
        if is_exclusive || exclusive && queue.consumers > 0 {
            return Err(refusal(
                403,
                format!(
                    "the queue \"{name}\" cannot have both an exclusive consumer and other \
                         consumers"
                ),
            ));
        }
        let Some(session) = self.sessions.get_mut(&id) else { return Ok(None) };
        if session.consumers.contains_key(&consumer) {
            return Err(refusal(530, format!("the consumer {consumer} already exists")));
        }
        queue.is_consumed_alone = exclusive;
        queue.set_consumers(queue.consumers + 1);
        queue.line.push_back((id, consumer));
        let prefetch = if prefetch == 0 { UNLIMITED } else { prefetch.into() };
        let of =
            Consumer { queue: number, channel, no_ack, priority, prefetch, held: 0, turn: None };
        session.consume(consumer, of);
        self.line_up(id);
        Ok(Some(Answer::Done))
    }

    /// Ends a consumer. Says which queue it had.
    pub(super) fn end_consumer(&mut self, id: SessionId, consumer: u32) -> Option<u32> {
        let it = self.sessions.get_mut(&id)?.consumers.remove(&consumer)?;
        let queue = self.queues.get_mut(&it.queue)?;
        queue.line.retain(|other| *other != (id, consumer));
        queue.takers.retain(|taker| (taker.session, taker.consumer) != (id, consumer));
        queue.is_consumed_alone = false;
        queue.set_consumers(queue.consumers - 1);
        if queue.options.single_consumer && it.held > 0 {
            queue.handover_until = Some(Instant::now() + HANDOVER);
        }
        if queue.options.single_consumer
            && let Some((next, _)) = queue.line.front().copied()
        {
            self.line_up(next);
        }
        Some(it.queue)
    }

    /// A queue that deletes itself ends with its last consumer.
    fn delete_if_left(&mut self, number: u32) {
        let ends = |queue: &Queue| queue.auto_delete && queue.consumers == 0;
        if self.queues.get(&number).is_some_and(ends) {
            self.remove_queue(number);
        }
    }
}

fn changes_topology(question: &Question) -> bool {
    match question {
        Question::DeclareExchange { .. }
        | Question::DeleteExchange { .. }
        | Question::DeclareQueue { .. }
        | Question::DeleteQueue { .. }
        | Question::Bind(_)
        | Question::Unbind(_) => true,
        Question::PurgeQueue { .. }
        | Question::Consume { .. }
        | Question::Cancel { .. }
        | Question::Get { .. }
        | Question::Peek { .. } => false,
    }
}

fn refuse_default_exchange(binding: &Binding) -> Result<(), Refusal> {
    let is_target = matches!(&binding.destination, Destination::Exchange(name) if name.is_empty());
    if binding.source.is_empty() || is_target {
        return Err(refusal(403, "the default exchange cannot have bindings"));
    }
    Ok(())
}

pub(super) fn count(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

pub(super) fn no_queue(name: &str) -> Refusal {
    refusal(404, format!("there is no queue \"{name}\""))
}
