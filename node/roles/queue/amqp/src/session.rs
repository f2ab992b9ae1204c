//! The session of a client: what its frames ask of the broker, and what the broker's
//! words mean to it.
//!
//! It has no sockets and no clock. Frames and words go in; frames for the client are in
//! [`Session::output`], words for the broker come from [`Session::next`]. It outlives
//! brokers: [`Session::link`] says to a new one what it has to know.

mod answers;
mod channel;
mod drive;
mod log;
mod methods;
mod publishing;
mod reply_to;
#[cfg(test)]
mod tests;
mod topology;
mod transaction;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use amq_protocol::protocol::{AMQPClass, basic, channel as channels, connection};
use rung_proto::InstanceId;
use rung_queue::link::{Held, Hello, Question, Settlement, ToBroker};
use tokio::sync::watch;

use crate::instances::Hands;
use crate::wire::{
    Agreed, CHANNEL_ERROR, COMMAND_INVALID, Capabilities, Frame, NOT_ALLOWED, Output, Refusal,
    UNEXPECTED_FRAME, short,
};
use channel::Channel;
use log::{ChannelKey, Log, Publishing, RESTORING};
use topology::Topology;
use transaction::Commit;

pub use drive::drive_any;

/// Output over that ends reading: the client takes no answers.
const MAX_OUTPUT: usize = 1024 * 1024;
/// For so long after a failover what is missing may be what another session has yet to
/// declare again.
const RESTORE: Duration = Duration::from_secs(5);
/// Between two attempts in that time.
const RESTORE_PAUSE: Duration = Duration::from_millis(100);

/// Whose session it is, and what was agreed.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Drawn at random.
    pub id: [u8; 16],
    /// Whose queues they are.
    pub app: String,
    pub instance: Option<InstanceId>,
    pub capabilities: Capabilities,
    pub agreed: Agreed,
    pub max_message: usize,
}

/// Whether the client goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    Goes,
    /// It has asked for the end (`connection.close`), and waits for the answer.
    Closes,
}

/// See the [module](self).
pub struct Session {
    /// Frames for the client.
    pub output: Output,
    setup: Setup,
    channels: HashMap<u16, Channel>,
    last_serial: u32,
    consumers: BTreeMap<u32, Consumer>,
    last_consumer: u32,
    log: Log,
    topology: Topology,
    /// Transactions that wait for `tx.commit-ok`, oldest first.
    commits: Vec<Commit>,
    uncommitted_bytes: usize,
    /// Whether a queue may have to be deleted when the connection closes.
    may_own_queues: bool,
    /// What a new broker is told before the log.
    prelude: VecDeque<ToBroker>,
    /// The questions among it that have no answer yet, in their order.
    restoring: VecDeque<Question>,
    /// What was refused since something is missing that may come back.
    again: Vec<(Instant, Again)>,
    /// Until then it may.
    restore_until: Option<Instant>,
    has_had_link: bool,
    /// See [`rung_queue::link::FromBroker::Lineage`].
    lineage: Option<u64>,
    /// Why publishing waits.
    blocked: Option<String>,
    has_published: bool,
    has_told_blocked: bool,
    /// The broker was told to deliver nothing new.
    is_on_hold: bool,
    /// What the process has in hand, if it is one of ours.
    hands: Option<Hands>,
}

/// A consumer of the client.
#[derive(Debug)]
struct Consumer {
    channel: ChannelKey,
    tag: String,
    queue: String,
    no_ack: bool,
    /// How it began.
    question: Question,
    /// The broker knows it.
    is_begun: bool,
}

#[derive(Debug)]
enum Again {
    Consume(u32),
    Publish(Box<Publishing>),
}

impl Session {
    pub fn new(setup: Setup, hands: Option<Hands>) -> Self {
        Self {
            output: Output::default(),
            setup,
            channels: HashMap::new(),
            last_serial: 0,
            consumers: BTreeMap::new(),
            last_consumer: 0,
            log: Log::default(),
            topology: Topology::default(),
            commits: Vec::new(),
            uncommitted_bytes: 0,
            may_own_queues: false,
            prelude: VecDeque::new(),
            restoring: VecDeque::new(),
            again: Vec::new(),
            restore_until: None,
            has_had_link: false,
            lineage: None,
            blocked: None,
            has_published: false,
            has_told_blocked: false,
            is_on_hold: false,
            hands,
        }
    }

