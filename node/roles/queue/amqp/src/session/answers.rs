//! What the broker says, as the client hears it.

use std::time::Instant;

use amq_protocol::protocol::{AMQPClass, basic, exchange, queue};
use rung_queue::link::{self, Answer, Delivery, Destination, FromBroker, Held, Question};

use super::log::{Asker, ChannelKey, RESTORING};
use super::publishing::{tell, traced};
use super::{Again, Session};
use crate::wire::{CONNECTION_FORCED, Refusal, short};

impl Session {
    /// Takes a word of the broker. [`FromBroker::NotLeader`] is the link's business.
    ///
    /// # Errors
    /// What closes the client's connection.
    pub fn heard(&mut self, said: FromBroker, now: Instant) -> Result<(), Refusal> {
        self.dispatch(said, now)?;
        self.finish_commits()
    }

    fn dispatch(&mut self, said: FromBroker, now: Instant) -> Result<(), Refusal> {
        match said {
            FromBroker::Answer { call, answer } if call & RESTORING != 0 => {
                if let Some(question) = self.restoring.pop_front() {
                    self.restored(&question, answer, now);
                }
            }
            FromBroker::Answer { call, answer } => {
                if let Some((question, asker)) = self.log.answered(call) {
                    return self.answered(question, asker, answer, now);
                }
            }
            FromBroker::Confirmed { first, last, accepted } => {
                self.confirmed(first, last, accepted);
            }
            FromBroker::Returned { number, code, text } => self.returned(number, code, &text),
            FromBroker::Refused { number, refusal } => return self.refused(number, &refusal, now),
            FromBroker::Delivery { consumer, delivery } => self.deliver(consumer, delivery),
            FromBroker::ConsumerCancelled { consumer } => {
                if let Some(consumer) = self.forget_consumer(consumer) {
                    self.topology.forget_queue(&consumer.queue);
                    self.tell_cancelled(&consumer);
                }
            }
            FromBroker::Settled { number } => self.log.settled(number),
            FromBroker::Blocked { why } => self.block(Some(why)),
            FromBroker::Unblocked => self.block(None),
            FromBroker::Lineage(lineage) => self.lineage = self.lineage.or(Some(lineage)),
            FromBroker::QueuesLost => {
                let why = "the broker failed, and its non-durable queues were lost; reconnect and \
                           declare them again";
                return Err(Refusal::new(CONNECTION_FORCED, why));
            }
            FromBroker::NotLeader { .. } | FromBroker::Closed => {}
        }
        Ok(())
    }

    fn deliver(&mut self, number: u32, delivery: Delivery) {
        let Delivery { job, redelivered, message } = delivery;
        let held = Held { job, consumer: Some(number) };
        let Some(consumer) = self.consumers.get(&number) else {
            return self.give_back(held);
        };
        let (key, no_ack, consumer_tag) = (consumer.channel, consumer.no_ack, short(&consumer.tag));
        // What needs no ack is done with its delivery, and cannot be given back.
        if !no_ack && !self.grasp() {
            return self.give_back(held);
        }
        // Consumers end with their channels.
        let Some(channel) = self.channel(key) else {
            return;
        };
        let delivery_tag = channel.deliver((!no_ack).then_some(held));
        if let Some(trace) = traced(&message.properties) {
            tell(trace, format_args!("delivered a job of {} to a worker", message.routing_key));
        }
        let method = basic::AMQPMethod::Deliver(basic::Deliver {
            consumer_tag,
            delivery_tag,
            redelivered,
            exchange: short(&message.exchange),
            routing_key: short(&message.routing_key),
        });
        let max = self.setup.agreed.frame_max;
        self.output.content(key.number, method, &message.properties, &message.body, max);
    }

    /// An answer to what a new leader was asked first.
    fn restored(
        &mut self,
        question: &Question,
        answer: Result<Answer, link::Refusal>,
        now: Instant,
    ) {
        match (question, answer) {
            (_, Ok(_)) => {}
            (Question::Consume { consumer, .. }, Err(refusal)) => {
                self.consumer_lost(*consumer, &refusal, now);
            }
            (question, Err(refusal)) => {
                tracing::debug!(role = "queue", ?question, %refusal, "a redeclaration failed");
            }
        }
    }

    /// A consumer could not begin again. Its queue may yet be declared by another.
    fn consumer_lost(&mut self, number: u32, refusal: &link::Refusal, now: Instant) {
        if self.may_return(refusal.code, now, Again::Consume(number)).is_err()
            && let Some(consumer) = self.forget_consumer(number)
        {
            self.tell_cancelled(&consumer);
        }
    }

    fn answered(
        &mut self,
        question: Question,
        asker: Asker,
        answer: Result<Answer, link::Refusal>,
        now: Instant,
    ) -> Result<(), Refusal> {
        if answer.is_ok() {
            self.topology.observe(&question);
        }
        let Asker::Client { channel, nowait, class, method } = asker else {
            match asker {
                Asker::Commit(key) => self.start_commit(key),
                Asker::Rollback(key) => self.finish_rollback(key),
                Asker::Close(key) => {
                    if self.channels.get(&key.number).is_some_and(|channel| channel.key == key) {
                        self.close_ok(key.number);
                    }
                }
                _ => self.restored(&question, answer, now),
            }
            return Ok(());
        };
        match answer {
            Ok(answer) => {
                self.reply(channel, nowait, question, answer);
                Ok(())
            }
            Err(refusal) => {
                if let Question::Consume { consumer, .. } = question {
                    self.consumers.remove(&consumer);
                }
                let refusal = Refusal { class, method, ..Refusal::from_broker(&refusal) };
                self.refuse(channel, refusal)
            }
        }
    }

