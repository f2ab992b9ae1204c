//! Read-only reports: status, findings, logs and metrics.

pub mod doctor;
pub mod limits;
pub mod log_follower;
pub mod log_search;
pub mod logs;
pub mod metrics;
pub mod status;
pub mod top;
