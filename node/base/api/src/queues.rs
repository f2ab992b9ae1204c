//! The queues of apps, and the jobs in them.

use serde::{Deserialize, Serialize};

use super::DatabaseShard;

/// Every queue of every app.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct QueueList {
    pub queues: Vec<Queue>,
}

/// A queue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Queue {
    pub app: String,
    pub name: String,
    /// The node that serves it; nothing while there is none.
    pub leader: Option<String>,
    /// Jobs that wait and may be delivered.
    pub ready: u64,
    /// Jobs that consumers have and did not finish yet.
    pub unacked: u64,
    pub consumers: u32,
    /// How long the oldest waiting job has waited.
    pub oldest_ms: u64,
    /// Jobs that came, and that were finished, since this leader took over.
    #[serde(default)]
    pub published: u64,
    #[serde(default)]
    pub finished: u64,
    /// When it took over, milliseconds since 1970.
    #[serde(default)]
    pub since_ms: u64,
    /// The role that stores a worker's `backlog`, which has no counters. Absent for AMQP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<rung_proto::Role>,
    /// Whether the source cannot count running jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unacked_unknown: bool,
    /// Why the backlog cannot be measured. The counts of jobs are then unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A queue, and the copies of what its app's queues are stored in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueueDetail {
    pub queue: Queue,
    pub store: Option<DatabaseShard>,
}

/// The first jobs of a queue.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WaitingJobs {
    pub jobs: Vec<WaitingJob>,
}

/// A job that waits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitingJob {
    /// When it came, milliseconds since 1970.
    pub at_ms: u64,
    /// How often it came back.
    pub returns: u32,
    /// Of the whole body.
    pub bytes: u64,
    /// The beginning of the body; what is not text is shown as U+FFFD.
    pub body: String,
    /// If it is a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub died: Option<Death>,
}

/// How a job died last.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Death {
    /// In which queue.
    pub queue: String,
    /// `rejected`, `expired`, `maxlen` or `delivery_limit`.
    pub reason: String,
    pub at_ms: u64,
    /// How often it died there for that reason.
    pub count: u64,
}

/// Jobs that are gone from a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobsRemoved {
    pub removed: u64,
}

/// Deletes a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct QueueDeletion {
    /// Only if no job waits in it.
    #[serde(default)]
    pub if_empty: bool,
}

/// Sends dead letters back to where they died.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplayRequest {
    pub most: u64,
    /// Replays every job that is ready. `most` is then only an estimate for older nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
}

/// Dead letters that went back, and jobs that stay since they are none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct JobsReplayed {
    pub replayed: u64,
    pub kept: u64,
}

/// How programs on the node that answered reach the queues of an app; it holds the password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueueUrl {
    pub url: String,
}
