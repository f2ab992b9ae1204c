//! Buckets.

use serde::{Deserialize, Serialize};

use super::DatabaseShard;
use crate::soft::BucketStatus;

/// How an S3 client on the responding node reaches an app's bucket.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketAccess {
    pub bucket: String,
    /// The node's loopback address.
    pub endpoint: String,
    /// The URL of `[files] domain`.
    pub public_endpoint: Option<String>,
    pub region: String,
    pub access_key_id: String,
    pub secret_access_key: String,
}

/// One row of `ctl files du`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BucketInfo {
    pub app: String,
    pub quota: Option<u64>,
    /// According to the primary, if there is one.
    pub usage: Option<BucketStatus>,
    pub store: Option<DatabaseShard>,
}
