//! The server as its clients see it.

mod churn;
mod dumps;
mod handover;
mod links;
mod memcached;
mod memory;
mod nodes;
mod oracle;
mod remote;
mod scenarios;
mod scripts;
mod sessions;
mod spread;
mod streams;
mod support;
mod templates;
