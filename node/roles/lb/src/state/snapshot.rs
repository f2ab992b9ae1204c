//! From host and path to an app.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::Mutex;
use rung_budget::Tenant;
use rung_proto::InstanceId;
use rung_proto::trials::Trials;

use crate::config::networks::Networks;
use crate::config::table::{AppRoute, Policy};
use crate::protocol::custom_pages::CustomPage;
use crate::protocol::request_head::{Method, split_port};
use crate::state::budget::RetryBudget;
use crate::state::client_limit::ClientCounts;
use crate::state::hash_ring::HashRing;
use crate::state::instance::Instance;
use crate::state::metrics::Counters;
use crate::state::overload::RequestQueue;
use crate::state::rate_limit::RateLimiter;
use crate::state::releases::Releases;

/// The table as the threads use it: immutable, replaced as a whole.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub version: u64,
    /// Without the routes to buckets.
    pub apps: Vec<Arc<App>>,
    /// The routes to buckets, by the name of their app.
    buckets: HashMap<String, Arc<App>>,
    /// A host without routes is gone.
    hosts: HashMap<Box<[u8]>, Vec<PathRoute>>,
    has_gone_hosts: bool,
}

struct PathRoute {
    /// Without a final slash; empty for every path.
    prefix: Box<[u8]>,
    app: Arc<App>,
}

/// One app of one table.
///
/// Aligned so that its fields share no cache line with the reference count of its `Arc`.
#[repr(align(64))]
pub(crate) struct App {
    pub name: String,
    /// Its first host name, for requests that name none.
    pub domain: String,
    pub policy: Policy,
    pub max_in_flight: Option<usize>,
    pub has_queue: bool,
    pub awaits_successor: bool,
    pub blocked: Networks,
    pub rate_limiter: Option<Arc<RateLimiter>>,
    pub connections_per_ip: Option<u32>,
    /// An app and its bucket share one.
    pub tenant: Tenant,
    pub trusted_proxies: Networks,
    pub maintenance: bool,
    pub error_pages: Vec<CustomPage>,
    pub h2c_instances: BTreeSet<InstanceId>,
    pub releases: Releases,
    pub sticky: bool,
    pub idle_timeout: Option<Duration>,
    /// Bytes of a body that are kept for slow clients.
    pub buffer: u64,
    pub cached: bool,
    pub has_cdn: bool,
    pub compress: bool,
    pub is_static_only: bool,
    pub https_only: bool,
    pub bucket_of: Option<String>,
    pub shared_static: Option<String>,
    /// Ready ones; those of this data center come first.
    pub ready: Vec<Arc<Instance>>,
    /// How many of `ready` are of this data center.
    pub near: usize,
    /// See [`TargetState::Standby`](crate::TargetState::Standby).
    pub standby: Vec<Arc<Instance>>,
    /// See [`TargetState::Warm`](crate::TargetState::Warm).
    pub warm: Vec<Arc<Instance>>,
    /// Over `ready`; empty unless the policy hashes.
    pub ring: HashRing,
    /// What outlives a table.
    pub lasting: Arc<LastingApp>,
}

impl App {
    /// Whether a request that may have arrived can be sent again. A repeated write to a bucket
    /// could fail its own precondition, or undo another client's write.
    pub fn may_repeat(&self, method: Method) -> bool {
        match self.bucket_of {
            Some(_) => matches!(method, Method::Get | Method::Head | Method::Options),
            None => method.is_idempotent(),
        }
    }
}

/// The part of an app that is carried from table to table.
#[derive(Default)]
pub(crate) struct LastingApp {
    pub in_flight: AtomicUsize,
    pub next: AtomicUsize,
    pub queue: Arc<RequestQueue>,
    pub trials: Mutex<Trials>,
    pub clients: Arc<ClientCounts>,
    pub budget: RetryBudget,
    pub counters: Box<[Counters]>,
}

impl LastingApp {
    pub fn new(threads: usize) -> LastingApp {
        LastingApp {
            counters: (0..threads).map(|_| Counters::default()).collect(),
            ..LastingApp::default()
        }
    }
}

