//! The series that frames store, and the Prometheus metrics that they are sampled from.
//!
//! A series has several values, addressed by position. Names and positions are part of the stored
//! format: add new ones, and never change their meaning.

mod metrics;

pub use metrics::{Metric, metric, metric_names};

pub const MARKER: &str = "marker";
/// Has the label `series`, which names a series of which some cells did not fit into the frame.
pub const TRUNCATED: &str = "truncated";
pub const HTTP: &str = "http";
/// Positions in [`HTTP`].
pub const HTTP_REQUESTS: usize = 0;
pub const HTTP_ERRORS: usize = 2;

/// The upper bounds of the latency buckets in seconds, as load balancers export them.
pub const LATENCY_BOUNDS: [f64; 17] = [
    0.000_25,
    0.000_5,
    0.001,
    0.002_5,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
    f64::INFINITY,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Stores increases.
    Counter,
    /// A counter with one cumulative value for each of [`LATENCY_BOUNDS`].
    Histogram,
    /// Stores the sampled seconds at position 0, and each value multiplied by them.
    Gauge,
    /// Stores the maximum.
    Peak,
}

/// A Prometheus metric that is added to one position of a series.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    pub metric: &'static str,
    pub position: usize,
    /// Only samples with this label count.
    pub filter: Option<(&'static str, &'static str)>,
    /// The value of the label `tier`.
    pub tier: Option<&'static str>,
}

const fn at(position: usize, metric: &'static str) -> Source {
    Source { metric, position, filter: None, tier: None }
}

impl Source {
    const fn when(self, label: &'static str, value: &'static str) -> Self {
        Self { filter: Some((label, value)), ..self }
    }

    const fn tier(self, tier: &'static str) -> Self {
        Self { tier: Some(tier), ..self }
    }
}

#[derive(Debug)]
pub struct Stored {
    pub name: &'static str,
    pub kind: Kind,
    /// The labels that are stored, or `None` for all.
    pub labels: Option<&'static [&'static str]>,
    pub sources: &'static [Source],
}

impl Stored {
    /// The number of values.
    pub fn width(&self) -> usize {
        match self.kind {
            Kind::Histogram => LATENCY_BOUNDS.len(),
            _ => self.sources.iter().map(|source| source.position + 1).max().unwrap_or(0),
        }
    }
}

const fn series(
    name: &'static str,
    kind: Kind,
    labels: &'static [&'static str],
    sources: &'static [Source],
) -> Stored {
    Stored { name, kind, labels: Some(labels), sources }
}

