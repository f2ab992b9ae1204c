//! Authoritative DNS for the domains of the apps: addresses of the load balancers
//! that are alive, the nearest data center first or in given shares; and the records that
//! the owners of the domains add.
//!
//! It is *not* a resolver (it asks no other servers, but for [`look_up`]), not a
//! secondary of other primaries (it only sends zones), and holds no state: the node gives
//! it whole [`Zones`] and it answers from them until it gets others.
//!
//! The hot path is a thread per core with its own socket, batches of 64 packets
//! a system call, a hand parser ([`parse_question`]) and answers prepared when
//! the zones change. Everything unusual is decoded and encoded by hickory-proto,
//! which is also the oracle in the tests of the hot path. [`respond`] is the whole
//! of it as a pure function.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod check;
mod choice;
mod cookie;
mod ds_lookup;
mod edns;
mod fast;
#[cfg(test)]
mod geo_tests;
mod host_name;
mod inherit;
mod locations;
mod lookup;
mod metrics;
#[cfg(target_os = "linux")]
mod mmsg;
mod name;
mod own;
mod prepared;
mod question;
mod rate_limit;
mod records;
mod respond;
#[cfg(target_os = "linux")]
mod server;
mod slow;
mod snapshot;
#[cfg(target_os = "linux")]
mod tcp;
mod transfer;
#[cfg(target_os = "linux")]
mod udp;
mod zones;

pub use check::ZoneCheck;
pub use cookie::{Cookie, CookieSecret};
pub use ds_lookup::{ResolverError, configured_resolvers, has_ds_record, published_addresses};
pub use edns::{Edns, Options, Subnet};
pub use host_name::absolute;
pub use inherit::inherit_records;
pub use locations::Locations;
pub use lookup::look_up;
pub use metrics::{AnswersByCode, DnsMetrics};
pub use name::NameError;
pub use question::{NotOrdinary, Question, parse_question};
pub use rate_limit::RateLimit;
pub use records::{
    Existing, Omission, RecordError, USUAL_TTL, ZoneFile, ZoneFileError, diff, read_record,
    read_zone_file, readable, write_zone_file,
};
pub use respond::{Asker, Transport, respond};
#[cfg(target_os = "linux")]
pub use server::{DnsConfig, DnsError, DnsServer, Limits};
pub use snapshot::Snapshot;
pub use transfer::{Notification, NotifyError, TransferKey, Transfers};
pub use zones::{FarTargets, LbTarget, NameServer, Zone, Zones, ZonesError};
