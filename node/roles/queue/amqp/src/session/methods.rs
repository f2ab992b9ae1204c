//! What the methods of clients mean.

use amq_protocol::protocol::{AMQPClass, access, basic, channel, confirm, exchange, queue};
use amq_protocol::types::ShortString;
use rung_queue::link::{Binding, Destination, Question, Settlement, ToBroker};

use super::channel::Confirms;
use super::log::{Asker, ChannelKey};
use super::reply_to::{PSEUDO_QUEUE, REPLY_PREFIX};
use super::{Consumer, Session};
use crate::wire::{
    ACCESS_REFUSED, COMMAND_INVALID, Content, NOT_ALLOWED, NOT_IMPLEMENTED, PRECONDITION_FAILED,
    Refusal,
};

const NOT_FOUND: u16 = 404;
/// Names that begin so are the server's to give.
const RESERVED: &str = "amq.";
/// Those that it gave to queues, which their clients may declare again.
const GIVEN: &str = "amq.gen-";

fn not_implemented(why: &str) -> Refusal {
    Refusal::new(NOT_IMPLEMENTED, why)
}

/// A name that nobody else has.
pub(super) fn unique(prefix: &str) -> String {
    format!("{prefix}{:032x}", rand::random::<u128>())
}

impl Session {
    pub(super) fn method(&mut self, key: ChannelKey, method: &AMQPClass) -> Result<(), Refusal> {
        match method {
            AMQPClass::Basic(basic) => self.basic(key, basic, method),
            AMQPClass::Queue(queue) => self.queue(key, queue, method),
            AMQPClass::Exchange(exchange) => self.exchange(key, exchange, method),
            AMQPClass::Channel(channel) => self.channel_method(key, channel),
            AMQPClass::Confirm(confirm::AMQPMethod::Select(select)) => {
                if let Some(channel) = self.channel(key) {
                    if channel.transactions.is_some() {
                        let why = "a channel cannot switch from transaction mode to confirm mode";
                        return Err(Refusal::new(PRECONDITION_FAILED, why));
                    }
                    channel.confirms.get_or_insert_with(Confirms::default);
                }
                if !select.nowait {
                    let ok = confirm::AMQPMethod::SelectOk(confirm::SelectOk {});
                    self.output.method(key.number, AMQPClass::Confirm(ok));
                }
                Ok(())
            }
            AMQPClass::Access(access::AMQPMethod::Request(_)) => {
                let ok = access::AMQPMethod::RequestOk(access::RequestOk {});
                self.output.method(key.number, AMQPClass::Access(ok));
                Ok(())
            }
            AMQPClass::Tx(tx) => self.tx(key, tx),
            _ => Err(Refusal::new(COMMAND_INVALID, "only the server may send this method")),
        }
    }

    fn channel_method(
        &mut self,
        key: ChannelKey,
        method: &channel::AMQPMethod,
    ) -> Result<(), Refusal> {
        match method {
            channel::AMQPMethod::Close(_) => self.close_channel(key),
            channel::AMQPMethod::Flow(flow) if flow.active => {
                let ok = channel::AMQPMethod::FlowOk(channel::FlowOk { active: true });
                self.output.method(key.number, AMQPClass::Channel(ok));
            }
            // As RabbitMQ answers it.
            channel::AMQPMethod::Flow(_) => {
                return Err(not_implemented(
                    "pausing deliveries with channel.flow is not supported; use basic.qos",
                ));
            }
            channel::AMQPMethod::FlowOk(_) | channel::AMQPMethod::CloseOk(_) => {}
            _ => return Err(Refusal::new(COMMAND_INVALID, "the channel is already open")),
        }
        Ok(())
    }

    fn ask(&mut self, key: ChannelKey, nowait: bool, method: &AMQPClass, question: Question) {
        self.log.ask(question, Asker::client(key, nowait, method));
    }

