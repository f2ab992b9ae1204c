//! The options that set a node's ceilings.

use std::ops::RangeInclusive;

use rung_bundle::size_in_bytes;
use rung_host::machine::limits::LimitSettings;
use rung_proto::{Code, Failure};
use serde::Deserialize;
use toml::Value;

const THREADS: RangeInclusive<u64> = 1..=256;
const CONNECTIONS: RangeInclusive<u64> = 16..=10_000_000;
const BUFFER_BYTES: RangeInclusive<u64> = (16 << 20)..=(1 << 40);
const APP_BYTES: RangeInclusive<u64> = (128 << 20)..=(1 << 46);

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Limits")]
pub struct LimitOptions {
    /// Threads of each data plane and of the mesh. `auto` follows the CPUs [default: auto]
    #[arg(long, value_name = "N", env = "RUNG_DATA_THREADS")]
    data_threads: Option<String>,
    /// Client connections of the load balancer, and of the CDN edge. `auto` follows the memory and
    /// the open file limit [default: auto]
    #[arg(long, value_name = "N", env = "RUNG_MAX_CONNECTIONS")]
    max_connections: Option<String>,
    /// Streams between this node and others, per traffic class. `auto` follows the memory
    /// [default: auto]
    #[arg(long, value_name = "N", env = "RUNG_MAX_STREAMS")]
    max_streams: Option<String>,
    /// Memory for buffering slow HTTP clients and streams between nodes, such as `2GB`. `auto`
    /// follows the memory [default: auto]
    #[arg(long, value_name = "SIZE", env = "RUNG_BUFFER_MEMORY")]
    buffer_memory: Option<String>,
    /// Memory of all apps, builds and PostgreSQL servers together, such as `6GB`. `auto` leaves a
    /// reserve for the node and the system [default: auto]
    #[arg(long, value_name = "SIZE", env = "RUNG_APP_MEMORY")]
    app_memory: Option<String>,
}

/// `[limits]` in the settings file. Each value is a number or a string.
#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
pub struct LimitsFile {
    data_threads: Option<Value>,
    max_connections: Option<Value>,
    max_streams: Option<Value>,
    buffer_memory: Option<Value>,
    app_memory: Option<Value>,
}

impl LimitOptions {
    /// Takes each limit from the command line or the environment, then from `file`, then from
    /// the saved settings.
    pub fn settings(
        &self,
        file: LimitsFile,
        saved: Option<LimitSettings>,
    ) -> Result<LimitSettings, Failure> {
        let mut limits = saved.unwrap_or_default();
        if let Some(text) = given(self.data_threads.as_ref(), file.data_threads) {
            limits.data_threads = count("--data-threads", &text, THREADS)?;
        }
        if let Some(text) = given(self.max_connections.as_ref(), file.max_connections) {
            limits.max_connections = count("--max-connections", &text, CONNECTIONS)?;
        }
        if let Some(text) = given(self.max_streams.as_ref(), file.max_streams) {
            limits.max_streams = count("--max-streams", &text, CONNECTIONS)?;
        }
        if let Some(text) = given(self.buffer_memory.as_ref(), file.buffer_memory) {
            let size = size_in_bytes(&text).filter(|size| BUFFER_BYTES.contains(size));
            limits.buffer_bytes = or_auto("--buffer-memory", &text, size, "16MB to 1TB")?;
        }
        if let Some(text) = given(self.app_memory.as_ref(), file.app_memory) {
            let size = size_in_bytes(&text).filter(|size| APP_BYTES.contains(size));
            limits.app_memory_bytes = or_auto("--app-memory", &text, size, "128MB to 64TB")?;
        }
        Ok(limits)
    }
}

fn given(option: Option<&String>, file: Option<Value>) -> Option<String> {
    let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    option.cloned().or(file.map(text))
}

fn count(option: &str, text: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Failure> {
    let number = text.parse::<u64>().ok().filter(|number| range.contains(number));
    or_auto(option, text, number, &format!("{} to {}", range.start(), range.end()))
}

fn or_auto(
    option: &str,
    text: &str,
    parsed: Option<u64>,
    expected: &str,
) -> Result<Option<u64>, Failure> {
    if parsed.is_some() || text == "auto" {
        return Ok(parsed);
    }
    Err(Failure::new(Code::Config, format!("{text:?} is not a valid value of {option}"))
        .next(format!("use {expected}, or auto")))
}
