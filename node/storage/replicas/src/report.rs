//! What `ctl`, the metrics and the scheduler learn about replicas.

pub mod findings;
pub mod metrics;
pub mod status;
pub mod usage;
