//! `[cache]`: what an app keeps in memory for a while.

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{ManifestError, line_of, parse_size};

const DEFAULT_MEMORY: u64 = 64 << 20;
/// Less would be taken by the first few keys.
const LEAST_MEMORY: u64 = 1 << 20;

/// The cache of an app.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cache {
    /// Bytes that its keys may take on each node with the role.
    pub memory_bytes: u64,
    /// Which keys go when that is full.
    #[serde(default)]
    pub policy: Eviction,
    /// Which nodes share its keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scope: CacheScope,
    /// Whether `rung.toml` chose the scope. Otherwise the deploy sets it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_scope: bool,
    /// How much of the memory should stay free, in percent; `ctl doctor` says when it does not.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headroom: u8,
}

/// Which nodes share the keys of an app.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CacheScope {
    /// Those of each data center have their own.
    #[default]
    DataCenter,
    /// All have them together.
    Cluster,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Which keys go first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Eviction {
    /// Those that nobody asks for soon after they came, then the least used ones.
    #[default]
    Default,
    Lru,
    Lfu,
    Fifo,
    /// Nothing is evicted; writes fail when the cache is full.
    NoEviction,
    /// The least recently used keys that have a TTL.
    #[serde(rename = "volatile-lru")]
    VolatileLru,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawCache {
    memory: Option<Spanned<String>>,
    policy: Option<Spanned<String>>,
    scope: Option<Spanned<String>>,
    headroom: Option<Spanned<String>>,
}

pub(super) fn cache(text: &str, raw: RawCache) -> Result<Cache, ManifestError> {
    let at = |start: usize, message| ManifestError { line: Some(line_of(text, start)), message };
    let memory_bytes = match &raw.memory {
        None => DEFAULT_MEMORY,
        Some(memory) => {
            let bytes = parse_size(memory.get_ref()).and_then(|bytes| match bytes {
                LEAST_MEMORY.. => Ok(bytes),
                _ => Err("a cache needs at least 1MB of memory".to_owned()),
            });
            bytes.map_err(|message| at(memory.span().start, message))?
        }
    };
    let policy = match &raw.policy {
        None => Eviction::default(),
        Some(policy) => match policy.get_ref().as_str() {
            "lru" => Eviction::Lru,
            "lfu" => Eviction::Lfu,
            "fifo" => Eviction::Fifo,
            "noeviction" => Eviction::NoEviction,
            "volatile-lru" => Eviction::VolatileLru,
            _ => {
                let message = "the eviction policy must be \"lru\", \"lfu\", \"fifo\", \
                     \"volatile-lru\" or \"noeviction\"; the default \
                     keeps the most frequently used keys";
                return Err(at(policy.span().start, message.to_owned()));
            }
        },
    };
    let scope = match &raw.scope {
        None => CacheScope::default(),
        Some(scope) => match scope.get_ref().as_str() {
            "dc" => CacheScope::DataCenter,
            "cluster" => CacheScope::Cluster,
            _ => {
                let message =
                    "the scope must be \"dc\" (separate keys in each data center) or \"cluster\"";
                return Err(at(scope.span().start, message.to_owned()));
            }
        },
    };
    let headroom = match &raw.headroom {
        None => 0,
        Some(headroom) => parse_headroom(headroom.get_ref()).ok_or_else(|| {
            at(
                headroom.span().start,
                "headroom must be a percentage such as \"20%\", up to 90%".to_owned(),
            )
        })?,
    };
    Ok(Cache { memory_bytes, policy, scope, has_scope: raw.scope.is_some(), headroom })
}

fn parse_headroom(text: &str) -> Option<u8> {
    let percent = text.strip_suffix('%')?.trim_end();
    let is_plain = percent.bytes().all(|byte| byte.is_ascii_digit());
    percent.parse().ok().filter(|percent| is_plain && *percent <= 90)
}