    /// The queue that is meant: the last one declared where none is named.
    fn queue_name(&mut self, key: ChannelKey, name: &ShortString) -> Result<String, Refusal> {
        if !name.as_str().is_empty() {
            return Ok(name.as_str().to_owned());
        }
        let last = self.channel(key).map(|channel| channel.last_queue.clone());
        last.filter(|name| !name.is_empty())
            .ok_or_else(|| Refusal::new(NOT_FOUND, "no queue was declared on this channel before"))
    }

    fn queue(
        &mut self,
        key: ChannelKey,
        queue: &queue::AMQPMethod,
        method: &AMQPClass,
    ) -> Result<(), Refusal> {
        let (nowait, question) = match queue {
            queue::AMQPMethod::Declare(declare) if declare.queue.as_str() == PSEUDO_QUEUE => {
                if !declare.nowait {
                    let queue = declare.queue.clone();
                    let ok = queue::DeclareOk { queue, message_count: 0, consumer_count: 1 };
                    let ok = queue::AMQPMethod::DeclareOk(ok);
                    self.output.method(key.number, AMQPClass::Queue(ok));
                }
                return Ok(());
            }
            queue::AMQPMethod::Declare(declare) => (declare.nowait, self.declare(key, declare)?),
            queue::AMQPMethod::Bind(bind) => {
                let binding = self.queue_binding(
                    key,
                    &bind.queue,
                    &bind.exchange,
                    &bind.routing_key,
                    &bind.arguments,
                )?;
                (bind.nowait, Question::Bind(binding))
            }
            queue::AMQPMethod::Unbind(bind) => {
                let binding = self.queue_binding(
                    key,
                    &bind.queue,
                    &bind.exchange,
                    &bind.routing_key,
                    &bind.arguments,
                )?;
                (false, Question::Unbind(binding))
            }
            queue::AMQPMethod::Purge(purge) => {
                (purge.nowait, Question::PurgeQueue { name: self.queue_name(key, &purge.queue)? })
            }
            queue::AMQPMethod::Delete(delete) => {
                let name = self.queue_name(key, &delete.queue)?;
                let (if_unused, if_empty) = (delete.if_unused, delete.if_empty);
                (delete.nowait, Question::DeleteQueue { name, if_unused, if_empty })
            }
            _ => return Err(Refusal::new(COMMAND_INVALID, "only the server may send this method")),
        };
        self.ask(key, nowait, method, question);
        Ok(())
    }

    fn declare(&mut self, key: ChannelKey, declare: &queue::Declare) -> Result<Question, Refusal> {
        let passive = declare.passive || declare.queue.as_str().starts_with(REPLY_PREFIX);
        self.may_own_queues |= declare.exclusive;
        let name = match declare.queue.as_str() {
            "" if declare.passive => self.queue_name(key, &declare.queue)?,
            "" => unique(GIVEN),
            name if name.starts_with(RESERVED) && !name.starts_with(GIVEN) && !passive => {
                let why = format!("the name {name} begins with the reserved prefix {RESERVED}");
                return Err(Refusal::new(ACCESS_REFUSED, why));
            }
            name => name.to_owned(),
        };
        if let Some(channel) = self.channel(key) {
            channel.last_queue.clone_from(&name);
        }
        Ok(Question::DeclareQueue {
            name,
            passive,
            durable: declare.durable,
            exclusive: declare.exclusive,
            auto_delete: declare.auto_delete,
            arguments: declare.arguments.clone(),
        })
    }

    fn queue_binding(
        &mut self,
        key: ChannelKey,
        queue: &ShortString,
        exchange: &ShortString,
        routing_key: &ShortString,
        arguments: &amq_protocol::types::FieldTable,
    ) -> Result<Binding, Refusal> {
        let name = self.queue_name(key, queue)?;
        // Without any name the last queue is bound by its own.
        let is_short = queue.as_str().is_empty() && routing_key.as_str().is_empty();
        let routing_key = if is_short { name.clone() } else { routing_key.as_str().to_owned() };
        Ok(Binding {
            source: exchange.as_str().to_owned(),
            destination: Destination::Queue(name),
            routing_key,
            arguments: arguments.clone(),
        })
    }

