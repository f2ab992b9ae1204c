//! An HTTP cache that stands before the apps (RFC 9111).
//!
//! A [`Cache`] is asked about each request: it answers, lets the request pass, has it
//! recorded on its way back, or tells what to fetch. Whoever moves the bytes does as it says,
//! so the cache itself has no socket. `DESIGN.md` says why it is made as it is.
//!
//! It is *not* a proxy, it transforms nothing, and it never gives one person what was made
//! for another.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod cache;
mod conditional;
mod directives;
mod fields;
mod fill;
mod freshness;
mod object;
mod purge;
mod statistics;
mod storable;
mod store;
mod turns;
mod vary;

pub use cache::{Cache, CacheConfig, Look, Request};
pub use fields::Field;
pub use fill::{Fill, Response};
pub use object::{Answer, Head};
pub use statistics::{Asset, Counts};
pub use turns::Turn;
