//! What outlives a request: apps, instances, their connections, limits and counters.

pub(crate) mod balance;
mod budget;
pub(crate) mod client_limit;
pub(crate) mod connection_slot;
pub(crate) mod hash_ring;
pub(crate) mod health;
pub(crate) mod instance;
pub(crate) mod metrics;
pub(crate) mod overload;
pub(crate) mod rate_limit;
mod releases;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod tls;
pub(crate) mod upstream;