    fn exchange(
        &mut self,
        key: ChannelKey,
        exchange: &exchange::AMQPMethod,
        method: &AMQPClass,
    ) -> Result<(), Refusal> {
        let (nowait, question) = match exchange {
            exchange::AMQPMethod::Declare(declare) => {
                let question = Question::DeclareExchange {
                    name: declare.exchange.as_str().to_owned(),
                    kind: declare.kind.as_str().to_owned(),
                    passive: declare.passive,
                    durable: declare.durable,
                    auto_delete: declare.auto_delete,
                    internal: declare.internal,
                    arguments: declare.arguments.clone(),
                };
                (declare.nowait, question)
            }
            exchange::AMQPMethod::Delete(delete) => {
                let name = delete.exchange.as_str().to_owned();
                (delete.nowait, Question::DeleteExchange { name, if_unused: delete.if_unused })
            }
            exchange::AMQPMethod::Bind(bind) => {
                let binding = Binding {
                    source: bind.source.as_str().to_owned(),
                    destination: Destination::Exchange(bind.destination.as_str().to_owned()),
                    routing_key: bind.routing_key.as_str().to_owned(),
                    arguments: bind.arguments.clone(),
                };
                (bind.nowait, Question::Bind(binding))
            }
            exchange::AMQPMethod::Unbind(bind) => {
                let binding = Binding {
                    source: bind.source.as_str().to_owned(),
                    destination: Destination::Exchange(bind.destination.as_str().to_owned()),
                    routing_key: bind.routing_key.as_str().to_owned(),
                    arguments: bind.arguments.clone(),
                };
                (bind.nowait, Question::Unbind(binding))
            }
            _ => return Err(Refusal::new(COMMAND_INVALID, "only the server may send this method")),
        };
        self.ask(key, nowait, method, question);
        Ok(())
    }

    fn basic(
        &mut self,
        key: ChannelKey,
        basic: &basic::AMQPMethod,
        method: &AMQPClass,
    ) -> Result<(), Refusal> {
        match basic {
            basic::AMQPMethod::Publish(publish) if publish.immediate => {
                return Err(not_implemented("the immediate flag is not supported"));
            }
            basic::AMQPMethod::Publish(publish) => {
                if let Some(channel) = self.channel(key) {
                    channel.content = Content::Header(publish.clone());
                }
            }
            basic::AMQPMethod::Ack(ack) => {
                self.settle(key, ack.delivery_tag, ack.multiple, Settlement::Done)?;
            }
            basic::AMQPMethod::Nack(nack) => {
                self.settle(key, nack.delivery_tag, nack.multiple, returned(nack.requeue))?;
            }
            basic::AMQPMethod::Reject(reject) => {
                self.settle(key, reject.delivery_tag, false, returned(reject.requeue))?;
            }
            basic::AMQPMethod::Qos(qos) => self.qos(key, qos),
            basic::AMQPMethod::Consume(consume) => self.consume(key, consume, method)?,
            basic::AMQPMethod::Cancel(cancel) => self.cancel(key, cancel, method),
            basic::AMQPMethod::Get(get) => {
                let queue = self.queue_name(key, &get.queue)?;
                self.ask(key, false, method, Question::Get { queue, no_ack: get.no_ack });
            }
            basic::AMQPMethod::Recover(basic::Recover { requeue })
            | basic::AMQPMethod::RecoverAsync(basic::RecoverAsync { requeue }) => {
                if !requeue {
                    return Err(not_implemented("basic.recover is supported only with requeue"));
                }
                let held = self.channel(key).map(|channel| channel.take_all()).unwrap_or_default();
                self.let_go(held, Settlement::Return);
                if matches!(basic, basic::AMQPMethod::Recover(_)) {
                    let ok = basic::AMQPMethod::RecoverOk(basic::RecoverOk {});
                    self.output.method(key.number, AMQPClass::Basic(ok));
                }
            }
            basic::AMQPMethod::CancelOk(_) => {}
            _ => return Err(Refusal::new(COMMAND_INVALID, "only the server may send this method")),
        }
        Ok(())
    }

