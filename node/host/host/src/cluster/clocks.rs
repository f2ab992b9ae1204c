//! Compares the wall clocks of the nodes.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use rung_api::{Finding, Severity};
use rung_control_plane::{State, View};
use rung_proto::{NodeId, encoding};
use rung_transport::Lane;

use crate::cluster::observe::Cluster;
use crate::cluster::protocol::service;
use crate::machine::clock::now_ms;
use crate::machine::findings::finding;

/// Clocks of two nodes may differ by so much.
pub const MAX_CLOCK_SKEW_MS: u64 = 60_000;
const TIMEOUT: Duration = Duration::from_secs(1);
const WARNING_MS: u64 = 1000;

struct Reading {
    node: String,
    /// How far the node's clock is ahead of the local one.
    offset_ms: i64,
    /// Half of the round trip.
    error_ms: u64,
}

pub async fn findings(cluster: &Cluster, state: &State, view: &View) -> Vec<Finding> {
    compare(read_all(cluster, state, view).await.into_iter().flatten().collect())
}

/// Whether most of the nodes that are up confirm the local clock.
pub(crate) async fn is_confirmed(cluster: &Cluster, state: &State, view: &View) -> bool {
    let readings = read_all(cluster, state, view).await;
    let agrees = |it: &&Reading| it.offset_ms.unsigned_abs() <= MAX_CLOCK_SKEW_MS;
    readings.is_empty() || readings.iter().flatten().filter(agrees).count() * 2 > readings.len()
}

async fn read_all(cluster: &Cluster, state: &State, view: &View) -> Vec<Option<Reading>> {
    let mut calls = Vec::new();
    for node in state.nodes.values().filter(|it| view.is_up(it.id)) {
        calls.push(read(cluster, node.id, node.name.clone()));
    }
    join_all(calls).await
}

async fn read(cluster: &Cluster, id: NodeId, node: String) -> Option<Reading> {
    if id == cluster.id {
        return Some(Reading { node, offset_ms: 0, error_ms: 0 });
    }
    let (started, sent_ms) = (Instant::now(), now_ms());
    let response = cluster.mesh.call(id, Lane::Calls, service::CLOCK, Bytes::new(), TIMEOUT).await;
    let remote_ms: u64 = encoding::decode(&response.ok()?).ok()?;
    let error_ms = u64::try_from(started.elapsed().as_millis() / 2).ok()?;
    let offset_ms = remote_ms.wrapping_sub(sent_ms + error_ms).cast_signed();
    Some(Reading { node, offset_ms, error_ms })
}

/// The reference is the median, because the local clock may be the wrong one.
fn compare(mut readings: Vec<Reading>) -> Vec<Finding> {
    readings.sort_by_key(|reading| reading.offset_ms);
    let Some(median) = readings.get(readings.len() / 2) else { return Vec::new() };
    let judge = |reading: &Reading| {
        let difference_ms = reading.offset_ms.abs_diff(median.offset_ms);
        let severity = match difference_ms.saturating_sub(reading.error_ms + median.error_ms) {
            ..WARNING_MS => return None,
            WARNING_MS..MAX_CLOCK_SKEW_MS => Severity::Warning,
            _ => Severity::Problem,
        };
        let direction = if reading.offset_ms > median.offset_ms { "ahead of" } else { "behind" };
        let (node, other, seconds) = (&reading.node, &median.node, difference_ms as f64 / 1000.0);
        let message = format!("the clock of {node} is {seconds:.0} s {direction} that of {other}");
        let next = "synchronize the clocks, for example with `timedatectl set-ntp true`";
        Some(finding(severity, "clock", message, next).on_node(node))
    };
    readings.iter().filter_map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outlier_is_reported_unless_latency_explains_it() {
        let with = |offset_ms, error_ms| {
            let peer = |node: &str| Reading { node: node.into(), offset_ms, error_ms };
            let local = Reading { node: "n1".into(), offset_ms: 0, error_ms: 0 };
            compare(vec![local, peer("n2"), peer("n3")])
        };
        assert_eq!(with(1300, 400), []);
        assert_eq!(with(-1300, 1)[0].severity, Severity::Warning);
        let findings = with(90_000, 1);
        assert_eq!((findings.len(), findings[0].severity), (1, Severity::Problem));
        assert_eq!(findings[0].message, "the clock of n1 is 90 s behind that of n2");
    }
}
