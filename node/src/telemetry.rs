//! Connects the OTLP exporter to the node: its load balancers, operations and metrics.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rung_admin::Backend;
use rung_admin::prometheus::counter;
use rung_api::{Finding, Operation, OperationState, Severity};
use rung_assembly::{Node, NodeBackend};
use rung_control_plane::{State, View};
use rung_host::handle::role::endless;
use rung_host::{Host, Subsystem, finding};
use rung_lb::{RequestSpan, Tracer};
use rung_otlp::{Config, Exporter, Sampler, Span, SpanKind, SpanName, Value};
use rung_runtime::{ChildSpec, Shutdown, TaskResult};
use tokio::time::{MissedTickBehavior, timeout};
use tracing::Subscriber;
use tracing_subscriber::Layer;
use tracing_subscriber::registry::LookupSpan;

/// The `tracing` spans that are exported: infrequent work that has an end.
const SPANS: &[SpanName] = &[
    ("rung_web", "run", "run"),
    ("rung_lb_role", "place", "certificate order"),
    ("rung_backup", "restore", "restore"),
    ("rung_backup", "trial_restore", "trial restore"),
    ("rung_postgres_replicas", "back_up", "database backup"),
    ("rung_postgres_replicas", "restore", "database restore"),
    ("rung_postgres_replicas", "to_postgres", "database move"),
];
/// For the spans that are still queued when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// OpenTelemetry replaces other methods, which clients can invent without limit.
const METHODS: [&str; 8] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"];

/// Logging starts before the settings are read, so the layer gets its exporter later.
static EXPORTER: OnceLock<Arc<Exporter>> = OnceLock::new();

pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    rung_otlp::layer(SPANS, &EXPORTER)
}

/// The OTLP export of a node.
pub enum Telemetry {
    Off,
    /// The variables may be meant for other programs, so the node runs without the export.
    Misconfigured(String),
    On(Arc<Exporter>),
}