    fn settle(
        &mut self,
        key: ChannelKey,
        tag: u64,
        multiple: bool,
        how: Settlement,
    ) -> Result<(), Refusal> {
        if let Some(channel) = self.channel(key) {
            let held = channel.settle(tag, multiple)?;
            match &mut channel.transactions {
                Some(transactions) => transactions.settle(held, how),
                None => self.let_go(held.into_iter().map(|(_, held)| held).collect(), how),
            }
        }
        Ok(())
    }

    /// Without `global` the number is each new consumer's, with it that of all consumers
    /// of the channel together: RabbitMQ's meaning, not that of AMQP's text.
    fn qos(&mut self, key: ChannelKey, qos: &basic::Qos) {
        let count = qos.prefetch_count;
        if let Some(channel) = self.channel(key) {
            if qos.global {
                channel.limit = count;
                self.log.say(ToBroker::ChannelLimit { channel: key.number, count });
            } else {
                channel.prefetch = count;
            }
        }
        let ok = basic::AMQPMethod::QosOk(basic::QosOk {});
        self.output.method(key.number, AMQPClass::Basic(ok));
    }

    fn consumer(&self, key: ChannelKey, tag: &str) -> Option<u32> {
        let mut consumers = self.consumers.iter();
        let found = consumers.find(|(_, one)| one.channel == key && one.tag == tag);
        found.map(|(number, _)| *number)
    }

    fn consume(
        &mut self,
        key: ChannelKey,
        consume: &basic::Consume,
        method: &AMQPClass,
    ) -> Result<(), Refusal> {
        let queue = self.queue_name(key, &consume.queue)?;
        let tag = match consume.consumer_tag.as_str() {
            "" => unique("amq.ctag-"),
            tag if self.consumer(key, tag).is_some() => {
                let why = format!("the consumer tag {tag} is in use on this channel");
                return Err(Refusal::new(NOT_ALLOWED, why));
            }
            tag => tag.to_owned(),
        };
        let is_reply = queue == PSEUDO_QUEUE;
        let queue = if is_reply { self.declare_reply_queue(key, consume.no_ack)? } else { queue };
        self.may_own_queues = true;
        self.last_consumer += 1;
        let number = self.last_consumer;
        let question = Question::Consume {
            queue: queue.clone(),
            channel: key.number,
            consumer: number,
            no_ack: consume.no_ack,
            exclusive: consume.exclusive || is_reply,
            prefetch: self.channel(key).map_or(0, |channel| channel.prefetch),
            arguments: consume.arguments.clone(),
        };
        let consumer = Consumer {
            channel: key,
            tag,
            queue,
            no_ack: consume.no_ack,
            question: question.clone(),
            is_begun: false,
        };
        self.consumers.insert(number, consumer);
        self.ask(key, consume.nowait, method, question);
        Ok(())
    }

    fn cancel(&mut self, key: ChannelKey, cancel: &basic::Cancel, method: &AMQPClass) {
        match self.consumer(key, cancel.consumer_tag.as_str()) {
            Some(consumer) => {
                self.ask(key, cancel.nowait, method, Question::Cancel { consumer });
            }
            // It may have ended while the client asked.
            None if !cancel.nowait => self.cancel_ok(key, cancel.consumer_tag.as_str()),
            None => {}
        }
    }

    pub(super) fn cancel_ok(&mut self, key: ChannelKey, tag: &str) {
        let consumer_tag = crate::wire::short(tag);
        let ok = basic::AMQPMethod::CancelOk(basic::CancelOk { consumer_tag });
        self.output.method(key.number, AMQPClass::Basic(ok));
    }
}

/// What becomes of a job that the client has not done.
fn returned(requeue: bool) -> Settlement {
    if requeue { Settlement::Return } else { Settlement::Reject }
}
