//! Real clients against the servers of nodes with real brokers.

mod blocking;
mod client;
mod cluster;
mod extensions;
mod failover;
mod oracle;
mod programs;
mod protocol;
mod requests;
