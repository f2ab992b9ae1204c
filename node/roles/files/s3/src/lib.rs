//! The S3 API of buckets.
//!
//! A request passes through `connection` (HTTP and timeouts), `route` (bucket, signature and
//! operation) and one of the `operations`. Bodies are streamed. An upload is committed only after
//! `payload` has verified every signature and checksum that the client sent.

mod attributes;
mod auth;
mod buckets;
mod checksum;
mod chunked;
mod conditions;
mod connection;
mod cors;
mod counters;
mod error;
mod form;
#[doc(hidden)]
pub mod fuzz;
mod operations;
mod payload;
mod request;
mod response;
mod route;
mod server;
mod site;
#[cfg(test)]
mod tests;
mod unsupported;
mod xml;

pub use buckets::{BucketConfig, Site};
pub use counters::Counters;
pub use operations::acl::is_private;
pub use server::{Limits, Server, ServerConfig, ServerError};
