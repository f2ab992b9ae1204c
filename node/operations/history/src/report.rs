//! What `ctl status` and `ctl doctor` show of the history. It is computed after each sample, so
//! that these commands never wait for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rung_api::{Finding, History, HistoryQuery, Incident, Severity, Traffic};
use rung_control_plane::queries::capacity;
use rung_control_plane::{State, View};
use rung_host::finding;
use rung_series::{Cluster, Store, is_error_rate_high};
use serde::{Deserialize, Serialize};

const TRAFFIC_WINDOW: Duration = Duration::from_secs(60);
const TRAFFIC_METRICS: &[&str] = &[
    "request_count",
    "error_count",
    "latency_p95",
    "rejected_count",
    "abandoned_count",
    "queue_time",
    "service_time",
];
const INCIDENT_WINDOW: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// By app.
    pub traffic: BTreeMap<String, Traffic>,
    /// The latest incident of each app in the last hour.
    incidents: BTreeMap<String, Incident>,
    pub bytes: u64,
    write_error: Option<String>,
}

impl Report {
    /// The search for incidents reads an hour of frames, so it runs only if `searches` is set or
    /// an app is failing.
    pub fn update(
        &mut self,
        store: &mut Store,
        cluster: &Cluster,
        balancers: &BTreeSet<String>,
        searches: bool,
        now_ms: u64,
    ) {
        let mut query = |metrics: &[&str], window| {
            let query = HistoryQuery::recent(metrics, &["app"], window);
            store.query(&query, cluster, now_ms).unwrap_or_default()
        };
        let recent = query(TRAFFIC_METRICS, TRAFFIC_WINDOW);
        self.traffic = traffic(&recent, balancers);
        let is_failing = |it: &Traffic| is_error_rate_high(it.requests as f64, it.errors as f64);
        if searches
            || self.traffic.values().any(is_failing)
            || self.incidents.values().any(|incident| incident.ongoing)
        {
            let incidents = query(&["errors"], INCIDENT_WINDOW).incidents;
            self.incidents = incidents.into_iter().map(|it| (it.app.clone(), it)).collect();
        }
        self.bytes = store.bytes();
        self.write_error = store.write_error().map(ToString::to_string);
    }

    /// Combines a holder's traffic and incidents with the state of this node's files.
    pub fn with_cluster_of(self, holder: Self) -> Self {
        Self { traffic: holder.traffic, incidents: holder.incidents, ..self }
    }

    pub fn findings(&self, node: &str, state: &State, view: &View) -> Vec<Finding> {
        let is_app = |app: &str| state.apps.contains_key(app);
        // Errors that are mostly rejections are reported as overload, and blame no release.
        let is_overload = |incident: &Incident| {
            let traffic = self.traffic.get(&incident.app).filter(|it| it.overload().is_some());
            incident.ongoing && traffic.is_some_and(|it| it.rejected * 2 > it.errors)
        };
        let incidents = self.incidents.values().filter(|it| is_app(&it.app) && !is_overload(it));
        let unwritten = self.write_error.iter().map(|error| {
            let message = format!("{node} cannot write the history of metrics: {error}");
            finding(Severity::Warning, "history", message, "check the disk of its data directory")
                .on_node(node)
        });
        let overloaded =
            self.traffic.iter().filter(|(app, _)| is_app(app)).filter_map(|(app, traffic)| {
                let message = format!("{app} is overloaded: {}", traffic.overload()?);
                let next = overload_advice(app, state, view);
                Some(
                    finding(Severity::Warning, "overload", message, &next)
                        .of_app(app)
                        .failing_if(true),
                )
            });
        overloaded.chain(incidents.map(incident_finding)).chain(unwritten).collect()
    }
}

fn overload_advice(app: &str, state: &State, view: &View) -> String {
    let advice = match capacity::has_busy_instance(app, state, view) {
        true => format!(
            "add capacity with `ctl scale web MIN..MAX --app {app}`, or use `ctl app block`"
        ),
        false => "its instances use little CPU, so find what they wait for with `ctl db top` and \
                  `ctl capacity`"
            .to_owned(),
    };
    format!("`ctl top --routes --app {app}` shows the busiest routes and clients; {advice}")
}

fn traffic(recent: &History, balancers: &BTreeSet<String>) -> BTreeMap<String, Traffic> {
    let has_gap = |node: &&String| recent.gaps.iter().any(|gap| gap.node == **node);
    let empty = Traffic {
        window_ms: recent.end_ms - recent.start_ms,
        missing: balancers.iter().filter(has_gap).cloned().collect(),
        ..Traffic::default()
    };
    let mut apps = BTreeMap::new();
    for series in &recent.series {
        let (Some(app), Some(value)) = (series.labels.get("app"), series.overall) else { continue };
        let traffic = apps.entry(app.clone()).or_insert_with(|| empty.clone());
        match series.metric.as_str() {
            "request_count" => traffic.requests = value.round() as u64,
            "error_count" => traffic.errors = value.round() as u64,
            "rejected_count" => traffic.rejected = value.round() as u64,
            "abandoned_count" => traffic.abandoned = value.round() as u64,
            "queue_time" => traffic.queue_us = Some((value * 1e6).round() as u64),
            "service_time" => traffic.service_us = Some((value * 1e6).round() as u64),
            _ => traffic.p95_us = Some((value * 1e6).round() as u64),
        }
    }
    apps
}

fn incident_finding(incident: &Incident) -> Finding {
    let Incident { app, requests, errors, .. } = incident;
    let (from, to) = (time_of_day(incident.from_ms), time_of_day(incident.to_ms));
    let period = match incident.ongoing {
        true => format!("has been failing since {from} UTC"),
        false => format!("failed from {from} to {to} UTC"),
    };
    let releases = Vec::from_iter(incident.releases.iter().map(u32::to_string));
    let noun = if releases.len() == 1 { "release" } else { "releases" };
    let message = format!(
        "{app} {period}: {errors} of {requests} requests ({:.0}%) got a 5xx, from {noun} {}",
        100.0 * *errors as f64 / *requests as f64,
        releases.join(", ")
    );
    let next = format!("`ctl history --app {app}`, then `ctl logs {app} --since 1h`");
    finding(Severity::Warning, "errors", message, &next).of_app(app).failing_if(incident.ongoing)
}

fn time_of_day(ms: u64) -> String {
    let seconds = ms / 1000;
    format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
