//! What outside secondary name servers transfer, and with which keys.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::Secondary;
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use super::{State, Update};

/// The maximum number of TSIG keys.
pub const MAX_SECONDARIES: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SecondaryRecord {
    pub secondary: Secondary,
    /// The index of the entry that stored its secret.
    pub version: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneTransfers {
    /// The SOA serial of all zones, from the time that the first secondary is added. It follows
    /// the clock, so that it also increases across a restore or a new generation.
    pub serial: Option<u32>,
    /// By key name.
    pub secondaries: BTreeMap<String, SecondaryRecord>,
    /// The load balancers and edges that transfers omit because they are down. The leader commits
    /// this set, so that one serial means the same records on every name server.
    pub omitted: BTreeSet<NodeId>,
}

impl ZoneTransfers {
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl State {
    /// The SOA serial of all zones.
    pub fn zone_serial(&self) -> u32 {
        let from_index = || u32::try_from(self.index % u64::from(u32::MAX)).unwrap_or(1).max(1);
        self.transfers.serial.unwrap_or_else(from_index)
    }

    /// The serial after a change at `at_ms`, in the arithmetic of RFC 1982.
    pub(crate) fn next_zone_serial(&self, at_ms: u64) -> u32 {
        let (current, now) = (self.zone_serial(), (at_ms / 1000) as u32);
        let is_later = now.wrapping_sub(current).cast_signed() > 0;
        let next = if is_later { now } else { current.wrapping_add(1) };
        next.max(1)
    }
}

impl Update {
    /// Whether the records of a zone may depend on it. A kind that is not listed counts, because
    /// a needless transfer is harmless and a missed one is not.
    pub(crate) fn may_change_zones(&self) -> bool {
        !matches!(
            self,
            Update::Instance(..)
                | Update::Run(..)
                | Update::Database(..)
                | Update::Dropped(..)
                | Update::CacheLimits(_)
                | Update::Backup(_)
                | Update::Alerting(_)
                | Update::Alert(..)
                | Update::LogDrain(..)
                | Update::Operation(..)
                | Update::Decision(_)
                | Update::Event(_)
                | Update::Audit(_)
                | Update::Purge(_)
                | Update::NextId(_)
        )
    }
}

#[cfg(test)]
mod tests;
