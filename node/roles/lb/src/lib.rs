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

mod access_log;
mod admission;
mod attempt;
mod balance;
mod balancer;
mod batching;
pub mod body;
mod bucket;
mod budget;
mod buffer;
mod cache;
mod cached;
mod cached_body;
mod client;
mod client_limit;
mod compress;
mod config;
mod custom_pages;
mod date;
mod deadline;
mod delivery;
mod error_page;
mod exchange;
pub mod fields;
mod forwarding;
mod grpc;
mod hash_ring;
pub mod head;
mod health;
mod http1_client;
mod http1_front;
mod http2_client;
mod http2_front;
mod http2_upstream;
mod instance;
mod linger;
mod link;
mod metrics;
mod networks;
mod overload;
mod own_answers;
mod proxy;
pub mod proxy_protocol;
mod random;
mod rate_limit;
mod recording;
mod releases;
mod request_body;
pub mod request_head;
mod request_id;
pub mod response_head;
mod rewrite;
mod rollout;
mod route;
mod shared;
mod slow_clients;
mod spool;
mod sticky;
mod table;
mod tcp_front;
mod tls;
mod tracer;
mod trusted_proxy;
mod tunnel;
mod upstream;
mod worker;

pub use access_log::SharedLog;
pub use balancer::Balancer;
pub use cache::{
    Asked, BodyStream, Cache, CachedBody, CachedResponse, Looked, Recorded, Recorder, Rewrite, Turn,
};
pub use config::{AccessLog, HealthConfig, LbConfig, LbError, Limits, ResponseObserver, Timeouts};
pub use custom_pages::{CustomPage, PageKind};
pub use metrics::{
    AppMetrics, InstanceMetrics, LATENCY_BOUNDS_US, LbMetrics, ReleaseMetrics, RequestMetrics,
};
pub use networks::Networks;
pub use table::{
    AppRoute, HashKey, Place, Policy, RateLimit, Rollout, RoutingTable, Target, TargetState,
};
pub use tls::{Certificate, covers};
pub use tracer::{RequestSpan, TraceParent, Tracer};
pub use trusted_proxy::client_address;
pub use upstream::{
    CANCELLED, LONG_LIVED, PROXY_STREAM, REFUSED, UNREACHABLE, parse_stream_header, stream_header,
};
