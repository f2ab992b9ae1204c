//! The actor that evaluates the rules while this node leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rung_alerts::{Evaluator, Inputs, apps_to_examine, errors_query, has_quorum, traffic_query};
use rung_api::{AlertRule, History};
use rung_control_plane::{Command, State};
use rung_host::cluster::control::ProposeFailure;
use rung_proto::Failure;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

use crate::Alerting;
use crate::heartbeat::{self, Heartbeats};

const INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn spec(alerting: &Arc<Alerting>) -> ChildSpec {
    let alerting = Arc::clone(alerting);
    ChildSpec::actor("alert-rules", move |cx| {
        cx.every(INTERVAL, || Evaluate);
        Evaluation {
            alerting: Arc::clone(&alerting),
            evaluator: Evaluator::default(),
            heartbeats: Heartbeats::default(),
            term: 0,
        }
    })
}

struct Evaluate;

struct Evaluation {
    alerting: Arc<Alerting>,
    evaluator: Evaluator,
    heartbeats: Heartbeats,
    /// The term in which the evaluator's timers have run without interruption, or 0.
    term: u64,
}

impl Actor for Evaluation {
    type Message = Evaluate;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Evaluate, cx: &Context<Evaluate>) -> TaskResult {
        let host = &self.alerting.host;
        let previous_term = std::mem::take(&mut self.term);
        if !host.leads() {
            return Ok(());
        }
        let traffic = traffic(&self.alerting, &host.control.state()).await;
        let traffic = traffic.unwrap_or_else(|failure| {
            tracing::debug!(%failure, "error rates are not available");
            BTreeMap::new()
        });
        let (state, view) = (host.control.state(), host.view());
        // A leader that is cut off would report the majority as down.
        if !has_quorum(&view) {
            return Ok(());
        }
        self.term = host.control.leadership().term;
        if self.term != previous_term {
            self.evaluator = Evaluator::default();
        }
        let inputs = Inputs { state: &state, view: &view, traffic: &traffic };
        let commands: Vec<_> =
            self.evaluator.evaluate(inputs).into_iter().map(Command::Alert).collect();
        for receiver in self.heartbeats.take_due(&state) {
            cx.spawn(heartbeat::attempt(Arc::clone(&self.alerting), receiver));
        }
        if commands.is_empty() {
            return Ok(());
        }
        // The next evaluation repeats what is not committed.
        let outcome = host.control.propose(Command::All(commands), "", None).await;
        if let Err(ProposeFailure::Refused(failure)) = outcome {
            tracing::warn!(%failure, "a change of alerts was not committed");
        }
        Ok(())
    }
}

async fn traffic(alerting: &Alerting, state: &State) -> Result<BTreeMap<String, History>, Failure> {
    let mut traffic = BTreeMap::new();
    if state.apps.is_empty() || !state.alerting.rule(AlertRule::ErrorRate).enabled {
        return Ok(traffic);
    }
    let errors = alerting.history.query(errors_query()).await?;
    for app in apps_to_examine(&errors, state) {
        let history = alerting.history.query(traffic_query(&app)).await?;
        traffic.insert(app, history);
    }
    Ok(traffic)
}
