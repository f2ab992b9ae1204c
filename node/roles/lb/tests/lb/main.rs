//! The balancer between raw clients and raw instances, over real sockets.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod admission;
mod bodies;
mod buckets;
mod caching;
mod challenges;
mod compression;
mod error_pages;
mod failures;
mod forwarding;
mod grpc;
mod harness;
mod https;
mod limits;
mod overload;
mod proxies;
mod remote;
mod rollouts;
mod slow_clients;
mod strictness;
mod traces;
mod tunnels;