/// Where a request belongs.
pub(crate) enum Routed<'a> {
    App(&'a Arc<App>),
    /// The table is empty.
    NoApps,
    /// The host belonged to a preview.
    Gone,
    /// No app has that host, or none of the host's has that path.
    Unknown,
    /// The path holds `.` or `..` segments, and who resolves them decides which
    /// app it belongs to.
    Ambiguous,
}

impl Snapshot {
    /// Builds the lookup; `apps` are the compiled forms of `routes`.
    pub fn new(version: u64, routes: &[AppRoute], mut apps: Vec<Arc<App>>) -> Snapshot {
        let mut hosts: HashMap<Box<[u8]>, Vec<PathRoute>> = HashMap::new();
        for (route, app) in routes.iter().zip(&apps).filter(|(it, _)| it.bucket_of.is_none()) {
            let whole = [String::new()];
            let prefixes = if route.paths.is_empty() { &whole[..] } else { &route.paths[..] };
            for domain in &route.domains {
                let key = host_key(domain.as_bytes());
                let of_host = hosts.entry(key.into_boxed_slice()).or_default();
                of_host.extend(prefixes.iter().map(|prefix| PathRoute {
                    prefix: prefix.trim_end_matches('/').as_bytes().into(),
                    app: app.clone(),
                }));
                // The longest first; of equal ones the app named first.
                of_host.sort_by_key(|route| std::cmp::Reverse(route.prefix.len()));
            }
        }
        let mut buckets = HashMap::new();
        for (route, app) in routes.iter().zip(&apps) {
            let Some(owner) = &route.bucket_of else { continue };
            buckets.insert(owner.clone(), app.clone());
            for domain in &route.domains {
                // A bucket shares no host: uploads could run scripts on the app's origin.
                let whole = || vec![PathRoute { prefix: Box::default(), app: app.clone() }];
                hosts.entry(host_key(domain.as_bytes()).into_boxed_slice()).or_insert_with(whole);
            }
        }
        apps.retain(|app| app.bucket_of.is_none());
        Snapshot { version, apps, buckets, hosts, has_gone_hosts: false }
    }

    pub fn with_gone_hosts(mut self, hosts: &[String]) -> Snapshot {
        for host in hosts {
            self.hosts.entry(host.as_bytes().into()).or_default();
        }
        Snapshot { has_gone_hosts: !hosts.is_empty(), ..self }
    }

    /// Any route, for responses that belong to no app.
    pub fn any_app(&self) -> Option<&Arc<App>> {
        self.apps.first().or_else(|| self.buckets.values().next())
    }

    /// The route to an app's bucket.
    pub fn bucket(&self, app: &str) -> Option<&Arc<App>> {
        self.buckets.get(app)
    }

    fn bucket_at(&self, host: &[u8]) -> Option<&Arc<App>> {
        if self.buckets.is_empty() {
            return None;
        }
        let app = &self.of_host(host)?.first()?.app;
        app.bucket_of.is_some().then_some(app)
    }

    /// Finds the app of a request.
    pub fn route(&self, host: &[u8], path: &[u8]) -> Routed<'_> {
        if self.has_gone_hosts && self.of_host(host).is_some_and(Vec::is_empty) {
            return Routed::Gone;
        }
        match &self.apps[..] {
            [] => return self.bucket_at(host).map_or(Routed::NoApps, Routed::App),
            [only] => return Routed::App(self.bucket_at(host).unwrap_or(only)),
            _ => {}
        }
        let Some(routes) = self.of_host(host) else { return Routed::Unknown };
        if routes.len() > 1 && has_dot_segment(path) {
            return Routed::Ambiguous;
        }
        match routes.iter().find(|route| has_prefix(path, &route.prefix)) {
            Some(route) => Routed::App(&route.app),
            None => Routed::Unknown,
        }
    }
}

impl Snapshot {
    /// The routes of a host: those of its name, or of all names beside it.
    fn of_host(&self, host: &[u8]) -> Option<&Vec<PathRoute>> {
        // Most hosts are sent as they are kept.
        if let Some(routes) = self.hosts.get(host) {
            return Some(routes);
        }
        let key = host_key(host);
        self.hosts.get(&key[..]).or_else(|| {
            let dot = key.iter().position(|byte| *byte == b'.').filter(|dot| *dot > 0)?;
            self.hosts.get(&[b"*", &key[dot..]].concat()[..])
        })
    }

