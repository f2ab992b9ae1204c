//! Jobs that an app keeps in Redis or SQL: where they are, and how many were measured.

use rung_proto::Role;
use serde::{Deserialize, Serialize};

use crate::soft::QueueStatus;

/// Maximum number of queues, or of keys of one kind, in a backlog.
pub const MAX_NAMES: usize = 64;
pub const MAX_NAME_BYTES: usize = 255;

/// A worker's `backlog` setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backlog {
    Redis { database: u8, layout: Layout },
    Sql { query: String },
}

impl Backlog {
    /// The role that stores the jobs.
    pub fn role(&self) -> Role {
        match self {
            Self::Redis { .. } => Role::Redis,
            Self::Sql { .. } => Role::Db,
        }
    }

    pub fn library(&self) -> Option<Library> {
        match self {
            Self::Redis { layout: Layout::Library { library, .. }, .. } => Some(*library),
            Self::Redis { .. } | Self::Sql { .. } => None,
        }
    }
}

/// The Redis keys that hold jobs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Layout {
    /// Without `queues`, the library's default applies.
    Library {
        library: Library,
        prefix: Option<String>,
        queues: Vec<String>,
    },
    Keys(Keys),
}

/// `None` means that such jobs cannot be counted, and an empty list that the app has none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Keys {
    pub waiting: Vec<String>,
    /// The consumer group, if `waiting` names streams.
    pub group: Option<String>,
    pub running: Option<Vec<String>>,
    pub scheduled: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Library {
    BullMq,
    Celery,
    Rq,
    Sidekiq,
}

impl Library {
    pub const ALL: [Self; 4] = [Self::BullMq, Self::Celery, Self::Rq, Self::Sidekiq];

    /// Its name in `rung.toml`.
    pub fn name(self) -> &'static str {
        match self {
            Self::BullMq => "bullmq",
            Self::Celery => "celery",
            Self::Rq => "rq",
            Self::Sidekiq => "sidekiq",
        }
    }
}

/// One measurement of a backlog.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// They have no throughput counters, and `scheduled` counts the jobs that are nearly due.
    pub queues: Vec<QueueStatus>,
    /// Queues that the library has not created. After an error, it is not empty only if that is the cause.
    pub missing: Vec<String>,
    pub counts_running: bool,
    pub counts_delayed: bool,
    /// Whether the source itself reports `oldest_ms`.
    pub has_ages: bool,
    /// A counter of the jobs that were added to the queues, if the store has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arrived: Option<u64>,
}

/// A worker's backlog, as the node with its store's primary reports it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BacklogStatus {
    pub app: String,
    pub worker: String,
    pub role: Role,
    /// The release whose setting was measured.
    pub release: u32,
    /// When the node began to measure, in milliseconds since 1970.
    pub since_ms: u64,
    /// It has no queues after an error.
    pub sample: Sample,
    pub error: Option<String>,
}

impl BacklogStatus {
    /// The error, unless the app only has not created its queues yet, as before its first job.
    pub fn failure(&self) -> Option<&str> {
        self.error.as_deref().filter(|_| self.sample.missing.is_empty())
    }
}
