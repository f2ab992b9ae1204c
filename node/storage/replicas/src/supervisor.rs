//! The life cycle that the replicas of all engines share.

mod observed;
pub mod work;

use std::time::Duration;

pub use observed::Observed;

/// The time between passes while replicas are active or unhealthy.
pub const INTERVAL: Duration = Duration::from_millis(250);
