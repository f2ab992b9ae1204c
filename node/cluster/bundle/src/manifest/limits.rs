//! `memory`, `cpu` and `processes`: the resources of one instance or run.

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{ManifestError, Reader, parse_size};

/// Not even a shell starts with much less.
const MIN_MEMORY_BYTES: u64 = 8 << 20;
/// The kernel's smallest quota is 1 ms in 100 ms.
const MIN_CPUS: f64 = 0.01;
const MAX_CPUS: f64 = 1024.0;
const MAX_PROCESSES: u32 = 1_000_000;

/// Limits on an instance or a run, with all processes that it starts. `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ResourceLimits {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Thousandths of a CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub millicpus: Option<u32>,
    /// Processes and threads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processes: Option<u32>,
}

impl ResourceLimits {
    pub const NONE: Self = Self { memory_bytes: None, millicpus: None, processes: None };

    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }
}

pub(super) fn limits(
    reader: Reader<'_>,
    memory: &Option<Spanned<String>>,
    cpu: &Option<Spanned<f64>>,
    processes: &Option<Spanned<u32>>,
) -> Result<ResourceLimits, ManifestError> {
    let memory_bytes = reader.optional(memory, |text| match parse_size(text)? {
        bytes if bytes < MIN_MEMORY_BYTES => Err("memory must be at least \"8MB\"".to_owned()),
        bytes => Ok(bytes),
    })?;
    let millicpus = reader.optional(cpu, |cpus| match (MIN_CPUS..=MAX_CPUS).contains(cpus) {
        true => Ok((cpus * 1000.0).round() as u32),
        false => Err(format!("cpu must be a number of CPUs from {MIN_CPUS} to {MAX_CPUS}")),
    })?;
    let processes = reader.optional(processes, |count| match count {
        1..=MAX_PROCESSES => Ok(*count),
        _ => Err(format!("processes must be a number from 1 to {MAX_PROCESSES}")),
    })?;
    Ok(ResourceLimits { memory_bytes, millicpus, processes })
}
