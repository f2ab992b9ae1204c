//! Exports traces, metrics and logs with the OpenTelemetry protocol (OTLP), as protobuf over HTTP.
//!
//! Rung needs only a few of the protocol's messages and never reads them, so this crate encodes
//! them itself. The tests decode its output with the protocol's own Python package.

mod client;
mod config;
mod exporter;
mod layer;
mod logs;
mod metrics;
mod protobuf;
mod sampler;
mod span;
#[cfg(test)]
mod tests;

pub use client::{ExportError, rejected_items};
pub use config::{Config, ConfigError, Endpoint};
pub use exporter::{Exporter, Report};
pub use layer::{SpanName, layer};
pub use logs::{LogBatch, LogExporter};
pub use protobuf::Value;
pub use sampler::Sampler;
pub use span::{Span, SpanKind};
