//! Time series of a cluster's metrics: samples, their files, and queries.
//!
//! A [`Sampler`] turns a node's Prometheus page into a [`Frame`] every 10 seconds. A [`Store`]
//! holds the frames of all nodes on disk, downsamples them, finds those that a peer has and it
//! lacks, and answers queries. Frames hold counts and histograms, never rates or percentiles, so
//! that they merge exactly over time and across nodes.
//!
//! This crate reads no clock and opens no socket. `docs/design/history.md` explains the design.

mod catalog;
pub mod exposition;
mod frame;
mod key;
mod marker;
mod query;
mod sampler;
mod store;
#[cfg(test)]
mod tests;
mod tier;

pub use catalog::metric_names;
pub use frame::{DEFAULT_FRAME_BYTES, Frame, FrameError, Header, MAX_FRAME_BYTES};
pub use query::{Cluster, QueryError, SETTLE_MS, is_error_rate_high};
pub use sampler::{Sampler, until_next_sample};
pub use store::{SegmentId, SegmentSummary, Store, Want};
pub use tier::{SAMPLE_MS, Tier};
