//! What a balancer routes by: a whole that replaces a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rung_proto::{InstanceId, NodeId};

use crate::config::networks::Networks;
use crate::protocol::custom_pages::CustomPage;

/// Also limits the wait for a response, which follows the sync of a whole upload.
const BUCKET_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// A deploy or a change of variables that is being watched.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rollout {
    /// Differs from that of the app's previous rollout.
    pub id: u32,
    /// The instances that are compared with those on standby.
    pub incoming: BTreeSet<InstanceId>,
}

/// Every app, where it is reached, and its instances.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RoutingTable {
    /// Of the caller's choice; shown in metrics.
    pub version: u64,
    pub apps: Vec<AppRoute>,
    /// Hosts that get 410, unless an app has exactly that name.
    pub gone_hosts: Vec<String>,
}

impl RoutingTable {
    pub fn new(version: u64, apps: Vec<AppRoute>) -> Self {
        Self { version, apps, gone_hosts: Vec::new() }
    }
}

/// One app.
#[derive(Clone, PartialEq, Debug)]
pub struct AppRoute {
    pub name: String,
    /// Host names in ASCII lower case, without port or final dot; `*.` stands for one label,
    /// where no app has the exact name. While the table holds one app only, that app takes
    /// every host.
    pub domains: Vec<String>,
    /// Prefixes of the path that are the app's, by whole segments: `/api` takes
    /// `/api` and `/api/x` and not `/apix`. The longest one wins; empty means
    /// `/`.
    pub paths: Vec<String>,
    pub policy: Policy,
    /// Requests in flight; more are answered 503 at once.
    pub max_in_flight: Option<usize>,
    /// Whether instances get a concurrency limit, and excess requests wait in a queue.
    pub has_queue: bool,
    /// Whether its only instance is being replaced, so that requests wait longer for one.
    pub awaits_successor: bool,
    /// Clients that get 403.
    pub blocked: Networks,
    /// For each client address; more are answered 429.
    pub rate: Option<RateLimit>,
    /// Connections of one client IP; further ones get 429.
    pub connections_per_ip: Option<u32>,
    /// Peers whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    pub trusted_proxies: Networks,
    /// Every request gets 503, except for ACME challenges and redirects to HTTPS.
    pub maintenance: bool,
    pub error_pages: Vec<CustomPage>,
    /// The instances that speak cleartext HTTP/2. During a deploy, the others may not.
    pub h2c_instances: BTreeSet<InstanceId>,
    /// The current release.
    pub release: u32,
    /// The release of each instance. The default is the current one.
    pub instance_releases: BTreeMap<InstanceId, u32>,
    pub rollout: Rollout,
    /// Binds a client to an instance by a cookie.
    pub sticky: bool,
    /// How long a request, a response or a tunnel may be silent; the balancer's own
    /// times if absent.
    pub idle_timeout: Option<Duration>,
    /// Bytes of a request that are read before an instance is chosen, and of a response
    /// that are read ahead of the client; the balancer's own limit if absent.
    pub buffer: Option<u64>,
    /// The cache is asked about its requests.
    pub cached: bool,
    /// The app has `[cdn]`, so the cache relies on its `Cache-Control` even behind a login.
    pub has_cdn: bool,
    /// Responses of its instances are compressed for clients that accept it.
    pub compress: bool,
    /// The app has no web processes, so only GET and HEAD can succeed.
    pub is_static_only: bool,
    /// Plain HTTP is sent on to HTTPS once there is a certificate that an authority gave.
    pub https_only: bool,
    /// Set if this route leads to the S3 server, for the bucket of the named app. Such a route
    /// takes only its own hosts, and does not count as an app.
    pub bucket_of: Option<String>,
    /// A path without a final slash. GET and HEAD requests below it go to the app's bucket first,
    /// and to an instance only if the file is not there.
    pub shared_static: Option<String>,
    pub instances: Vec<Target>,
}

impl AppRoute {
    /// An app for every path of `domains`, with the default policy.
    pub fn new(name: impl Into<String>, domains: Vec<String>, instances: Vec<Target>) -> AppRoute {
        AppRoute {
            name: name.into(),
            domains,
            paths: Vec::new(),
            policy: Policy::default(),
            max_in_flight: None,
            has_queue: false,
            awaits_successor: false,
            blocked: Networks::default(),
            rate: None,
            connections_per_ip: None,
            trusted_proxies: Networks::default(),
            maintenance: false,
            error_pages: Vec::new(),
            h2c_instances: BTreeSet::new(),
            release: 0,
            instance_releases: BTreeMap::new(),
            rollout: Rollout::default(),
            sticky: false,
            idle_timeout: None,
            buffer: None,
            cached: false,
            has_cdn: false,
            compress: false,
            is_static_only: false,
            https_only: false,
            bucket_of: None,
            shared_static: None,
            instances,
        }
    }

    /// The route to an app's bucket. Bodies of any size are streamed.
    pub fn bucket(app: &str, domains: Vec<String>, server: Option<Target>) -> AppRoute {
        AppRoute {
            idle_timeout: Some(BUCKET_IDLE_TIMEOUT),
            buffer: Some(0),
            bucket_of: Some(app.to_owned()),
            ..AppRoute::new(format!("files/{app}"), domains, Vec::from_iter(server))
        }
    }
}

/// How an instance is chosen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// Of two at random the one with the lower latency times load.
    #[default]
    PowerOfTwo,
    RoundRobin,
    LeastConnections,
    /// The same key goes to the same instance as long as it is there.
    ConsistentHash(HashKey),
}

/// What a consistent hash is taken of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HashKey {
    ClientAddress,
    /// A header field by its name in lower case; the client's address where it
    /// is missing.
    Header(String),
}

/// One instance of an app.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    pub id: InstanceId,
    pub node: NodeId,
    pub dc: String,
    pub place: Place,
    pub state: TargetState,
    /// When it became ready, milliseconds since 1970: the slow start counts from
    /// there.
    pub since_ms: u64,
}

impl Target {
    /// Stands for the S3 server. No instance of an app has this id.
    pub const S3_SERVER: InstanceId = InstanceId(0);

    /// The S3 server of the balancer's own node.
    pub fn s3_server(node: NodeId, dc: &str, address: SocketAddr) -> Target {
        let (place, state) = (Place::Local { address }, TargetState::Ready);
        Target { id: Target::S3_SERVER, node, dc: dc.to_owned(), place, state, since_ms: 0 }
    }
}

/// How an instance is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// By TCP on this machine.
    Local { address: SocketAddr },
    /// By a mesh stream to its node.
    Remote,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetState {
    Ready,
    /// Replaced by a new release that is being watched. It gets requests only for comparison.
    Standby,
    /// Distant from the app's home. It gets requests only while no ready instance can take them.
    Warm,
    /// Finishes what it has; gets no new request.
    Draining,
}

/// A token bucket.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RateLimit {
    pub per_second: f64,
    /// How many may come at once after a pause.
    pub burst: u32,
}