    /// Whether some path of `host` is `app`'s.
    pub fn serves_host(&self, host: &[u8], app: &Arc<App>) -> bool {
        if let [only] = &self.apps[..] {
            return Arc::ptr_eq(self.bucket_at(host).unwrap_or(only), app);
        }
        self.of_host(host)
            .is_some_and(|routes| routes.iter().any(|route| Arc::ptr_eq(&route.app, app)))
    }
}

/// The host as it is looked up: lower case, no port, no final dot.
pub(crate) fn host_key(host: &[u8]) -> Vec<u8> {
    let (name, _) = split_port(host);
    name.strip_suffix(b".").unwrap_or(name).to_ascii_lowercase()
}

fn has_prefix(path: &[u8], prefix: &[u8]) -> bool {
    let Some(rest) = path.strip_prefix(prefix) else { return false };
    prefix.is_empty() || matches!(rest.first(), None | Some(b'/' | b'?'))
}

/// Whether the path has a segment `.` or `..`, also percent-encoded, or an
/// encoded slash or a backslash, which some servers take for one.
fn has_dot_segment(path: &[u8]) -> bool {
    let path = path.split(|byte| *byte == b'?').next().unwrap_or_default();
    let lower = path.to_ascii_lowercase();
    if memchr::memmem::find(&lower, b"%2f").is_some()
        || memchr::memmem::find(&lower, b"%5c").is_some()
        || lower.contains(&b'\\')
    {
        return true;
    }
    lower.split(|byte| *byte == b'/').any(|segment| {
        // "..", ".%2e", "%2e.", "%2e%2e", ".", "%2e"
        let dots = segment.len() <= 6 && !segment.is_empty();
        dots && {
            let plain = String::from_utf8_lossy(segment).replace("%2e", ".");
            plain == "." || plain == ".."
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(routes: &[AppRoute]) -> Snapshot {
        let apps = routes
            .iter()
            .map(|route| {
                Arc::new(App {
                    name: route.name.clone(),
                    domain: String::new(),
                    policy: Policy::default(),
                    max_in_flight: None,
                    has_queue: false,
                    awaits_successor: false,
                    blocked: Networks::default(),
                    standby: Vec::new(),
                    warm: Vec::new(),
                    rate_limiter: None,
                    connections_per_ip: None,
                    tenant: Tenant::NODE,
                    trusted_proxies: Default::default(),
                    maintenance: false,
                    error_pages: Vec::new(),
                    h2c_instances: Default::default(),
                    releases: Default::default(),
                    sticky: false,
                    idle_timeout: None,
                    buffer: 0,
                    cached: false,
                    has_cdn: false,
                    compress: false,
                    is_static_only: false,
                    https_only: false,
                    bucket_of: route.bucket_of.clone(),
                    shared_static: None,
                    ready: Vec::new(),
                    near: 0,
                    ring: HashRing::default(),
                    lasting: Arc::default(),
                })
            })
            .collect();
        Snapshot::new(1, routes, apps)
    }

    fn route(name: &str, domain: &str, paths: &[&str]) -> AppRoute {
        let paths = paths.iter().map(|path| path.to_string()).collect();
        AppRoute { paths, ..AppRoute::new(name, vec![domain.to_owned()], vec![]) }
    }

    fn found(table: &Snapshot, host: &str, path: &str) -> String {
        match table.route(host.as_bytes(), path.as_bytes()) {
            Routed::App(app) => app.name.clone(),
            Routed::NoApps => "no apps".into(),
            Routed::Gone => "gone".into(),
            Routed::Unknown => "unknown".into(),
            Routed::Ambiguous => "ambiguous".into(),
        }
    }

    #[test]
    fn a_removed_previews_host_is_gone_until_an_app_names_it() {
        let gone = ["pr.a.test".to_owned()];
        for (domain, expected) in [("a.test", "gone"), ("*.a.test", "gone"), ("pr.a.test", "a")] {
            let one = table(&[route("a", domain, &[])]).with_gone_hosts(&gone);
            assert_eq!(found(&one, "PR.a.test:8080", "/"), expected);
            assert_eq!(found(&one, "other.test", "/"), "a");
        }
    }

    #[test]
    fn one_app_takes_every_host() {
        assert_eq!(found(&table(&[]), "a.test", "/"), "no apps");
        let one = table(&[route("a", "a.test", &[])]);
        assert_eq!(found(&one, "whatever", "/"), "a");
        assert_eq!(found(&one, "", "/"), "a");
    }

    #[test]
    fn a_bucket_takes_only_its_own_hosts_and_every_path_there() {
        let hosts = ["files.a.test", "a.files.a.test", "a.test"].map(str::to_owned);
        let bucket = AppRoute::bucket("a", hosts.into(), None);
        let alone = table(std::slice::from_ref(&bucket));
        assert_eq!(found(&alone, "files.a.test", "/"), "files/a");
        assert_eq!(found(&alone, "other.test", "/"), "no apps");
        let one = table(&[bucket.clone(), route("a", "a.test", &[])]);
        assert_eq!(found(&one, "whatever", "/"), "a");
        let two = table(&[bucket, route("a", "a.test", &[]), route("b", "*.a.test", &[])]);
        for table in [one, two] {
            assert_eq!(found(&table, "a.test", "/"), "a");
            assert_eq!(found(&table, "Files.a.test:8080", "/a/../%2f//"), "files/a");
            assert_eq!(found(&table, "a.files.a.test", "/"), "files/a");
            let (app, bucket) = (&table.apps[0], table.bucket("a").unwrap());
            assert!(table.serves_host(b"files.a.test", bucket));
            assert!(!table.serves_host(b"files.a.test", app));
            assert!(!table.serves_host(b"a.test", bucket));
        }
    }

    #[test]
    fn hosts_are_exact_and_ignore_case_port_and_final_dot() {
        let two = table(&[route("a", "a.test", &[]), route("b", "b.test", &[])]);
        for host in ["a.test", "A.Test", "a.test:8080", "a.test.", "a.test.:80"] {
            assert_eq!(found(&two, host, "/x"), "a", "{host}");
        }
        assert_eq!(found(&two, "b.test", "/"), "b");
        for host in ["c.test", "x.a.test", "a.testx", "", "[::1]:80"] {
            assert_eq!(found(&two, host, "/"), "unknown", "{host}");
        }
    }

    #[test]
    fn a_wildcard_stands_for_one_label_where_nobody_has_the_name() {
        let apps = [route("any", "*.a.test", &[]), route("own", "own.a.test", &[])];
        let table = table(&apps);
        for (host, app) in [
            ("x.a.test", "any"),
            ("X.A.test:80", "any"),
            ("own.a.test", "own"),
            ("a.test", "unknown"),
            ("x.y.a.test", "unknown"),
            (".a.test", "unknown"),
        ] {
            assert_eq!(found(&table, host, "/"), app, "{host}");
        }
    }

    #[test]
    fn the_longest_prefix_of_whole_segments_wins() {
        let apps = table(&[
            route("site", "a.test", &[]),
            route("api", "a.test", &["/api/"]),
            route("admin", "a.test", &["/api/admin", "/admin"]),
        ]);
        for (path, app) in [
            ("/", "site"),
            ("/apix", "site"),
            ("/api", "api"),
            ("/api?x=1", "api"),
            ("/api/", "api"),
            ("/api/adminx", "api"),
            ("/api/admin/x", "admin"),
            ("/admin", "admin"),
        ] {
            assert_eq!(found(&apps, "a.test", path), app, "{path}");
        }
    }

    #[test]
    fn a_path_that_others_may_resolve_elsewhere_belongs_to_nobody() {
        let apps = table(&[route("site", "a.test", &[]), route("api", "a.test", &["/api"])]);
        for path in
            ["/x/../api", "/x/%2e%2E/api", "/./api", "/x%2fapi", "/x\\..\\api", "/..", "/.%2e/"]
        {
            assert_eq!(found(&apps, "a.test", path), "ambiguous", "{path}");
        }
        for path in ["/x?y=/../", "/...", "/.x", "/x..y/"] {
            assert_eq!(found(&apps, "a.test", path), "site", "{path}");
        }
    }
}
