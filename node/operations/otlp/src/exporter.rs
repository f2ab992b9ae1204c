//! Queues spans, and exports spans and metrics in batches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::client::{Client, ExportError};
use crate::config::Config;
use crate::metrics::{self, Interval};
use crate::protobuf::export_request;
use crate::sampler::Sampler;
use crate::span::{Span, unix_nanos};

/// What an exporter has done since it was created.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Report {
    pub spans_exported: u64,
    /// The queue was full.
    pub spans_dropped: u64,
    /// The collector was unreachable or rejected them.
    pub spans_failed: u64,
    pub metric_exports: u64,
    pub metric_exports_failed: u64,
    /// For `traces` and `metrics`, why the last export failed.
    pub errors: BTreeMap<&'static str, String>,
}

#[derive(Default)]
struct State {
    /// Encoded spans.
    queue: VecDeque<Vec<u8>>,
    report: Report,
}

/// The connection of a node to its collectors. It starts no tasks: its owner calls the `export_`
/// methods in loops.
pub struct Exporter {
    config: Config,
    traces: Option<Client>,
    metrics: Option<Client>,
    resource: Arc<[(String, String)]>,
    started: SystemTime,
    state: Mutex<State>,
    batch_is_full: Notify,
}

impl Exporter {
    /// Creates an exporter with default resource attributes, which the configuration can
    /// override. It blocks to read CA certificates.
    ///
    /// # Errors
    /// When a configured CA certificate is unusable.
    pub fn new(config: Config, resource: &[(&str, &str)]) -> Result<Self, ExportError> {
        let defaults = resource.iter().map(|(key, value)| ((*key).into(), (*value).into()));
        let resource: BTreeMap<String, String> = defaults.chain(config.resource.clone()).collect();
        Ok(Self {
            traces: config.traces.clone().map(Client::new).transpose()?,
            metrics: config.metrics.clone().map(Client::new).transpose()?,
            resource: resource.into_iter().collect(),
            started: SystemTime::now(),
            state: Mutex::default(),
            batch_is_full: Notify::new(),
            config,
        })
    }

    /// `None` if traces are not exported.
    pub fn sampler(&self) -> Option<Sampler> {
        self.traces.as_ref().map(|_| self.config.sampler)
    }

    /// `None` if metrics are not exported.
    pub fn metrics_interval(&self) -> Option<Duration> {
        self.metrics.as_ref().map(|_| self.config.metrics_interval)
    }

    pub fn report(&self) -> Report {
        self.state.lock().report.clone()
    }

    /// Queues a span, or counts it as dropped. It never waits for the collector.
    pub fn record(&self, span: &Span<'_>) {
        if self.traces.is_none() {
            return;
        }
        let encoded = span.encode();
        let mut state = self.state.lock();
        if state.queue.len() >= self.config.queue_spans {
            state.report.spans_dropped += 1;
            return;
        }
        state.queue.push_back(encoded);
        if state.queue.len() == self.config.batch_spans {
            self.batch_is_full.notify_one();
        }
    }

    /// Waits until a batch is full, or the batch delay has passed.
    pub async fn batch_due(&self) {
        if self.state.lock().queue.len() < self.config.batch_spans {
            let _ =
                tokio::time::timeout(self.config.batch_delay, self.batch_is_full.notified()).await;
        }
    }

    /// Exports one batch of spans. Returns false if there was none.
    pub async fn export_spans(&self) -> bool {
        let batch = self.take_batch();
        let Some(client) = self.traces.as_ref().filter(|_| !batch.is_empty()) else { return false };
        let (count, resource) = (batch.len() as u64, Arc::clone(&self.resource));
        let result = client.export(move || export_request(&resource, &batch)).await;
        let failed = match &result {
            Ok(()) => 0,
            Err(ExportError::Rejected(rejected)) => count.min(*rejected),
            Err(_) => count,
        };
        self.finish("traces", client, result, |report| {
            report.spans_exported += count - failed;
            report.spans_failed += failed;
        });
        true
    }

    fn take_batch(&self) -> Vec<Vec<u8>> {
        let mut state = self.state.lock();
        let count = state.queue.len().min(self.config.batch_spans);
        state.queue.drain(..count).collect()
    }

    /// Exports a page in the Prometheus text format. Its values are cumulative, so the next
    /// export makes up for a failed one.
    pub async fn export_metrics(&self, page: String) {
        let Some(client) = &self.metrics else { return };
        let interval =
            Interval { start: unix_nanos(self.started), end: unix_nanos(SystemTime::now()) };
        let resource = Arc::clone(&self.resource);
        let encode = move || export_request(&resource, &metrics::encode(&page, interval));
        let result = client.export(encode).await;
        let has_failed = result.is_err();
        self.finish("metrics", client, result, |report| {
            report.metric_exports += u64::from(!has_failed);
            report.metric_exports_failed += u64::from(has_failed);
        });
    }

    /// Counts the outcome of an export, and logs when a signal begins or stops failing.
    fn finish(
        &self,
        signal: &'static str,
        client: &Client,
        result: Result<(), ExportError>,
        count: impl FnOnce(&mut Report),
    ) {
        let url = &client.destination.endpoint.0;
        let mut state = self.state.lock();
        count(&mut state.report);
        let previous = match &result {
            Ok(()) => state.report.errors.remove(signal),
            Err(error) => state.report.errors.insert(signal, format!("{url}: {error}")),
        };
        drop(state);
        match (result, previous) {
            (Err(error), None) => tracing::warn!(signal, %url, %error, "an OTLP export failed"),
            (Ok(()), Some(_)) => tracing::info!(signal, %url, "OTLP exports succeed again"),
            _ => {}
        }
    }
}