    /// Takes a frame of the client.
    ///
    /// # Errors
    /// What closes the connection. What closes a channel alone is answered here.
    pub fn frame(&mut self, frame: Frame) -> Result<Flow, Refusal> {
        match frame {
            Frame::Heartbeat => {}
            Frame::Method(0, AMQPClass::Connection(method)) => return self.connection(method),
            Frame::Method(0, method) => {
                let why = "this method is not allowed on channel 0";
                return Err(Refusal::new(CHANNEL_ERROR, why).to(&method));
            }
            Frame::Method(_, method @ AMQPClass::Connection(_)) => {
                let why = "connection methods must use channel 0";
                return Err(Refusal::new(COMMAND_INVALID, why).to(&method));
            }
            Frame::Method(number, method) => self.on_channel(number, method)?,
            Frame::Header(number, header) => {
                let max = self.setup.max_message;
                let Some(channel) = self.receiving(number)? else {
                    return Ok(Flow::Goes);
                };
                let message = channel.content.header(header, max);
                self.received(number, message)?;
            }
            Frame::Body(number, piece) => {
                let Some(channel) = self.receiving(number)? else {
                    return Ok(Flow::Goes);
                };
                let message = channel.content.body(&piece);
                self.received(number, message)?;
            }
        }
        Ok(Flow::Goes)
    }

    fn connection(&mut self, method: connection::AMQPMethod) -> Result<Flow, Refusal> {
        match method {
            connection::AMQPMethod::Close(_) => Ok(Flow::Closes),
            method => {
                let why = "this method is not allowed on an open connection";
                Err(Refusal::new(COMMAND_INVALID, why).to(&AMQPClass::Connection(method)))
            }
        }
    }

    /// The channel that a part of a message is for, unless what comes on it is dropped.
    fn receiving(&mut self, number: u16) -> Result<Option<&mut Channel>, Refusal> {
        match self.channels.get_mut(&number) {
            Some(channel) if channel.is_closing => Ok(None),
            Some(channel) => Ok(Some(channel)),
            None => {
                let why = format!("received a message on channel {number}, which is not open");
                Err(Refusal::new(CHANNEL_ERROR, why))
            }
        }
    }

    fn on_channel(&mut self, number: u16, method: AMQPClass) -> Result<(), Refusal> {
        let is_open = matches!(method, AMQPClass::Channel(channels::AMQPMethod::Open(_)));
        let Some(channel) = self.channels.get(&number) else {
            return match method {
                AMQPClass::Channel(channels::AMQPMethod::Open(_)) => self.open(number, &method),
                // Of a channel that both sides closed at the same time.
                AMQPClass::Channel(channels::AMQPMethod::CloseOk(_)) => Ok(()),
                method => {
                    let why = format!("channel {number} is not open");
                    Err(Refusal::new(CHANNEL_ERROR, why).to(&method))
                }
            };
        };
        if channel.is_closing {
            match method {
                AMQPClass::Channel(channels::AMQPMethod::CloseOk(_)) => {
                    self.channels.remove(&number);
                }
                AMQPClass::Channel(channels::AMQPMethod::Close(_)) => self.close_ok(number),
                _ => {}
            }
            return Ok(());
        }
        if is_open {
            let why = format!("channel {number} is already open");
            return Err(Refusal::new(CHANNEL_ERROR, why).to(&method));
        }
        if !channel.content.is_none() {
            let why = "expected a content frame, but received a method";
            return Err(Refusal::new(UNEXPECTED_FRAME, why).to(&method));
        }
        let key = channel.key;
        match self.method(key, &method) {
            Err(refusal) => self.refuse(key, refusal.to(&method)),
            Ok(()) => Ok(()),
        }
    }

    fn open(&mut self, number: u16, method: &AMQPClass) -> Result<(), Refusal> {
        let max = self.setup.agreed.channel_max;
        if number > max || self.channels.len() >= usize::from(max) {
            let why = format!("channel {number} is over the limit of {max}");
            return Err(Refusal::new(NOT_ALLOWED, why).to(method));
        }
        self.last_serial += 1;
        let key = ChannelKey { number, serial: self.last_serial };
        self.channels.insert(number, Channel::new(key));
        let open = channels::AMQPMethod::OpenOk(channels::OpenOk {});
        self.output.method(number, AMQPClass::Channel(open));
        Ok(())
    }

    /// Answers with the end of the channel, if that is enough.
    fn refuse(&mut self, key: ChannelKey, refusal: Refusal) -> Result<(), Refusal> {
        if !refusal.is_soft() {
            return Err(refusal);
        }
        if self.channel(key).is_some() {
            self.leave_channel(key);
            self.output.close_channel(key.number, &refusal);
            if let Some(channel) = self.channels.get_mut(&key.number) {
                channel.is_closing = true;
            }
        }
        Ok(())
    }

