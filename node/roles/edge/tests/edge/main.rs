//! The real load balancer with the real cache, between raw clients and a scripted app.

#![allow(clippy::disallowed_methods, reason = "tests spawn their clients and servers")]

mod at_most_once;
mod credentials;
mod harness;
mod streaming;
