//! Read-your-writes ordering of a session's requests.
//!
//! A publish or requeue takes effect when its batch is durable. A request whose result depends on
//! such a change is deferred until then, together with the session's later requests. A session
//! bounds the number of its unanswered requests, which bounds the deferred ones.

use super::Leader;
use crate::link::{FromBroker, Question, ToBroker};
use crate::queue::Queue;
use crate::session::SessionId;

/// A request that waits for a batch to become durable.
pub(super) struct Deferred {
    pub request: ToBroker,
    pub batch: u64,
}

impl Leader {
    /// Executes a session's request, or defers it.
    pub fn receive(&mut self, id: SessionId, request: ToBroker) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if !session.deferred.is_empty() {
            session.deferred.push_back(request);
        } else if let Some(deferred) = self.execute(id, request, false) {
            self.defer(id, deferred);
        }
    }

    /// Executes the deferred requests that no longer have to wait.
    pub fn resume_deferred(&mut self) {
        for id in std::mem::take(&mut self.deferring) {
            while let Some(session) = self.sessions.get_mut(&id) {
                if session.barrier > self.settled_batch {
                    self.deferring.insert(id);
                    break;
                }
                // A request waits for one batch only, so other sessions cannot starve it.
                let has_waited = std::mem::take(&mut session.barrier) > 0;
                let Some(request) = session.deferred.pop_front() else { break };
                if has_waited {
                    self.deliver_awake();
                }
                if let Some(deferred) = self.execute(id, request, has_waited) {
                    self.defer(id, deferred);
                    break;
                }
            }
        }
    }

    fn defer(&mut self, id: SessionId, Deferred { request, batch }: Deferred) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.deferred.push_front(request);
            session.barrier = batch;
            self.deferring.insert(id);
        }
    }

    fn execute(&mut self, id: SessionId, request: ToBroker, has_waited: bool) -> Option<Deferred> {
        if !matches!(request, ToBroker::Settle { .. }) {
            self.batch.is_awaited |= self.batch.settled.contains_key(&id);
        }
        match request {
            ToBroker::Hello(_) => {}
            ToBroker::Call { call, question } => {
                // Earlier requests may have made deliveries, expiries or drops due.
                self.deliver_awake();
                if !has_waited && let Some(batch) = self.barrier(id, &question) {
                    return Some(Deferred { request: ToBroker::Call { call, question }, batch });
                }
                self.ask(id, call, question);
            }
            ToBroker::Publish(publish) => return self.publish(id, publish, has_waited),
            ToBroker::Settle { number, jobs, how } => self.settle(id, number, &jobs, how),
            ToBroker::ChannelLimit { channel, count } => self.limit_channel(id, channel, count),
            ToBroker::Deliver(delivers) => self.set_delivers(id, delivers),
            ToBroker::Goodbye => {
                self.say(id, FromBroker::Closed);
                self.goodbye(id);
            }
        }
        None
    }

    /// The batch that a question must wait for. Zero means that the session's rejected jobs are
    /// still being read for dead-lettering, so the batch is not known yet.
    fn barrier(&self, id: SessionId, question: &Question) -> Option<u64> {
        let session = self.sessions.get(&id)?;
        let queue = self.observed_queue(question)?;
        if session.dying_until > self.dying_read {
            return Some(0);
        }
        let has_written = session.wrote_in > self.settled_batch;
        let must_wait = match question {
            // Polling a backlog does not wait for other sessions' publishes.
            Question::Get { .. } => has_written || queue.ready() == 0,
            Question::Consume { .. } => has_written,
            // Some clients declare before every publish. Their count includes incoming jobs.
            Question::DeclareQueue { passive: false, .. } => queue.options.may_drop_jobs(),
            _ => true,
        };
        (must_wait && queue.changed_in > self.settled_batch).then_some(queue.changed_in)
    }

    /// The queue whose jobs determine the result of a question.
    fn observed_queue(&self, question: &Question) -> Option<&Queue> {
        let number = match question {
            Question::DeclareQueue { name, .. }
            | Question::DeleteQueue { name, .. }
            | Question::PurgeQueue { name }
            | Question::Get { queue: name, .. }
            | Question::Peek { queue: name, .. }
            | Question::Consume { queue: name, .. } => self.names.get(name)?,
            Question::DeclareExchange { .. }
            | Question::DeleteExchange { .. }
            | Question::Cancel { .. }
            | Question::Bind(_)
            | Question::Unbind(_) => return None,
        };
        self.queues.get(number)
    }
}
