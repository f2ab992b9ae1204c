//! The metrics that queries can name, and how each is computed from a stored series.

use self::Formula::{Mean, PerSecond, Quantile, Ratio, Unavailable, Value};
use super::LATENCY_BOUNDS;

/// Computes a metric from merged values. The numbers are positions in the series.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Formula {
    /// A sum or maximum, as it is stored.
    Value(usize),
    /// The rate of a counter, or the sum of gauges averaged over time.
    PerSecond(usize),
    /// The average of a gauge over the time in which it was reported.
    Mean(usize),
    Ratio(usize, usize),
    /// One minus the ratio of an available amount to a total.
    Unavailable(usize, usize),
    Quantile(f64),
}

impl Formula {
    /// `seconds` is the sampled time that the values cover.
    pub fn evaluate(self, values: &[f64], seconds: f64) -> Option<f64> {
        let divide = |position: usize, by: f64| (by > 0.0).then(|| values[position] / by);
        match self {
            Value(position) => Some(values[position]),
            PerSecond(position) => divide(position, seconds),
            Mean(position) => divide(position, values[0]),
            Ratio(part, total) => divide(part, values[total]),
            Unavailable(available, total) => divide(available, values[total]).map(|it| 1.0 - it),
            Quantile(quantile) => quantile_of(values, quantile),
        }
    }

    /// Whether series with different labels must stay separate.
    pub fn keeps_labels(self) -> bool {
        matches!(self, Mean(_) | Unavailable(..))
    }
}

/// Interpolates within the bucket that holds the quantile. Above the last bound, returns it.
fn quantile_of(cumulative: &[f64], quantile: f64) -> Option<f64> {
    let rank = quantile * cumulative.last().filter(|total| **total > 0.0)?;
    let (mut lower, mut below) = (0.0, 0.0);
    for (upper, count) in LATENCY_BOUNDS.into_iter().zip(cumulative.iter().copied()) {
        if upper.is_infinite() {
            break;
        }
        if count >= rank {
            return Some(lower + (upper - lower) * (rank - below) / (count - below));
        }
        (lower, below) = (upper, count);
    }
    Some(lower)
}

#[derive(Debug)]
pub struct Metric {
    pub name: &'static str,
    pub unit: &'static str,
    /// The name of the stored series.
    pub series: &'static str,
    pub formula: Formula,
}

const fn of(
    series: &'static str,
    name: &'static str,
    unit: &'static str,
    formula: Formula,
) -> Metric {
    Metric { name, unit, series, formula }
}

const RATE: &str = "per_second";

const METRICS: &[Metric] = &[
    of("http", "requests", RATE, PerSecond(0)),
    of("http", "client_errors", RATE, PerSecond(1)),
    of("http", "errors", RATE, PerSecond(2)),
    of("http", "error_ratio", "ratio", Ratio(2, 0)),
    of("http", "request_count", "count", Value(0)),
    of("http", "error_count", "count", Value(2)),
    of("latency", "latency_p50", "seconds", Quantile(0.5)),
    of("latency", "latency_p95", "seconds", Quantile(0.95)),
    of("latency", "latency_p99", "seconds", Quantile(0.99)),
    of("load", "queue_time", "seconds", Ratio(1, 0)),
    of("load", "service_time", "seconds", Ratio(2, 0)),
    of("load", "rejected", RATE, PerSecond(3)),
    of("load", "abandoned", RATE, PerSecond(4)),
    of("load", "rejected_count", "count", Value(3)),
    of("load", "abandoned_count", "count", Value(4)),
    of("web", "web_requests", RATE, PerSecond(0)),
    of("instance", "instances", "count", PerSecond(0)),
    of("instance", "instance_memory", "bytes", PerSecond(1)),
    of("instance", "instance_cpu", "cpus", PerSecond(2)),
    of("workers", "workers", "count", PerSecond(1)),
    of("sql", "queries", RATE, PerSecond(0)),
    of("sql", "query_errors", RATE, PerSecond(1)),
    of("replica", "db_reads", RATE, PerSecond(0)),
    of("replica", "db_writes", RATE, PerSecond(1)),
    of("lag", "replication_lag", "seconds", Value(0)),
    of("queue", "queue_depth", "count", Mean(1)),
    of("queue", "queue_unacked", "count", Mean(2)),
    of("queue", "queue_consumers", "count", Mean(3)),
    of("oldest", "queue_oldest", "seconds", Value(0)),
    of("jobs", "jobs_published", RATE, PerSecond(0)),
    of("jobs", "jobs_finished", RATE, PerSecond(1)),
    of("cache", "cache_commands", RATE, PerSecond(0)),
    of("cache", "cache_hit_ratio", "ratio", Ratio(1, 2)),
    of("cache-size", "cache_memory", "bytes", PerSecond(1)),
    of("cdn", "cdn_requests", RATE, PerSecond(0)),
    of("cdn", "cdn_hit_ratio", "ratio", Ratio(1, 2)),
    of("dns", "dns_queries", RATE, PerSecond(0)),
    of("s3", "s3_requests", RATE, PerSecond(0)),
    of("bucket", "bucket_bytes", "bytes", Mean(1)),
    of("host", "node_cpu", "ratio", Mean(1)),
    of("host", "node_memory", "ratio", Unavailable(3, 2)),
    of("host", "disk_used", "ratio", Unavailable(5, 4)),
    of("host", "disk_free", "bytes", Mean(5)),
    of("network", "network_in", "bytes_per_second", PerSecond(0)),
    of("network", "network_out", "bytes_per_second", PerSecond(1)),
    of("app", "app_metric", "number", Mean(1)),
];

pub fn metric(name: &str) -> Option<&'static Metric> {
    METRICS.iter().find(|metric| metric.name == name)
}

/// The names that a query can use.
pub fn metric_names() -> impl Iterator<Item = &'static str> {
    METRICS.iter().map(|metric| metric.name)
}
