//! What apps have in their cache.

use serde::{Deserialize, Serialize};

use crate::soft::CacheStatus;

/// The caches of all apps, and the nodes that have their keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CacheOverview {
    pub nodes: Vec<CacheNode>,
}

/// A node that has keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheNode {
    pub node: String,
    pub dc: String,
    /// How many of the 16,384 slots it has for the nodes of its data center.
    pub slots: u32,
    /// What each app has there.
    pub apps: Vec<CacheStatus>,
}

/// Where a key is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheKey {
    pub slot: u16,
    /// The node that has it for programs on the node that answered.
    pub node: Option<String>,
}

/// The text of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheValue {
    /// Nothing if there is no such key.
    pub value: Option<String>,
}

/// Gives a key a text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheEntry {
    pub value: String,
    /// For how long, in milliseconds; for good if it is left out.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
}

/// How programs on the node that answered reach an app's cache; it holds the password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheUrl {
    pub url: String,
}

/// The keys of an app that stand out, on all nodes that share them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CacheTop {
    /// For how long commands were counted.
    pub seconds: u64,
    /// Those about any key.
    pub commands: u64,
    /// The keys that most of them were about.
    pub used: Vec<CacheTopKey>,
    /// The keys that take most memory.
    pub largest: Vec<CacheTopKey>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CacheTopKey {
    pub key: String,
    pub database: u8,
    pub commands: u64,
    /// With its value.
    pub bytes: u64,
}
