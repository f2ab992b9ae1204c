//! The durable Redis of apps.

use serde::{Deserialize, Serialize};

use super::DatabaseShard;
use crate::soft::RedisStatus;

/// How a client on the responding node reaches an app's Redis. The URL contains the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisUrl {
    pub url: String,
}

/// One app in `ctl redis show`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RedisInfo {
    pub app: String,
    /// `[redis] memory`, in bytes.
    pub limit: u64,
    /// According to the primary, if there is one.
    pub usage: Option<RedisStatus>,
    pub store: Option<DatabaseShard>,
}
