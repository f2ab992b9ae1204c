//! What nodes report about durable Redis.

use serde::{Deserialize, Serialize};

/// One replica of an app's Redis, as its node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RedisStatus {
    pub app: String,
    /// Whether this replica executes commands.
    pub primary: bool,
    /// Whether it is still reading its log into memory.
    pub loading: bool,
    pub keys: u64,
    /// The memory that the keys use.
    pub bytes: u64,
    /// The size of the log.
    pub log_bytes: u64,
    pub clients: u64,
    /// Commands since this replica became the primary.
    pub commands: u64,
    pub problem: Option<String>,
}
