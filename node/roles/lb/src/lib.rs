//! The load balancer: an HTTP proxy that one would put before one's own site.
//!
//! A [`Balancer`] listens on its own threads, reads requests strictly, finds the
//! app by host and path in a [`RoutingTable`], chooses one of its instances, and
//! forwards by TCP to an instance on this machine or by a mesh stream to the
//! node that owns it. See `DESIGN.md` for why it is made as it is.
//!
//! It is *not* a cache, though it asks one that it is given ([`Cache`]), it rewrites no content, and it does not decide which
//! instances there are or whether they are healthy: the table says so. What it sees
//! of them while forwarding only moves requests from one to another.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod accept;
mod admit;
mod balancer;
mod client;
mod config;
mod forward;
mod protocol;
mod request;
mod route;
mod state;

pub use balancer::Balancer;
pub use config::access_log::SharedLog;
pub use config::cache::{
    Asked, BodyStream, Cache, CachedBody, CachedResponse, Looked, Recorded, Recorder, Rewrite, Turn,
};
pub use config::networks::Networks;
pub use config::table::{
    AppRoute, HashKey, Place, Policy, RateLimit, Rollout, RoutingTable, Target, TargetState,
};
pub use config::tracer::{RequestSpan, TraceParent, Tracer};
pub use config::{AccessLog, HealthConfig, LbConfig, LbError, Limits, ResponseObserver, Timeouts};
pub use protocol::custom_pages::{CustomPage, PageKind};
pub use protocol::proxy_stream::{
    CANCELLED, LONG_LIVED, PROXY_STREAM, REFUSED, UNREACHABLE, parse_stream_header, stream_header,
};
pub use protocol::{body, fields, head, proxy_protocol, request_head, response_head};
pub use request::trusted_proxy::client_address;
pub use state::metrics::{
    AppMetrics, InstanceMetrics, LATENCY_BOUNDS_US, LbMetrics, ReleaseMetrics, RequestMetrics,
};
pub use state::tls::{Certificate, covers};
