//! What this node did for requests that are traced, kept in memory for `ctl trace`.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rung_api::TraceStep;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_host::machine::clock::now_us;
use rung_proto::trace::{TARGET, TraceId};
use rung_proto::{NodeId, Role, encoding};
use rung_transport::Lane;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// Steps that are kept, of all traces together.
const KEPT: usize = 10_000;
/// Bytes of the text of one.
const MAX_TEXT: usize = 300;
const ASK: Duration = Duration::from_secs(2);

/// A step, before its nodes have names.
#[derive(Default)]
struct Step {
    trace: Option<TraceId>,
    role: Option<Role>,
    at_us: u64,
    took_us: u64,
    node: Option<NodeId>,
    text: String,
}

/// The last steps, whatever they belong to.
#[derive(Default)]
pub struct Traces(Mutex<VecDeque<Step>>);

impl Traces {
    fn push(&self, step: Step) {
        let mut kept = self.0.lock();
        if kept.len() >= KEPT {
            kept.pop_front();
        }
        kept.push_back(step);
    }

    /// What is known here of a trace; `name` says how nodes are called.
    fn of(&self, trace: TraceId, name: impl Fn(Option<NodeId>) -> String) -> Vec<TraceStep> {
        let kept = self.0.lock();
        let steps = kept.iter().filter(|step| step.trace == Some(trace));
        let told = |step: &Step| TraceStep {
            node: name(step.node),
            role: step.role.unwrap_or(Role::Control),
            at_us: step.at_us,
            took_us: step.took_us,
            what: step.text.clone(),
        };
        steps.map(told).collect()
    }
}

fn here(host: &Host, traces: &Traces, trace: TraceId) -> Vec<TraceStep> {
    let state = host.control.state();
    traces.of(trace, |node| state.node_name(node.unwrap_or(host.id)))
}

/// Answers another node.
pub(crate) fn answer(host: &Host, traces: &Traces, question: &[u8]) -> Vec<TraceStep> {
    encoding::decode(question).map_or_else(|_| Vec::new(), |trace| here(host, traces, trace))
}

/// What all nodes that answer did for a request, in order of time.
pub(crate) async fn everywhere(host: &Host, traces: &Traces, trace: TraceId) -> Vec<TraceStep> {
    let members = host.membership.view();
    let others = members.active().map(|member| member.node).filter(|other| *other != host.id);
    let asked = others.map(|other| {
        let question = Bytes::from(encoding::encode(&trace));
        host.mesh.call(other, Lane::Calls, service::TRACE, question, ASK)
    });
    let answers = join_all(asked).await.into_iter().flatten();
    let theirs = answers.filter_map(|answer| encoding::decode::<Vec<TraceStep>>(&answer).ok());
    let mut steps: Vec<TraceStep> =
        here(host, traces, trace).into_iter().chain(theirs.flatten()).collect();
    steps.sort_by_key(|step| step.at_us);
    steps
}

/// Keeps the events that belong to traces.
pub fn layer<S>(traces: Arc<Traces>) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    TraceLayer(traces).with_filter(filter_fn(|metadata| metadata.target() == TARGET))
}

struct TraceLayer(Arc<Traces>);

impl<S: Subscriber> Layer<S> for TraceLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut step = Step::default();
        event.record(&mut step);
        if step.at_us == 0 {
            step.at_us = now_us().saturating_sub(step.took_us);
        }
        let mut end = MAX_TEXT.min(step.text.len());
        while !step.text.is_char_boundary(end) {
            end -= 1;
        }
        step.text.truncate(end);
        self.0.push(step);
    }
}

impl Visit for Step {
    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "took_us" => self.took_us = value,
            "at_us" => self.at_us = value,
            "node" => self.node = Some(NodeId(value)),
            _ => {}
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "role" {
            self.role = value.parse().ok();
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "trace" => self.trace = format!("{value:?}").parse().ok(),
            "message" => {
                // Writing to a string cannot fail.
                let _ = write!(self.text, "{value:?}");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn steps_are_kept_by_their_trace_up_to_a_number() {
        let traces = Arc::<Traces>::default();
        let subscriber = tracing_subscriber::registry().with(layer(Arc::clone(&traces)));
        let (one, other) = (TraceId::new(1), TraceId::new(2));
        tracing::subscriber::with_default(subscriber, || {
            assert!(!tracing::enabled!(Level::ERROR), "others are not switched on");
            tracing::info!(target: TARGET, role = "lb", trace = %one, took_us = 7_u64, "GET {}", "é".repeat(200));
            tracing::info!(target: TARGET, role = "db", trace = %one, took_us = 2_u64, node = 9_u64, "SELECT ?");
            let name =
                |node: Option<NodeId>| node.map_or("here".to_owned(), |node| node.0.to_string());
            let steps = traces.of(one, name);
            let told: Vec<_> = steps.iter().map(|it| (it.role, &*it.node, it.took_us)).collect();
            assert_eq!(told, [(Role::Lb, "here", 7), (Role::Db, "9", 2)]);
            assert_eq!((steps[0].what.len(), &*steps[1].what), (MAX_TEXT, "SELECT ?"));
            for _ in 0..KEPT {
                tracing::info!(target: TARGET, role = "lb", trace = %other, took_us = 7_u64, "GET /");
            }
            assert!(traces.of(one, name).is_empty());
            assert_eq!(traces.of(other, name).len(), KEPT);
        });
    }
}
