//! Connects the stores' read leases to the node's clock, settings and cluster format.

use std::time::Duration;

use rung_consensus::LeaseConfig;
use rung_host::Host;
use rustix::time::{ClockId, clock_gettime};

/// Must be called before any store is opened.
pub fn allow_read_leases(host: &Host) {
    let config = LeaseConfig::new(host.settings.timing().shared_heartbeat(), time_since_boot);
    host.consensus.allow_leases(LeaseConfig {
        base: config.base.filter(|_| host.settings.read_leases != Some(false)),
        ..config
    });
}

/// Unlike `Instant`, this advances while the machine is suspended.
fn time_since_boot() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the time since boot is not negative")
}
