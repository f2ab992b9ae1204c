//! The actor that reports the loss of the control quorum; see [`QuorumWatch`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_alerts::{Notification, Outbox, QuorumWatch, SendError, due, has_quorum, send};
use rung_api::Alert;
use rung_control_plane::State;
use rung_control_plane::state::command::AlertCommand;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::task::spawn_blocking;

use crate::Alerting;

const INTERVAL: Duration = Duration::from_secs(3);
/// In the data directory, so that the alert is also resolved if its sender restarts.
const FILE: &str = "quorum-alert.json";

pub(crate) fn spec(alerting: &Arc<Alerting>) -> ChildSpec {
    let alerting = Arc::clone(alerting);
    ChildSpec::actor("alert-quorum", move |cx| {
        cx.every(INTERVAL, || Message::Observe);
        Quorum {
            alerting: Arc::clone(&alerting),
            watch: QuorumWatch::default(),
            saved: None,
            outboxes: BTreeMap::new(),
            busy: BTreeSet::new(),
        }
    })
}

enum Message {
    Observe,
    Attempted { receiver: String, id: String, error: Option<SendError> },
}

struct Quorum {
    alerting: Arc<Alerting>,
    watch: QuorumWatch,
    /// The content of [`FILE`].
    saved: Option<Alert>,
    outboxes: BTreeMap<String, Outbox>,
    busy: BTreeSet<String>,
}

impl Actor for Quorum {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn started(&mut self, _: &Context<Message>) -> TaskResult {
        let data = Arc::clone(&self.alerting.host.data);
        match spawn_blocking(move || data.read_json::<Alert>(FILE)).await? {
            Ok(alert) => self.saved = alert,
            Err(failure) => tracing::warn!(%failure, "ignoring {FILE}"),
        }
        self.watch = QuorumWatch::resume(self.saved.clone());
        Ok(())
    }

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Observe => self.observe(cx).await,
            Message::Attempted { receiver, id, error } => {
                self.busy.remove(&receiver);
                if error.is_none() {
                    self.watch.mark_delivered(&id, &receiver);
                } else {
                    self.outboxes.entry(receiver).or_default().failed(
                        error.as_ref(),
                        Instant::now(),
                        rung_host::machine::clock::now_ms(),
                    );
                }
            }
        }
        self.save().await
    }
}

impl Quorum {
    async fn observe(&mut self, cx: &Context<Message>) {
        let alerting = Arc::clone(&self.alerting);
        let (host, endpoints) = (&alerting.host, &alerting.endpoints);
        endpoints.refresh(host).await;
        let state = host.control.state();
        if state.alerting.receivers.is_empty() && self.watch.alert.is_none() {
            self.watch = QuorumWatch::default();
            return;
        }
        let view = host.view();
        // The marks of attempts in progress must be part of what the leader receives.
        if has_quorum(&view) && !self.busy.is_empty() {
            return;
        }
        let may_send =
            state.alerting.receivers.keys().any(|it| endpoints.get(&state, it).is_some());
        match self.watch.observe(host.id, may_send, &state, &view) {
            Some(alert) => {
                if alerting.submit(AlertCommand::Fire(Box::new(alert))).await.is_ok() {
                    self.watch.alert = None;
                }
            }
            None => self.dispatch(&state, view.now_ms, cx),
        }
    }

    fn dispatch(&mut self, state: &State, now_ms: u64, cx: &Context<Message>) {
        let Some(alert) = &self.watch.alert else {
            self.outboxes.clear();
            return;
        };
        for receiver in alert.deliveries.keys() {
            let due = due([alert], receiver, &state.alerting, now_ms);
            let next = self
                .outboxes
                .entry(receiver.clone())
                .or_default()
                .choose(due, false, Instant::now())
                .pop();
            let (Some(next), Some(endpoint)) = (next, self.alerting.endpoints.get(state, receiver))
            else {
                continue;
            };
            if !self.busy.insert(receiver.clone()) {
                continue;
            }
            let notification = Notification::new(&state.cluster, alert, next.stage);
            let (alerting, receiver) = (Arc::clone(&self.alerting), receiver.clone());
            cx.pipe(async move {
                let outcome = send(&endpoint, &notification, &alerting.environment).await;
                match &outcome {
                    Ok(()) => tracing::info!(receiver, "delivered the alert quorum-lost"),
                    Err(error) => tracing::warn!(receiver, %error, "quorum-lost was not delivered"),
                }
                let error = outcome.err().filter(|error| !error.is_partial());
                let id = notification.alert_id;
                Message::Attempted { receiver, id, error }
            });
        }
    }

    /// A full disk may be why the quorum is lost, so a failure must not stop the alert.
    async fn save(&mut self) -> TaskResult {
        if self.saved == self.watch.alert {
            return Ok(());
        }
        self.saved.clone_from(&self.watch.alert);
        let (data, alert) = (Arc::clone(&self.alerting.host.data), self.saved.clone());
        let write = move || match alert {
            Some(alert) => data.write_json(FILE, &alert),
            None => data.remove(FILE),
        };
        if let Err(failure) = spawn_blocking(write).await? {
            tracing::warn!(%failure, "{FILE} was not updated");
        }
        Ok(())
    }
}
