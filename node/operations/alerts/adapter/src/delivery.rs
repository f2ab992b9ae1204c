//! The actor that sends notifications while this node leads. Each receiver has at most one
//! attempt in progress, in a task of its own, so a slow receiver delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_alerts::{Notification, Outbox, SEND_TIMEOUT, SendError, accepts_groups, due, send};
use rung_api::Delivered;
use rung_control_plane::State;
use rung_control_plane::state::command::AlertCommand;
use rung_host::machine::clock::now_ms;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::time::sleep;
use tracing::Instrument;

use crate::Alerting;

/// How long a new leader waits, so that its predecessor can finish and record an attempt.
const TAKEOVER_DELAY: Duration = SEND_TIMEOUT.saturating_add(Duration::from_secs(1));
/// The interval of polls for the end of a backoff or a silence, while anything is undelivered.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn spec(alerting: &Arc<Alerting>) -> ChildSpec {
    let alerting = Arc::clone(alerting);
    ChildSpec::actor("alert-delivery", move |cx| {
        cx.watch(alerting.host.control.watch_state(), || Message::Dispatch);
        cx.watch(alerting.host.control.watch_leadership(), || Message::Dispatch);
        cx.notify(Message::Dispatch);
        Delivery {
            alerting: Arc::clone(&alerting),
            poll: cx.timer(|| Message::Dispatch),
            leading: None,
            receivers: BTreeMap::new(),
        }
    })
}

/// A failure has no error if this node could not send.
type Outcome = Result<(), Option<SendError>>;

enum Message {
    Dispatch,
    Attempted { receiver: String, outcome: Outcome },
}

struct Delivery {
    alerting: Arc<Alerting>,
    poll: Timer,
    /// The term in which this node leads, and since when.
    leading: Option<(u64, Instant)>,
    receivers: BTreeMap<String, Receiver>,
}

#[derive(Default)]
struct Receiver {
    version: u64,
    outbox: Outbox,
    is_busy: bool,
}

impl Actor for Delivery {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        if let Message::Attempted { receiver, outcome } = message
            && let Some(receiver) = self.receivers.get_mut(&receiver)
        {
            receiver.is_busy = false;
            match outcome {
                Ok(()) => receiver.outbox.succeeded(Instant::now()),
                Err(error) => {
                    receiver.outbox.failed(error.as_ref(), Instant::now(), now_ms());
                }
            }
        }
        let leadership = self.alerting.host.control.leadership();
        let same_term = self.leading.filter(|(term, _)| *term == leadership.term);
        self.leading = (leadership.leader == Some(self.alerting.host.id))
            .then(|| same_term.unwrap_or((leadership.term, Instant::now())));
        if let Some((_, since)) = self.leading {
            self.dispatch(since, cx);
        }
        Ok(())
    }
}

impl Delivery {
    fn dispatch(&mut self, leading_since: Instant, cx: &Context<Message>) {
        let state = self.alerting.host.control.state();
        let settings = &state.alerting;
        self.receivers.retain(|name, it| it.is_busy || settings.receivers.contains_key(name));
        let may_send = state.nodes.len() == 1 || leading_since.elapsed() >= TAKEOVER_DELAY;
        for (name, record) in &settings.receivers {
            if !has_undelivered(&state, name) {
                continue;
            }
            self.poll.set_at_most(POLL_INTERVAL);
            let receiver = self.receivers.entry(name.clone()).or_default();
            let passed_test = receiver.outbox.is_suspended() && record.failure.is_none();
            if receiver.version != record.version || passed_test {
                (receiver.version, receiver.outbox) = (record.version, Outbox::default());
            }
            let due = due(state.alerts.values(), name, settings, now_ms());
            let may_group =
                self.alerting.endpoints.get(&state, name).is_some_and(|it| accepts_groups(&it));
            let group = receiver.outbox.choose(due, may_group, Instant::now());
            let Some(next) = group.first().filter(|_| may_send && !receiver.is_busy) else {
                continue;
            };
            receiver.is_busy = true;
            let ids: Vec<_> = group.iter().map(|due| due.alert.id.clone()).collect();
            let stage = next.stage;
            let span = tracing::info_span!("alert", receiver = %name, id = %next.alert.id);
            let (alerting, receiver) = (Arc::clone(&self.alerting), name.clone());
            let attempt = async move {
                let outcome = attempt(&alerting, &receiver, ids, stage).await;
                Message::Attempted { receiver, outcome }
            };
            cx.pipe(attempt.instrument(span));
        }
    }
}

/// Includes notifications that a silence holds back.
fn has_undelivered(state: &State, receiver: &str) -> bool {
    state.alerts.values().any(|alert| {
        let last = if alert.is_firing() { Delivered::Firing } else { Delivered::Resolved };
        alert.deliveries.get(receiver).is_some_and(|mark| *mark < last)
    })
}

/// Sends one message about these alerts and records the outcome.
async fn attempt(
    alerting: &Alerting,
    receiver: &str,
    ids: Vec<String>,
    stage: Delivered,
) -> Outcome {
    let host = &alerting.host;
    // Confirms that no other node leads, and that the state has every delivery mark.
    host.control.group().ok_or(None)?.read_barrier(BARRIER_TIMEOUT).await.map_err(|_| None)?;
    alerting.endpoints.refresh(host).await;
    let state = host.control.state();
    let members: Vec<_> = ids
        .iter()
        .filter_map(|id| state.alerts.get(id))
        .filter(|alert| alert.deliveries.get(receiver).is_some_and(|it| *it < stage))
        .map(|alert| Notification::new(&state.cluster, alert, stage))
        .collect();
    let Some(notification) = Notification::group(&members) else { return Ok(()) };
    let endpoint = alerting.endpoints.get(&state, receiver).filter(|_| host.leads()).ok_or(None)?;
    let mut error = send(&endpoint, &notification, &alerting.environment).await.err();
    if let Some(error) = error.take_if(|error| !error.is_partial()) {
        tracing::warn!(%error, "the notification was not delivered and will be retried");
        record_failure(alerting, &state, receiver, Some(error.to_string())).await;
        return Err(Some(error));
    }
    tracing::info!(status = notification.status, rule = notification.rule, "delivered");
    // The receiver stays busy until the mark is committed, or the message would be sent again.
    for id in ids {
        let mark =
            AlertCommand::MarkDelivered { id, receiver: receiver.to_owned(), delivered: stage };
        while alerting.submit(mark.clone()).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    }
    // The mark has cleared the receiver's failure, but a refused recipient still needs attention.
    if let Some(error) = error {
        record_failure(alerting, &host.control.state(), receiver, Some(error.to_string())).await;
    }
    Ok(())
}

/// Sets or clears the failure of the endpoint that a receiver has in `state`, if that changes it.
pub(crate) async fn record_failure(
    alerting: &Alerting,
    state: &State,
    receiver: &str,
    error: Option<String>,
) {
    let Some(record) = state.alerting.receivers.get(receiver) else { return };
    if record.failure.as_ref().map(|failure| &failure.error) != error.as_ref() {
        let (receiver, version) = (receiver.to_owned(), record.version);
        let command = AlertCommand::SetFailure { receiver, version, error };
        if let Err(failure) = alerting.submit(command).await {
            tracing::debug!(%failure, "the status of an alert receiver was not recorded");
        }
    }
}
