//! An HTTP cache that stands before the apps (RFC 9111).
//!
//! A [`Cache`] is asked about each request: it answers, lets the request pass, or records
//! the response. The caller moves the bytes, so the cache has no socket.
//! `DESIGN.md` says why it is made as it is.
//!
//! It is *not* a proxy, it transforms nothing, and it never gives one person what was made
//! for another.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod body;
mod cache;
mod conditional;
mod date;
mod directives;
mod disk;
mod encoding;
mod fields;
mod fill;
mod freshness;
mod head;
mod incoming;
mod live;
mod lookup;
mod object;
mod probes;
mod purge;
mod statistics;
mod storable;
mod store;
mod structured;
mod turns;
mod vary;

pub use body::{Body, Reader};
pub use cache::{Cache, CacheConfig, Look, Request};
pub use disk::{DiskConfig, PurgePosition, parse_any};
pub use fields::Field;
pub use fill::{Fill, Response, Rewrite, Verdict};
pub use head::Head;
pub use object::Answer;
pub use statistics::{Asset, Counts};
pub use storable::{Policy, is_credential};
pub use turns::Turn;
