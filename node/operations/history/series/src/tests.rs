//! Nodes with simulated clocks, which sample handwritten pages into real files.

mod encoding;
mod files;
mod queries;

use std::time::Duration;

use proptest::test_runner::{Config, RngSeed};
use rung_api::{History, HistoryQuery};
use rung_proto::NodeId;
use tempfile::TempDir;

use crate::catalog::LATENCY_BOUNDS;
use crate::tier::DAY_MS;
use crate::{Cluster, SAMPLE_MS, SETTLE_MS, Sampler, Store};

/// A midnight.
const START_MS: u64 = 20_000 * DAY_MS;

fn cases(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), ..Config::default() }
}

/// The end of a 10 s step.
fn at(step: u64) -> u64 {
    START_MS + step * SAMPLE_MS
}

fn name(node: u64) -> String {
    format!("n{node}")
}

/// A sampler that has taken its baseline at the end of `step`.
fn sampler(node: u64, step: u64) -> Sampler {
    let mut sampler = Sampler::new(NodeId(node), &name(node));
    assert!(sample(&mut sampler, "", step).is_empty());
    sampler
}

fn sample(sampler: &mut Sampler, page: &str, step: u64) -> Vec<Vec<u8>> {
    let frames = sampler.sample(page, at(step), Duration::from_millis(step * SAMPLE_MS));
    frames.iter().map(|frame| frame.encode()).collect()
}

/// The request counters of a release of the app `shop`.
fn http(release: u32, ok: u64, errors: u64) -> String {
    let metric = format!("rung_lb_release_requests_total{{app=\"shop\",release=\"{release}\"");
    format!("{metric},status=\"2xx\"}} {ok}\n{metric},status=\"5xx\"}} {errors}\n")
}

/// The histogram of these latencies.
fn latencies(seconds: &[f64]) -> String {
    let line = |bound: &f64| {
        let count = seconds.iter().filter(|it| *it <= bound).count();
        let le = if bound.is_finite() { bound.to_string() } else { "+Inf".to_owned() };
        format!("rung_lb_release_request_seconds_bucket{{app=\"shop\",le=\"{le}\"}} {count}\n")
    };
    LATENCY_BOUNDS.iter().map(line).collect()
}

/// A query from the start of the test, with the default step.
fn query(metrics: &[&str], by: &[&str]) -> HistoryQuery {
    let query = HistoryQuery::recent(metrics, by, Duration::ZERO);
    HistoryQuery { since_ms: Some(START_MS), last_ms: None, step_ms: None, ..query }
}

struct Replica {
    directory: TempDir,
    store: Store,
    cluster: Cluster,
}

impl Replica {
    fn of(members: &[u64]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(&directory.path().join("history"), 1 << 30);
        let members = members.iter().map(|node| (NodeId(*node), name(*node))).collect();
        Self { directory, store, cluster: Cluster { members, markers: Vec::new() } }
    }

    fn path(&self) -> std::path::PathBuf {
        self.directory.path().join("history")
    }

    fn files(&self) -> Vec<std::path::PathBuf> {
        std::fs::read_dir(self.path()).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn reopen(&mut self) {
        self.store = Store::open(&self.path(), 1 << 30);
    }

    fn record(&mut self, sampler: &mut Sampler, page: &str, step: u64) {
        for frame in sample(sampler, page, step) {
            assert_eq!(self.store.insert(&frame, at(step)), Ok(true));
        }
    }

    /// Queries just after the samples of `step` have arrived.
    fn query(&mut self, query: &HistoryQuery, step: u64) -> History {
        self.store.query(query, &self.cluster, at(step) + SETTLE_MS).unwrap()
    }

    /// The values of a metric that has one series.
    fn values(&mut self, metric: &str, step: u64) -> Vec<Option<f64>> {
        let mut history = self.query(&query(&[metric], &[]), step);
        assert_eq!(history.series.len(), 1, "{history:?}");
        history.series.remove(0).values
    }

    /// One round of anti-entropy. Returns the number of requests.
    fn pull(&mut self, peer: &mut Self, step: u64) -> usize {
        let mut requests = 0;
        for segment in peer.store.summary() {
            while let Some(want) = self.store.want(&segment, at(step)) {
                requests += 1;
                let frames = peer.store.supply(&want);
                assert!(!frames.is_empty());
                frames.iter().for_each(|it| assert_eq!(self.store.insert(it, at(step)), Ok(true)));
            }
        }
        requests
    }
}
