//! The link between the session of one client connection and the broker: what either
//! side says, and the pair of channels that carries it on one node.
//!
//! A session outlives its links. It has one link at a time, to the broker that leads,
//! and opens the next one when that ends:
//!
//! 1. [`ToBroker::Hello`] comes first, with the jobs that the client holds.
//! 2. Then the session declares again what a leader keeps in memory alone: queues that
//!    are exclusive or not durable, exchanges that are not durable, and their bindings.
//!    What is durable is there. Then it begins its consumers again, under their numbers.
//! 3. Then it sends again, in their order, what was not [`FromBroker::Settled`], and what
//!    was not [`FromBroker::Confirmed`], as `repeated`: nobody knows what became of it.
//!
//! The broker waits for sessions for at most a second after it took over: what was there
//! before and may be in somebody's hands is delivered only then. Publishing does not wait.
//!
//! Both directions are bounded. A session that waits to send while nobody receives waits
//! for ever, so it receives all the time, in another task or with `select!`.

mod remote;

use amq_protocol::types::FieldTable;
use bytes::Bytes;
use rung_proto::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub(crate) use remote::accept;
pub use remote::{connect, parse_link};

/// How many messages wait in one direction of a link at most.
pub const WAITING: usize = 512;
/// A session sends no further message while it has so many that are not confirmed.
pub const UNCONFIRMED: usize = 8_192;
/// The same in bytes of their bodies, if there is more than one.
pub const UNCONFIRMED_BYTES: usize = 32 << 20;
/// The longest body of a message.
pub const MAX_BODY: usize = 16 << 20;
/// The longest properties of a message, as AMQP writes them.
pub const MAX_PROPERTIES: usize = 128 << 10;

/// The session's end of a link. To drop it ends the link.
#[derive(Debug)]
pub struct Link {
    /// What the session says.
    pub to_broker: mpsc::Sender<ToBroker>,
    /// What the broker says. Its end is the link's end.
    pub from_broker: mpsc::Receiver<FromBroker>,
}

/// The broker's end of a link.
#[derive(Debug)]
pub struct BrokerEnd {
    /// What the session says.
    pub from_session: mpsc::Receiver<ToBroker>,
    /// What the broker says.
    pub to_session: mpsc::Sender<FromBroker>,
}

impl Link {
    /// Both ends of a link within one node.
    pub fn pair() -> (Link, BrokerEnd) {
        let (to_broker, from_session) = mpsc::channel(WAITING);
        let (to_session, from_broker) = mpsc::channel(WAITING);
        (Link { to_broker, from_broker }, BrokerEnd { from_session, to_session })
    }
}

/// Which job. It stays the same for as long as the job is in its queue, whoever leads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct JobId {
    /// Zero for a job in the store; otherwise the epoch of the leader that delivered it
    /// from memory.
    pub epoch: u64,
    /// Its place in the order of all jobs.
    pub place: i64,
}

impl JobId {
    /// Whether it survives a crash of the leader.
    pub fn is_durable(self) -> bool {
        self.epoch == 0
    }
}

/// What a session says.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ToBroker {
    /// The first word on every link.
    Hello(Hello),
    /// A question, which is answered under its number. Questions are answered in their
    /// order, each when what it changed is durable.
    Call { call: u32, question: Question },
    /// A message. It is answered by one [`FromBroker::Confirmed`], whether or not the
    /// client asked for confirms.
    Publish(Publish),
    /// What becomes of jobs that the client holds. Numbers rise within a session.
    Settle { number: u64, jobs: Vec<JobId>, how: Settlement },
    /// At most so many jobs are held by the consumers of a channel together (`basic.qos`
    /// with `global`); zero takes the limit away.
    ChannelLimit { channel: u16, count: u16 },
    /// Whether new jobs are delivered to this connection. It begins with yes.
    Deliver(bool),
    /// The client has gone. What it holds goes back to the queues at once; without this
    /// word it is waited for.
    Goodbye,
}

/// Who has the link.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Hello {
    /// Drawn at random for each client connection, and the same on all its links.
    /// Exclusive queues belong to it.
    #[serde(with = "serde_bytes")]
    pub session: [u8; 16],
    /// The process that the client is, if it said so.
    pub instance: Option<InstanceId>,
    /// The jobs that were delivered to the client and of which no settlement was
    /// [`FromBroker::Settled`].
    pub held: Vec<Held>,
    /// The first [`FromBroker::Lineage`] that the session received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<u64>,
}

/// A job in the hands of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Held {
    pub job: JobId,
    /// Nothing if the client had asked for it by `basic.get`.
    pub consumer: Option<u32>,
}

/// A message on its way to an exchange.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Publish {
    /// Rises within a session, and is the same when the message is sent again.
    pub number: u64,
    pub mandatory: bool,
    /// It was sent on an earlier link, and may have arrived.
    pub repeated: bool,
    pub message: Message,
}

