//! `[redis]`: a durable, replicated Redis key space.

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{DEFAULT_REPLICAS, MAX_REPLICAS, ManifestError, Reader, parse_size};

const MIN_MEMORY: u64 = 1 << 20;

/// The section `[redis]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Redis {
    /// The memory that its keys may use on each replica.
    pub memory_bytes: u64,
    /// Replicas besides the primary.
    pub replicas: u32,
}

impl Default for Redis {
    fn default() -> Self {
        Self { memory_bytes: 256 << 20, replicas: DEFAULT_REPLICAS }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawRedis {
    memory: Option<Spanned<String>>,
    replicas: Option<Spanned<u32>>,
}

pub(super) fn redis(reader: Reader<'_>, raw: &RawRedis) -> Result<Redis, ManifestError> {
    let memory = reader.optional(&raw.memory, |text| match parse_size(text)? {
        bytes @ MIN_MEMORY.. => Ok(bytes),
        _ => Err("[redis] needs at least 1MB of memory".to_owned()),
    })?;
    let replicas = reader.optional(&raw.replicas, |count| match *count {
        count @ ..=MAX_REPLICAS => Ok(count),
        _ => Err(format!("[redis] can have at most {MAX_REPLICAS} replicas")),
    })?;
    let default = Redis::default();
    Ok(Redis {
        memory_bytes: memory.unwrap_or(default.memory_bytes),
        replicas: replicas.unwrap_or(default.replicas),
    })
}

#[cfg(test)]
mod tests {
    use rung_proto::Role;

    use super::*;
    use crate::{Manifest, parse_manifest};

    fn parse(keys: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!("name='a'\ndomain='a.test'\n[web]\ncommand='x'\n[redis]\n{keys}"))
    }

    #[test]
    fn an_empty_section_has_defaults() {
        let manifest = parse("").unwrap();
        assert_eq!(manifest.redis, Some(Redis { memory_bytes: 256 << 20, replicas: 2 }));
        assert!(manifest.uses(Role::Redis));
        assert!(!manifest.uses(Role::Cache));
    }

    #[test]
    fn invalid_values_are_reported_with_their_line() {
        assert_eq!(parse("replicas=0").unwrap().redis.unwrap().replicas, 0);
        for keys in ["memory='1KB'", "memory='much'", "replicas=5", "policy='lru'"] {
            assert_eq!(parse(keys).unwrap_err().line, Some(6), "{keys}");
        }
    }
}