/// The most important first. Those whose labels an app controls come last, so that they cannot
/// displace the others.
#[rustfmt::skip]
pub const STORED: &[Stored] = &[
    series("host", Kind::Gauge, &[], &[
        at(1, "rung_host_cpu_busy"),
        at(2, "rung_host_memory_bytes").when("state", "total"),
        at(3, "rung_host_memory_bytes").when("state", "available"),
        at(4, "rung_host_disk_bytes").when("state", "total"),
        at(5, "rung_host_disk_bytes").when("state", "available"),
    ]),
    series("network", Kind::Counter, &[], &[
        at(0, "rung_host_network_bytes_total").when("direction", "received"),
        at(1, "rung_host_network_bytes_total").when("direction", "sent"),
    ]),
    series(HTTP, Kind::Counter, &["app", "release"], &[
        at(0, "rung_lb_release_requests_total").tier("lb"),
        at(1, "rung_lb_release_requests_total").tier("lb").when("status", "4xx"),
        at(2, "rung_lb_release_requests_total").tier("lb").when("status", "5xx"),
        at(0, "rung_edge_release_requests_total").tier("cdn"),
        at(1, "rung_edge_release_requests_total").tier("cdn").when("status", "4xx"),
        at(2, "rung_edge_release_requests_total").tier("cdn").when("status", "5xx"),
    ]),
    series("latency", Kind::Histogram, &["app", "release"], &[
        at(0, "rung_lb_release_request_seconds_bucket").tier("lb"),
        at(0, "rung_edge_release_request_seconds_bucket").tier("cdn"),
    ]),
    series("load", Kind::Counter, &["app"], &[
        at(0, "rung_lb_served_total").tier("lb"),
        at(1, "rung_lb_queue_seconds_total").tier("lb"),
        at(2, "rung_lb_service_seconds_total").tier("lb"),
        at(3, "rung_lb_overload_rejected_total").tier("lb"),
        at(4, "rung_lb_abandoned_total").tier("lb"),
        at(0, "rung_edge_served_total").tier("cdn"),
        at(1, "rung_edge_queue_seconds_total").tier("cdn"),
        at(2, "rung_edge_service_seconds_total").tier("cdn"),
        at(3, "rung_edge_overload_rejected_total").tier("cdn"),
        at(4, "rung_edge_abandoned_total").tier("cdn"),
    ]),
    series("sql", Kind::Counter, &[], &[
        at(0, "rung_db_statements_total"),
        at(1, "rung_db_errors_total"),
    ]),
    series("cdn", Kind::Counter, &[], &[
        at(0, "rung_cdn_requests_total"),
        at(1, "rung_cdn_requests_total").when("result", "hit"),
        at(1, "rung_cdn_requests_total").when("result", "stale"),
        at(2, "rung_cdn_requests_total").when("result", "hit"),
        at(2, "rung_cdn_requests_total").when("result", "stale"),
        at(2, "rung_cdn_requests_total").when("result", "miss"),
    ]),
    series("dns", Kind::Counter, &[], &[at(0, "rung_dns_queries_total")]),
    series("s3", Kind::Counter, &[], &[at(0, "rung_s3_requests_total")]),
    series("workers", Kind::Gauge, &["app", "process"], &[at(1, "rung_web_workers")]),
    series("cache", Kind::Counter, &["app"], &[
        at(0, "rung_cache_commands_total"),
        at(1, "rung_cache_hits_total"),
        at(2, "rung_cache_hits_total"),
        at(2, "rung_cache_misses_total"),
    ]),
    series("cache-size", Kind::Gauge, &["app"], &[at(1, "rung_cache_bytes")]),
    series("bucket", Kind::Gauge, &["app"], &[at(1, "rung_files_bytes")]),
    series("lag", Kind::Peak, &["database", "shard"], &[at(0, "rung_db_copy_lag_seconds")]),
    series("replica", Kind::Counter, &["database", "shard"], &[
        at(0, "rung_db_copy_reads_total"),
        at(1, "rung_db_copy_writes_total"),
        at(0, "rung_db_postgres_reads_total"),
        at(1, "rung_db_postgres_writes_total"),
    ]),
    series("instance", Kind::Gauge, &["app", "process", "release", "instance"], &[
        at(1, "rung_web_instance_memory_bytes"),
        at(2, "rung_web_instance_cpus"),
    ]),
    series("web", Kind::Counter, &["app", "instance", "node"], &[
        at(0, "rung_lb_instance_requests_total").tier("lb"),
        at(0, "rung_edge_instance_requests_total").tier("cdn"),
    ]),
    series("queue", Kind::Gauge, &["app", "queue"], &[
        at(1, "rung_queue_ready"),
        at(2, "rung_queue_unacked"),
        at(3, "rung_queue_consumers"),
    ]),
    series("jobs", Kind::Counter, &["app", "queue"], &[
        at(0, "rung_queue_published_total"),
        at(1, "rung_queue_finished_total"),
    ]),
    series("oldest", Kind::Peak, &["app", "queue"], &[at(0, "rung_queue_oldest_seconds")]),
    Stored { name: "app", kind: Kind::Gauge, labels: None, sources: &[at(1, "rung_app_metric")] },
];

pub fn stored(name: &str) -> Option<&'static Stored> {
    STORED.iter().find(|series| series.name == name)
}

/// The rank of a series in a frame that is full. Those of newer versions come last.
pub fn priority(name: &str) -> usize {
    match name {
        TRUNCATED => 0,
        MARKER => 1,
        _ => 2 + STORED.iter().take_while(|series| series.name != name).count(),
    }
}