impl Telemetry {
    pub fn new(host: &Host) -> Arc<Self> {
        let endpoint = host.settings.otlp_endpoint.as_deref();
        let exporter = match Config::read(endpoint, &|name| std::env::var(name).ok()) {
            Ok(None) => return Arc::new(Self::Off),
            Ok(Some(config)) => {
                let resource = [
                    ("service.name", "rung"),
                    ("service.version", env!("CARGO_PKG_VERSION")),
                    ("service.instance.id", host.name()),
                    ("rung.cluster", &host.settings.cluster),
                    ("rung.dc", host.dc()),
                ];
                rung_sched::blocking(|| Exporter::new(config, &resource))
                    .map_err(|it| it.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        Arc::new(match exporter {
            Ok(exporter) => Self::On(Arc::clone(EXPORTER.get_or_init(|| Arc::new(exporter)))),
            Err(error) => {
                tracing::error!(error, "the OTLP export is off");
                Self::Misconfigured(error)
            }
        })
    }

    /// The tracer for load balancers, if traces are exported.
    pub fn tracer(&self) -> Option<Arc<dyn Tracer>> {
        let Self::On(exporter) = self else { return None };
        Some(Arc::new(RequestTracer {
            sampler: exporter.sampler()?,
            exporter: Arc::clone(exporter),
        }))
    }
}

impl Subsystem for Telemetry {
    fn findings(&self, _state: &State, _view: &View) -> Vec<Finding> {
        let warning = |message, next| finding(Severity::Warning, "otlp", message, next);
        match self {
            Self::Off => Vec::new(),
            Self::Misconfigured(why) => {
                let next = "correct the setting and restart the node";
                vec![warning(format!("this node exports no telemetry: {why}"), next)]
            }
            Self::On(exporter) => {
                let errors = exporter.report().errors.into_iter();
                let messages =
                    errors.map(|(signal, why)| format!("cannot export {signal} to {why}"));
                messages
                    .map(|message| warning(message, "check the collector and its URL"))
                    .collect()
            }
        }
    }

    fn metrics(&self, out: &mut String) {
        let Self::On(exporter) = self else { return };
        let report = exporter.report();
        counter(out, "rung_otlp_spans_total", "Spans for the OTLP collector.")
            .count(&[("outcome", "exported")], report.spans_exported)
            .count(&[("outcome", "dropped")], report.spans_dropped)
            .count(&[("outcome", "failed")], report.spans_failed);
        counter(out, "rung_otlp_metric_exports_total", "Exports of metrics to the OTLP collector.")
            .count(&[("outcome", "exported")], report.metric_exports)
            .count(&[("outcome", "failed")], report.metric_exports_failed);
    }
}

/// The tasks of the export, if it is on.
pub fn spec(node: &Node) -> Option<ChildSpec> {
    let (exporter, mut tasks) = (EXPORTER.get()?, Vec::new());
    if exporter.sampler().is_some() {
        let host = Arc::clone(&node.host);
        tasks.push(ChildSpec::task("otlp-spans", move |shutdown| export_spans(exporter, shutdown)));
        tasks.push(endless("otlp-operations", move || {
            trace_operations(exporter, Arc::clone(&host))
        }));
    }
    if let Some(interval) = exporter.metrics_interval() {
        let backend = Arc::new(NodeBackend::new(node.clone()));
        let task = move || export_metrics(exporter, Arc::clone(&backend), interval);
        tasks.push(endless("otlp-metrics", task));
    }
    Some(ChildSpec::group("otlp", tasks.into_iter().map(ChildSpec::never_give_up).collect()))
}

async fn export_spans(exporter: &Exporter, mut shutdown: Shutdown) -> TaskResult {
    let exporting = async {
        loop {
            exporter.batch_due().await;
            exporter.export_spans().await;
        }
    };
    tokio::select! {
        () = exporting => {}
        () = shutdown.requested() => {}
    }
    let _ = timeout(FLUSH_TIMEOUT, async { while exporter.export_spans().await {} }).await;
    Ok(())
}

async fn export_metrics(
    exporter: &Exporter,
    backend: Arc<NodeBackend>,
    interval: Duration,
) -> TaskResult {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut page = String::new();
        backend.metrics(&mut page);
        exporter.export_metrics(page).await;
    }
}

/// Records a span for each operation that finishes while this node is the leader.
async fn trace_operations(exporter: &Exporter, host: Arc<Host>) -> TaskResult {
    let (mut changes, started_ms) =
        (host.control.watch_state(), rung_host::machine::clock::now_ms());
    let mut seen = BTreeSet::new();
    while changes.changed().await.is_ok() {
        let state = host.control.state();
        let is_leader = host.control.leadership().leader == Some(host.id);
        seen.retain(|id| state.operations.contains_key(id));
        for record in state.operations.values() {
            if record.finished_ms >= Some(started_ms) && seen.insert(record.id) && is_leader {
                record_operation(exporter, &record.to_api());
            }
        }
    }
    Ok(())
}

fn record_operation(exporter: &Exporter, operation: &Operation) {
    let took_ms = operation.finished_ms.unwrap_or(0).saturating_sub(operation.created_ms);
    let start = UNIX_EPOCH + Duration::from_millis(operation.created_ms);
    let why = operation.failure.as_ref().map_or("", |failure| &failure.what);
    exporter.record(&Span {
        attributes: &[
            ("rung.operation.id", Value::Integer(operation.id.0)),
            ("rung.operation.summary", Value::String(&operation.summary)),
        ],
        error: (operation.state != OperationState::Done).then_some(why),
        ..Span::operation(&operation.kind, start, Duration::from_millis(took_ms))
    });
}

struct RequestTracer {
    exporter: Arc<Exporter>,
    sampler: Sampler,
}

impl std::fmt::Debug for RequestTracer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.sampler.fmt(f)
    }
}

impl Tracer for RequestTracer {
    fn is_sampled(&self, trace_id: u128, is_parent_sampled: Option<bool>) -> bool {
        self.sampler.is_sampled(trace_id, is_parent_sampled)
    }

    /// Follows OpenTelemetry's semantic conventions for HTTP servers.
    fn record(&self, request: &RequestSpan<'_>) {
        let method = METHODS.into_iter().find(|known| *known == request.method);
        let client = request.client.to_string();
        let strings = [
            ("http.request.method", method.unwrap_or("_OTHER")),
            ("url.scheme", if request.is_https { "https" } else { "http" }),
            ("url.path", request.path),
            ("server.address", rung_api::without_port(request.host)),
            ("client.address", &client),
            ("user_agent.original", request.user_agent),
            ("rung.app", request.app),
            ("rung.request_id", request.request_id),
            ("rung.problem", request.problem),
        ];
        let integers = [
            ("http.response.status_code", u64::from(request.status)),
            ("rung.instance", request.instance.unwrap_or(0)),
            ("rung.attempts", u64::from(request.attempts)),
        ];
        let strings = strings.into_iter().filter(|(_, text)| !text.is_empty());
        let integers = integers.into_iter().filter(|(_, number)| *number > 0);
        let attributes: Vec<_> = strings
            .map(|(key, text)| (key, Value::String(text)))
            .chain(integers.map(|(key, number)| (key, Value::Integer(number))))
            .collect();
        self.exporter.record(&Span {
            trace_id: request.trace_id,
            span_id: request.span_id,
            parent_id: request.parent_id,
            name: method.unwrap_or("HTTP"),
            kind: SpanKind::Server,
            start: SystemTime::now() - request.took,
            duration: request.took,
            attributes: &attributes,
            error: (request.status >= 500).then_some(request.problem),
        });
    }
}
