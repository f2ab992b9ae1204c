//! Queries: one pass over the frames of all nodes in a range.

mod coverage;
mod groups;
mod incidents;
mod range;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rung_api::{History, HistoryQuery, Marker};
use rung_proto::{Code, Failure, NodeId};

use self::coverage::Coverage;
use self::groups::{Groups, is_selected};
use self::incidents::Incidents;
pub use self::incidents::is_error_rate_high;
use self::range::Range;
pub use self::range::SETTLE_MS;
use crate::catalog::{self, HTTP, MARKER, Metric, TRUNCATED, metric_names};
use crate::frame::{Cell, Reader};
use crate::store::Store;
use crate::{key, marker};

const MAX_MARKERS: usize = 500;
/// Limits the cache from keys to groups. Temporary queues can have many keys over a month.
const MAX_CACHED_KEYS: usize = 10_000;
const LABELS: [&str; 9] =
    ["app", "instance", "metric", "node", "process", "queue", "release", "shard", "tier"];

/// Why a query is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    #[error("the query names no metric")]
    NoMetric,
    #[error("there is no metric {0:?}")]
    UnknownMetric(String),
    #[error("there is no label {0:?} to group by")]
    UnknownLabel(String),
    #[error("the range starts after its end, or in the future")]
    EmptyRange,
    #[error("the range ends more than 31 days ago")]
    Expired,
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        let next = match error {
            QueryError::NoMetric | QueryError::UnknownMetric(_) => {
                format!("use one of {}", Vec::from_iter(metric_names()).join(", "))
            }
            QueryError::UnknownLabel(_) => format!("use one of {}", LABELS.join(", ")),
            QueryError::EmptyRange => "check the start and the end, which are in UTC".to_owned(),
            QueryError::Expired => "export metrics to Prometheus to retain them longer".to_owned(),
        };
        Failure::new(Code::Usage, error.to_string()).next(next)
    }
}

/// What the control state contributes to a query.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The names of the current nodes. Their missing samples are reported as gaps.
    pub members: BTreeMap<NodeId, String>,
    /// Recent markers, which may not be in a frame yet.
    pub markers: Vec<Marker>,
}

impl Store {
    /// # Errors
    /// When the query is invalid.
    pub fn query(
        &mut self,
        query: &HistoryQuery,
        cluster: &Cluster,
        now_ms: u64,
    ) -> Result<History, QueryError> {
        let (metrics, range) = (metrics_of(query)?, Range::of(query, now_ms)?);
        let has_errors = metrics.iter().any(|it| matches!(it.name, "errors" | "error_ratio"));
        let mut scan = Scan {
            query,
            range,
            groups: Groups::new(query, &metrics, range.points()),
            group_of_key: HashMap::new(),
            coverage: Coverage::new(range, &cluster.members),
            incidents: has_errors.then(|| Incidents::new(range)),
            markers: cluster.markers.iter().map(marker::shortened).collect(),
        };
        for origin in self.origins() {
            scan.group_of_key.clear();
            self.visit(range.tier, origin, range.start_ms..range.end_ms, &mut |it| scan.frame(it));
        }
        Ok(scan.finish(cluster))
    }
}

fn metrics_of(query: &HistoryQuery) -> Result<Vec<&'static Metric>, QueryError> {
    if let Some(label) = query.by.iter().find(|label| !LABELS.contains(&label.as_str())) {
        return Err(QueryError::UnknownLabel(label.clone()));
    }
    let mut metrics: Vec<&Metric> = Vec::new();
    for name in &query.metrics {
        let metric =
            catalog::metric(name).ok_or_else(|| QueryError::UnknownMetric(name.clone()))?;
        if metrics.iter().all(|known| known.name != name) {
            metrics.push(metric);
        }
    }
    if metrics.is_empty() { Err(QueryError::NoMetric) } else { Ok(metrics) }
}

struct Scan<'a> {
    query: &'a HistoryQuery,
    range: Range,
    groups: Groups<'a>,
    /// For the node whose frames are being read.
    group_of_key: HashMap<String, Option<usize>>,
    coverage: Coverage,
    incidents: Option<Incidents>,
    markers: BTreeSet<Marker>,
}

impl Scan<'_> {
    fn frame(&mut self, frame: &[u8]) {
        let Ok(mut reader) = Reader::new(frame) else { return };
        let (header, node) = (reader.header, reader.node);
        let Some(point) = self.range.point(header.start_ms) else { return };
        self.coverage.add(&header, node, point);
        while let Ok(Some(Cell { key, values, .. })) = reader.next_cell() {
            let name = key::name(key);
            if name == MARKER {
                self.markers.extend(marker::from_key(key));
            } else if name == TRUNCATED {
                let series = key::label(key, "series").unwrap_or_default();
                self.groups.is_truncated |= self.groups.metric_of(series).is_some();
            } else if self.groups.metric_of(name).is_some()
                && let Some(group) = self.group(key, node)
            {
                self.groups.add(group, point, values);
            }
            if let Some(incidents) = &mut self.incidents
                && name == HTTP
                && is_selected(self.query, key, node)
            {
                incidents.add(key, header.start_ms, values);
            }
        }
    }

    fn group(&mut self, key: &str, node: &str) -> Option<usize> {
        if let Some(group) = self.group_of_key.get(key) {
            return *group;
        }
        if self.group_of_key.len() >= MAX_CACHED_KEYS {
            self.group_of_key.clear();
        }
        let group = self.groups.find(key, node);
        self.group_of_key.insert(key.to_owned(), group);
        group
    }

    fn finish(self, cluster: &Cluster) -> History {
        let Range { start_ms, end_ms, step_ms, is_live, .. } = self.range;
        let mut gaps = self.coverage.gaps(&cluster.members, &self.markers);
        // The requests to a node's instances are counted by the balancers of all nodes.
        if let Some(node) = &self.query.node
            && self.groups.metric_of("web").is_none()
        {
            gaps.retain(|gap| gap.node == *node);
        }
        let app = &self.query.app;
        let mut markers = Vec::from_iter(self.markers.into_iter().filter(|marker| {
            marker.at_ms >= start_ms
                && (is_live || marker.at_ms < end_ms)
                && (app.is_none() || marker.app.is_none() || marker.app == *app)
        }));
        History {
            start_ms,
            end_ms,
            step_ms,
            series: self.groups.finish(&self.coverage.seconds()),
            gaps,
            markers: markers.split_off(markers.len().saturating_sub(MAX_MARKERS)),
            incidents: self.incidents.as_ref().map(Incidents::finish).unwrap_or_default(),
            truncated: self.groups.is_truncated,
        }
    }
}