    /// The channel, if it is still open.
    fn channel(&mut self, key: ChannelKey) -> Option<&mut Channel> {
        let channel = self.channels.get_mut(&key.number)?;
        (channel.key == key && !channel.is_closing).then_some(channel)
    }

    /// Ends what a channel has at the broker. Its jobs go back.
    fn leave_channel(&mut self, key: ChannelKey) {
        self.cancel_consumers(|consumer| consumer.channel == key);
        self.abort_transactions(key);
        let Some(channel) = self.channel(key) else {
            return;
        };
        channel.content = Default::default();
        let (held, limit) = (channel.take_all(), channel.limit);
        self.let_go(held, Settlement::Return);
        if limit > 0 {
            // Its number may be used again.
            self.log.say(ToBroker::ChannelLimit { channel: key.number, count: 0 });
        }
    }

    fn cancel_consumers(&mut self, selects: impl Fn(&Consumer) -> bool) {
        let consumers = self.consumers.iter().filter(|(_, consumer)| selects(consumer));
        for number in consumers.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.log.ask(Question::Cancel { consumer: number }, log::Asker::Session);
            self.forget_consumer(number);
        }
    }

    /// The client closes a channel. The response waits until the broker has received the channel's
    /// requests, so that other connections see their effects.
    fn close_channel(&mut self, key: ChannelKey) {
        self.leave_channel(key);
        if self.log.is_done_before(self.log.end()) {
            self.close_ok(key.number);
        } else if let Some(channel) = self.channel(key) {
            channel.is_closing = true;
            self.log.fence(log::Asker::Close(key));
        }
    }

    fn close_ok(&mut self, number: u16) {
        self.channels.remove(&number);
        let close = channels::AMQPMethod::CloseOk(channels::CloseOk {});
        self.output.method(number, AMQPClass::Channel(close));
    }

    fn forget_consumer(&mut self, number: u32) -> Option<Consumer> {
        let consumer = self.consumers.remove(&number)?;
        if !self.consumers.values().any(|other| other.queue == consumer.queue) {
            self.topology.left_queue(&consumer.queue);
        }
        Some(consumer)
    }

    /// Tells the client that a consumer has ended, if it wants to know.
    fn tell_cancelled(&mut self, consumer: &Consumer) {
        if self.setup.capabilities.consumer_cancel_notify
            && self.channel(consumer.channel).is_some()
        {
            let consumer_tag = short(&consumer.tag);
            let cancel = basic::AMQPMethod::Cancel(basic::Cancel { consumer_tag, nowait: true });
            self.output.method(consumer.channel.number, AMQPClass::Basic(cancel));
        }
    }

    /// Whether more frames may be taken in.
    pub fn may_read(&self) -> bool {
        let waits = self.blocked.is_some() && self.log.has_publishes();
        !waits && !self.log.is_full() && self.output.len() < MAX_OUTPUT
    }

    /// Whether the client's next message must stay unread, in which case the client is notified.
    /// A worker is exempt, because it may have to publish to finish a job and shrink the backlog.
    pub fn defer_publish(&mut self) -> bool {
        let is_deferred = self.blocked.is_some()
            && !self.hands.as_ref().is_some_and(Hands::process_has_jobs)
            && self.channels.values().all(|channel| channel.unsettled().next().is_none());
        if is_deferred {
            self.has_published = true;
            self.tell_blocked();
        }
        is_deferred
    }

    /// Bytes of messages that are not confirmed.
    pub fn unconfirmed_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// Whether everything that the client said has come to its end.
    pub fn is_settled(&self) -> bool {
        self.log.is_settled() && !self.is_retrying_publish()
    }

    fn is_retrying_publish(&self) -> bool {
        self.again.iter().any(|(_, again)| matches!(again, Again::Publish(_)))
    }

    /// Whether the client has declared an exclusive queue or started a consumer.
    pub fn may_own_queues(&self) -> bool {
        self.may_own_queues
    }

    /// The client has gone, or waits for the end of its connection: jobs go back and
    /// nothing new comes, but what it said is still seen to.
    pub fn leave(&mut self) {
        // First, so that a job requeued by one channel does not go to the consumer of another.
        self.cancel_consumers(|_| true);
        let keys: Vec<ChannelKey> = self.channels.values().map(|channel| channel.key).collect();
        keys.into_iter().for_each(|key| self.leave_channel(key));
        self.channels.clear();
        self.log.flush_settlements();
    }

    /// Whether new jobs go to the client.
    pub fn hold(&mut self, is_on_hold: bool) {
        if std::mem::replace(&mut self.is_on_hold, is_on_hold) != is_on_hold {
            self.log.say(ToBroker::Deliver(!is_on_hold));
        }
    }

    /// A link to a broker begins. It is told who this is, what the client holds, and
    /// what the last broker took with it; then all that has no answer.
    pub fn link(&mut self, now: Instant) {
        self.log.begin_again();
        self.again.retain(|(_, again)| matches!(again, Again::Publish(_)));
        let in_hand = self.channels.values().flat_map(Channel::unsettled);
        let held = in_hand.chain(self.log.held()).collect();
        let Setup { id: session, instance, .. } = self.setup;
        let hello = Hello { session, instance, held, lineage: self.lineage };
        self.prelude = VecDeque::from([ToBroker::Hello(hello)]);
        if self.is_on_hold {
            self.prelude.push_back(ToBroker::Deliver(false));
        }
        for channel in self.channels.values().filter(|channel| channel.limit > 0) {
            let (channel, count) = (channel.key.number, channel.limit);
            self.prelude.push_back(ToBroker::ChannelLimit { channel, count });
        }
        let consumers = self.consumers.values().filter(|consumer| consumer.is_begun);
        let consumers = consumers.map(|consumer| consumer.question.clone());
        self.restoring = self.topology.questions().chain(consumers).collect();
        for (index, question) in self.restoring.iter().enumerate() {
            let call = RESTORING | index as u32;
            self.prelude.push_back(ToBroker::Call { call, question: question.clone() });
        }
        self.restore_until = self.has_had_link.then(|| now + RESTORE);
        self.has_had_link = true;
    }

    /// What the broker is to hear next.
    pub fn next(&mut self) -> Option<ToBroker> {
        self.prelude.pop_front().or_else(|| self.log.next())
    }

    pub fn has_next(&self) -> bool {
        !self.prelude.is_empty() || self.log.has_more()
    }

    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Publishing waits for that reason, or goes on.
    pub fn block(&mut self, why: Option<String>) {
        self.blocked = why;
        self.tell_blocked();
    }

    /// Clients that publish nothing are not told: they would close their connection for
    /// nothing.
    fn tell_blocked(&mut self) {
        let is_blocked = self.blocked.is_some() && self.has_published;
        if !self.setup.capabilities.connection_blocked || is_blocked == self.has_told_blocked {
            return;
        }
        self.has_told_blocked = is_blocked;
        let method = match &self.blocked {
            Some(why) if is_blocked => {
                connection::AMQPMethod::Blocked(connection::Blocked { reason: short(why) })
            }
            _ => connection::AMQPMethod::Unblocked(connection::Unblocked {}),
        };
        self.output.method(0, AMQPClass::Connection(method));
    }

    /// When [`Session::retry`] has something to do.
    pub fn next_retry(&self) -> Option<Instant> {
        self.again.iter().map(|(at, _)| *at).min()
    }

    /// Asks again for what was missing.
    pub fn retry(&mut self, now: Instant) {
        let again = std::mem::take(&mut self.again).into_iter();
        let (due, later): (Vec<_>, Vec<_>) = again.partition(|(at, _)| *at <= now);
        self.again = later;
        for (_, again) in due {
            match again {
                Again::Publish(publishing) => {
                    self.log.publish(*publishing);
                    self.commits.iter_mut().for_each(|commit| commit.end = self.log.end());
                }
                Again::Consume(number) => {
                    if let Some(consumer) = self.consumers.get(&number) {
                        self.log.ask(consumer.question.clone(), log::Asker::Session);
                    }
                }
            }
        }
    }

    /// Whether what is missing may come back, and is asked for again.
    fn may_return(&mut self, code: u16, now: Instant, again: Again) -> Result<(), Again> {
        match self.restore_until {
            Some(until) if code == 404 && now < until => {
                self.again.push((now + RESTORE_PAUSE, again));
                Ok(())
            }
            _ => Err(again),
        }
    }

    /// Gives a job back that does not reach the client.
    fn give_back(&mut self, held: Held) {
        self.log.settle([held], Settlement::Return);
    }

    /// Whether the client may take a job in hand.
    fn grasp(&mut self) -> bool {
        self.hands.as_mut().is_none_or(|hands| hands.take())
    }

    /// Jobs are out of the client's hands.
    fn let_go(&mut self, held: Vec<Held>, how: Settlement) {
        if let Some(hands) = &mut self.hands {
            hands.release(held.len());
        }
        self.log.settle(held, how);
    }

    /// Tells when the process is put on hold, or is no longer.
    pub fn on_hold(&self) -> Option<watch::Receiver<bool>> {
        self.hands.as_ref().map(|hands| hands.on_hold())
    }
}
