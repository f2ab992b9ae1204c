//! The history of metrics. All times are milliseconds since 1970.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The parameters of `GET /api/v1/history`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryQuery {
    pub metrics: Vec<String>,
    pub app: Option<String>,
    pub node: Option<String>,
    /// The labels to group by. Series that differ only in other labels are aggregated.
    pub by: Vec<String>,
    /// The length of the range, if `since_ms` is absent. The default is an hour.
    pub last_ms: Option<u64>,
    pub since_ms: Option<u64>,
    /// The default is the end of the last complete sample.
    pub until_ms: Option<u64>,
    /// The minimum step. The default gives a few hundred points.
    pub step_ms: Option<u64>,
}

impl HistoryQuery {
    /// A query for one value of each series, over the most recent `window`.
    pub fn recent(metrics: &[&str], by: &[&str], window: Duration) -> Self {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let window_ms = Some(u64::try_from(window.as_millis()).unwrap_or(u64::MAX));
        Self {
            metrics: owned(metrics),
            by: owned(by),
            last_ms: window_ms,
            step_ms: window_ms,
            ..Self::default()
        }
    }
}

/// The result of a [`HistoryQuery`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    pub start_ms: u64,
    /// The last step ends here, and can be shorter than the others.
    pub end_ms: u64,
    pub step_ms: u64,
    pub series: Vec<Series>,
    pub gaps: Vec<Gap>,
    pub markers: Vec<Marker>,
    /// Only computed for queries of `errors` or `error_ratio`.
    pub incidents: Vec<Incident>,
    /// Whether series were omitted because of a limit.
    pub truncated: bool,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Series {
    pub metric: String,
    /// `per_second`, `ratio`, `seconds`, `bytes`, `bytes_per_second`, `cpus`, `count` or `number`.
    pub unit: String,
    pub labels: BTreeMap<String, String>,
    /// One for each step. `None` means that there is no data, which is not the same as zero.
    pub values: Vec<Option<f64>>,
    /// The value over the whole range.
    pub overall: Option<f64>,
}

/// A range of steps in which samples of a node are missing, so that sums lack its share.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gap {
    pub node: String,
    pub from_ms: u64,
    pub to_ms: u64,
    /// The part of the range that has no samples.
    pub missing_ms: u64,
}

/// An event to show beside the series.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Marker {
    pub at_ms: u64,
    /// For example `deploy`, `failover` or `node-down`.
    pub kind: String,
    pub app: Option<String>,
    pub node: Option<String>,
    pub message: String,
}

/// A period in which a significant share of an app's requests got a 5xx response.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Incident {
    pub app: String,
    pub from_ms: u64,
    pub to_ms: u64,
    /// Whether it lasts until the most recent sample.
    pub ongoing: bool,
    /// The releases that the errors came from, the one with the most errors first.
    pub releases: Vec<u32>,
    pub requests: u64,
    pub errors: u64,
}

/// An app's recent requests, over all load balancers and edges.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub window_ms: u64,
    pub requests: u64,
    /// Responses with a 5xx status.
    pub errors: u64,
    /// The 95th percentile of the latency in microseconds, if there were requests.
    pub p95_us: Option<u64>,
    /// Requests that got 503 because no instance had capacity. They are included in `errors`.
    pub rejected: u64,
    /// Requests whose client left while they were queued or late.
    pub abandoned: u64,
    /// The mean time that served requests waited for an instance, in microseconds.
    pub queue_us: Option<u64>,
    /// The mean latency of served requests without `queue_us`.
    pub service_us: Option<u64>,
    /// Load balancers and edges whose samples are missing, so that the counts may be too low.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

impl Traffic {
    /// The requests that failed their visitors.
    pub fn failures(&self) -> u64 {
        self.errors + self.abandoned
    }

    /// Describes the requests that were lost to overload, if there are any.
    pub fn overload(&self) -> Option<String> {
        let Self { requests, rejected, abandoned, .. } = self;
        let [queue, service] = [self.queue_us, self.service_us].map(|us| us.unwrap_or(0) / 1000);
        (rejected + abandoned > 0).then(|| {
            format!(
                "of {requests} requests in the last minute, {rejected} were rejected and \
                 {abandoned} abandoned; mean queue time {queue} ms, service time {service} ms"
            )
        })
    }
}
