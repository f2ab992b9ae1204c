//! Declarations of exchanges and queues.

use std::time::Instant;

use super::Leader;
use super::topology::{Asked, count, no_queue};
use crate::arguments::QueueOptions;
use crate::exchange::{ExchangeRecord, no_exchange};
use crate::job::{LAST_STORED_QUEUE, LAST_WIDE_QUEUE, MAX_NARROW_PRIORITY};
use crate::link::{Answer, Question, Refusal};
use crate::queue::Queue;
use crate::refusal;
use crate::session::SessionId;
use crate::store::{Counts, Op, QueueRecord};

/// A non-durable queue is refused when the app has this many queues.
const MAX_QUEUES: usize = 65_536;
/// Wide queue numbers above this one are used last, to leave space for queues that need them.
const LAST_UNRESERVED_QUEUE: u32 = 1_023;

impl Leader {
    pub(super) fn declare_exchange(&mut self, question: Question) -> Asked {
        let Question::DeclareExchange {
            name,
            kind,
            passive,
            durable,
            auto_delete,
            internal,
            arguments,
        } = question
        else {
            return Ok(None);
        };
        let known = self.exchanges.get(&name);
        if passive || name.is_empty() {
            let exists = name.is_empty() || known.is_some();
            return if exists { Ok(Some(Answer::Done)) } else { Err(no_exchange(&name)) };
        }
        let record = ExchangeRecord::new(&kind, (durable, auto_delete, internal), &arguments)?;
        if let Some(known) = known {
            if let Some(attribute) = known.difference(&record) {
                return Err(inequivalent(attribute, "exchange", &name));
            }
            // Records from before format 8 lack `delayed`, so a redeclaration adds it.
            if known.delayed || !record.delayed {
                return Ok(Some(Answer::Done));
            }
        } else if name.starts_with("amq.") {
            return Err(refusal(403, "names that begin with \"amq.\" are reserved"));
        } else if self.exchanges.is_full() {
            return Err(refusal(506, "there are too many exchanges"));
        }
        self.exchanges.insert(&name, record.clone());
        if record.durable {
            self.store_topology(Op::PutExchange { name, record });
        }
        Ok(Some(Answer::Done))
    }

    pub(super) fn declare_queue(&mut self, id: SessionId, question: Question) -> Asked {
        let Question::DeclareQueue { name, passive, durable, exclusive, auto_delete, arguments } =
            question
        else {
            return Ok(None);
        };
        let stored = durable && !exclusive;
        if passive || self.names.contains_key(&name) {
            let number = self.own_queue(id, &name)?;
            let Some(queue) = self.queues.get_mut(&number) else { return Err(no_queue(&name)) };
            queue.used = Instant::now();
            if passive {
                return Ok(Some(declared(queue, queue.ready())));
            }
            if queue.owner.is_some() != exclusive {
                return Err(Refusal { code: 405, ..inequivalent("exclusive", "queue", &name) });
            }
            let difference = if queue.durable != stored {
                Some("durable")
            } else if queue.auto_delete != auto_delete {
                Some("auto_delete")
            } else {
                queue.options.difference(&QueueOptions::parse(&arguments, stored)?)
            };
            return match difference {
                Some(attribute) => Err(inequivalent(attribute, "queue", &name)),
                None if queue.options.may_drop_jobs() => Ok(Some(declared(queue, queue.ready()))),
                None => Ok(Some(declared(queue, queue.ready_soon()))),
            };
        }
        if name.is_empty() || name.len() > 255 {
            return Err(refusal(406, "a queue name must have 1 to 255 bytes"));
        }
        let options = QueueOptions::parse(&arguments, stored)?;
        let (number, queue) = if stored {
            let number = self.free_stored_number(options.max_priority)?;
            let record = QueueRecord { name: name.clone(), auto_delete, arguments, deleted: false };
            self.store_topology(Op::PutQueue { number, record: record.clone() });
            (number, Queue::stored(number, record, options, Counts::default()))
        } else if self.queues.len() < MAX_QUEUES {
            let owner = exclusive.then_some(id);
            self.next_queue += 1;
            let queue = Queue::in_memory(name.clone(), (auto_delete, owner), arguments, options);
            (self.next_queue, queue)
        } else {
            return Err(refusal(
                506,
                format!("the app has {MAX_QUEUES} queues; delete unused ones"),
            ));
        };
        let answer = declared(&queue, 0);
        self.names.insert(name, number);
        self.queues.insert(number, queue);
        self.expires_unless_used(number);
        self.note_use(id, number);
        Ok(Some(answer))
    }

    /// Chooses a number whose places can hold the queue's priorities; see [`crate::job::place`].
    fn free_stored_number(&mut self, max_priority: u8) -> Result<u32, Refusal> {
        let may_be_narrow = max_priority <= MAX_NARROW_PRIORITY;
        let narrow_count = LAST_STORED_QUEUE - LAST_WIDE_QUEUE;
        let narrow = (0..if may_be_narrow { narrow_count } else { 0 })
            .map(|offset| LAST_WIDE_QUEUE + 1 + (self.next_narrow_queue + offset) % narrow_count);
        let reserved = LAST_UNRESERVED_QUEUE + 1..=LAST_WIDE_QUEUE;
        let is_free = |it: &u32| !self.queues.contains_key(it) && !self.deleted.contains(it);
        match (1..=LAST_UNRESERVED_QUEUE).chain(narrow).chain(reserved).find(is_free) {
            Some(number) => {
                if number > LAST_WIDE_QUEUE {
                    self.next_narrow_queue = number - LAST_WIDE_QUEUE;
                }
                Ok(number)
            }
            None if may_be_narrow => {
                let text =
                    format!("the app has {LAST_STORED_QUEUE} durable queues; delete unused ones");
                Err(refusal(506, text))
            }
            None => {
                let text = format!(
                    "the app has too many durable queues for an x-max-priority above \
                     {MAX_NARROW_PRIORITY}; lower it, or delete unused queues"
                );
                Err(refusal(506, text))
            }
        }
    }
}

fn declared(queue: &Queue, messages: u64) -> Answer {
    Answer::Queue { messages: count(messages), consumers: count(queue.consumers as u64) }
}

/// The wording is RabbitMQ's, which some clients match.
fn inequivalent(attribute: &str, kind: &str, name: &str) -> Refusal {
    let text = format!(
        "inequivalent arg '{attribute}' for {kind} '{name}': it exists with another value; \
         declare it as before, or delete it first"
    );
    refusal(406, text)
}