    /// Answers the client, whose channel may have ended meanwhile.
    fn reply(&mut self, key: ChannelKey, nowait: bool, question: Question, answer: Answer) {
        let is_open = self.channel(key).is_some();
        let method = match (question, answer) {
            (Question::Consume { consumer, .. }, _) => return self.begun(key, nowait, consumer),
            (Question::Cancel { consumer }, _) => {
                if let Some(consumer) = self.forget_consumer(consumer)
                    && !nowait
                    && is_open
                {
                    self.cancel_ok(key, &consumer.tag);
                }
                return;
            }
            (Question::Get { no_ack, .. }, Answer::Job { delivery, messages }) => {
                return self.got(key, no_ack, delivery, messages);
            }
            (question, answer) => method(&question, &answer),
        };
        if let Some(method) = method
            && is_open
            && !nowait
        {
            self.output.method(key.number, method);
        }
    }

    fn begun(&mut self, key: ChannelKey, nowait: bool, number: u32) {
        let Some(consumer) = self.consumers.get_mut(&number) else {
            return;
        };
        consumer.is_begun = true;
        let consumer_tag = short(&consumer.tag);
        if !nowait {
            let ok = basic::AMQPMethod::ConsumeOk(basic::ConsumeOk { consumer_tag });
            self.output.method(key.number, AMQPClass::Basic(ok));
        }
    }

    fn got(&mut self, key: ChannelKey, no_ack: bool, delivery: Option<Delivery>, messages: u32) {
        let held = delivery.as_ref().map(|delivery| Held { job: delivery.job, consumer: None });
        let held = held.filter(|_| !no_ack);
        if self.channel(key).is_none() {
            held.into_iter().for_each(|held| self.give_back(held));
            return;
        }
        let delivery = match held {
            Some(held) if !self.grasp() => {
                self.give_back(held);
                None
            }
            _ => delivery,
        };
        let Some((Delivery { redelivered, message, .. }, channel)) =
            delivery.zip(self.channel(key))
        else {
            let empty = basic::AMQPMethod::GetEmpty(basic::GetEmpty {});
            return self.output.method(key.number, AMQPClass::Basic(empty));
        };
        let delivery_tag = channel.deliver(held);
        let method = basic::AMQPMethod::GetOk(basic::GetOk {
            delivery_tag,
            redelivered,
            exchange: short(&message.exchange),
            routing_key: short(&message.routing_key),
            message_count: messages,
        });
        let max = self.setup.agreed.frame_max;
        self.output.content(key.number, method, &message.properties, &message.body, max);
    }
}

/// The method that answers a question which concerns the broker alone.
fn method(question: &Question, answer: &Answer) -> Option<AMQPClass> {
    let removed = match answer {
        Answer::Removed { messages } => *messages,
        _ => 0,
    };
    let to_queue = |binding: &link::Binding| matches!(binding.destination, Destination::Queue(_));
    Some(match question {
        Question::DeclareExchange { .. } => {
            AMQPClass::Exchange(exchange::AMQPMethod::DeclareOk(exchange::DeclareOk {}))
        }
        Question::DeleteExchange { .. } => {
            AMQPClass::Exchange(exchange::AMQPMethod::DeleteOk(exchange::DeleteOk {}))
        }
        Question::DeclareQueue { name, .. } => {
            let (message_count, consumer_count) = match answer {
                Answer::Queue { messages, consumers } => (*messages, *consumers),
                _ => (0, 0),
            };
            let queue = short(name);
            let ok = queue::DeclareOk { queue, message_count, consumer_count };
            AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok))
        }
        Question::DeleteQueue { .. } => {
            let ok = queue::DeleteOk { message_count: removed };
            AMQPClass::Queue(queue::AMQPMethod::DeleteOk(ok))
        }
        Question::PurgeQueue { .. } => {
            let ok = queue::PurgeOk { message_count: removed };
            AMQPClass::Queue(queue::AMQPMethod::PurgeOk(ok))
        }
        Question::Bind(binding) if to_queue(binding) => {
            AMQPClass::Queue(queue::AMQPMethod::BindOk(queue::BindOk {}))
        }
        Question::Bind(_) => AMQPClass::Exchange(exchange::AMQPMethod::BindOk(exchange::BindOk {})),
        Question::Unbind(binding) if to_queue(binding) => {
            AMQPClass::Queue(queue::AMQPMethod::UnbindOk(queue::UnbindOk {}))
        }
        Question::Unbind(_) => {
            AMQPClass::Exchange(exchange::AMQPMethod::UnbindOk(exchange::UnbindOk {}))
        }
        Question::Consume { .. }
        | Question::Cancel { .. }
        | Question::Get { .. }
        | Question::Peek { .. } => return None,
    })
}