/// What a message consists of.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Message {
    pub exchange: String,
    pub routing_key: String,
    /// As AMQP writes them in a content header: flags and values.
    pub properties: Bytes,
    pub body: Bytes,
}

/// What becomes of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Settlement {
    /// It is done.
    Done,
    /// The client has not done it. It goes back to its queue, and counts as returned.
    Return,
    /// The client will not have it. It becomes a dead letter, or ends.
    Reject,
}

/// What a session asks. Names are not empty: the session thinks one up for a queue that
/// the client gives none, so that it can declare it again.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Question {
    DeclareExchange {
        name: String,
        kind: String,
        passive: bool,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: FieldTable,
    },
    DeleteExchange {
        name: String,
        if_unused: bool,
    },
    DeclareQueue {
        name: String,
        passive: bool,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        arguments: FieldTable,
    },
    DeleteQueue {
        name: String,
        if_unused: bool,
        if_empty: bool,
    },
    PurgeQueue {
        name: String,
    },
    Bind(Binding),
    Unbind(Binding),
    /// Begins a consumer. Its number is the session's choice, and its alone on the link.
    Consume {
        queue: String,
        channel: u16,
        consumer: u32,
        no_ack: bool,
        exclusive: bool,
        /// Zero for as many as AMQP can count.
        prefetch: u16,
        /// With `x-priority`.
        arguments: FieldTable,
    },
    /// Ends a consumer. What it holds it keeps.
    Cancel {
        consumer: u32,
    },
    /// Asks for one job.
    Get {
        queue: String,
        no_ack: bool,
    },
    /// Looks at the first jobs that wait, and takes none.
    Peek {
        queue: String,
        most: u16,
    },
}

/// What an exchange gives to a queue or to another exchange.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Binding {
    pub source: String,
    pub destination: Destination,
    pub routing_key: String,
    pub arguments: FieldTable,
}

/// Where a binding leads.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Destination {
    Queue(String),
    Exchange(String),
}

/// What the broker says.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum FromBroker {
    /// To a question.
    Answer { call: u32, answer: Result<Answer, Refusal> },
    /// What became of all messages from `first` to `last`: they are on the disks of a
    /// quorum (`basic.ack`), or were not accepted (`basic.nack`).
    Confirmed { first: u64, last: u64, accepted: bool },
    /// A message that was `mandatory` and that no queue wanted. Its confirm follows.
    Returned { number: u64, code: u16, text: String },
    /// A message that closes the client's channel. No confirm follows.
    Refused { number: u64, refusal: Refusal },
    /// A job.
    Delivery { consumer: u32, delivery: Delivery },
    /// The consumer has ended with its queue.
    ConsumerCancelled { consumer: u32 },
    /// All settlements up to this number are durable.
    Settled { number: u64 },
    /// Publishing waits, and why (`connection.blocked`).
    Blocked { why: String },
    /// Publishing goes on.
    Unblocked,
    /// The last word on a link: this node does not lead the queues, or no longer.
    NotLeader { leader: Option<NodeId> },
    /// The response to [`ToBroker::Goodbye`]: the session's exclusive queues are deleted. Brokers
    /// before format 8 do not send it, and their sessions have stopped reading by then.
    Closed,
    /// The session uses a non-durable queue that is neither exclusive nor auto-delete. The number
    /// identifies the contents of such queues: a handover preserves it, and a crash does not.
    Lineage(u64),
    /// The lineage in [`Hello`] has ended, so the client must be disconnected.
    QueuesLost,
}

/// A job as it is delivered.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Delivery {
    pub job: JobId,
    /// It may have been delivered before.
    pub redelivered: bool,
    pub message: Message,
}

/// The answer to a question.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// Nothing more is to say.
    Done,
    /// To a declaration.
    Queue { messages: u32, consumers: u32 },
    /// So many jobs are gone, to a purge or deletion.
    Removed { messages: u32 },
    /// To [`Question::Get`]: a job, if there is one, and how many are ready behind it.
    Job { delivery: Option<Delivery>, messages: u32 },
    /// To [`Question::Peek`]: the first of them, as many as the broker has at hand.
    Jobs { jobs: Vec<Waiting> },
}

/// A job that waits, as who looks at it sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Waiting {
    /// When it came, in milliseconds since 1970.
    pub at: i64,
    /// How often it came back.
    pub returns: u32,
    /// How long its body is, of which `message` may have less.
    pub size: u64,
    pub message: Message,
}

/// Why something was not done, as AMQP says it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// A reply code. 311, 403, 404, 405 and 406 end the client's channel, others its
    /// connection.
    pub code: u16,
    pub text: String,
}
