//! The actor that owns the autoscaler. It acts only on the leader of the control group.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_control_plane::decisions::autoscale::Autoscaler;
use rung_proto::{Code, Failure};
use rung_runtime::{Actor, ChildSpec, Context, Inbox, Reply, TaskResult, Timer};

use crate::cluster::observe::Cluster;
use crate::leader::propose;

/// The longest time between two evaluations.
const INTERVAL: Duration = Duration::from_millis(500);
/// Load reports arrive in bursts; one evaluation serves them all.
const DEBOUNCE: Duration = Duration::from_millis(50);
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(10);
const INBOX_CAPACITY: usize = 16;

enum Message {
    Changed,
    Evaluate,
    Explain(Reply<Vec<rung_api::Scaling>>),
}

/// The address of the autoscaler.
#[derive(Clone)]
pub struct Scaling {
    inbox: Inbox<Message>,
    scale_down_window: Duration,
}

impl Scaling {
    /// No process is removed that was needed within `scale_down_window`.
    pub fn new(scale_down_window: Duration) -> Self {
        Self { inbox: Inbox::new(INBOX_CAPACITY), scale_down_window }
    }

    pub fn spec(&self, cluster: &Arc<Cluster>) -> ChildSpec {
        let window_ms = u64::try_from(self.scale_down_window.as_millis()).unwrap_or(u64::MAX);
        let cluster = Arc::clone(cluster);
        ChildSpec::actor_with_inbox("autoscaler", &self.inbox, move |cx| {
            cx.watch(cluster.control.watch_state(), || Message::Changed);
            cx.watch(cluster.soft.watch_mine(), || Message::Changed);
            cx.watch(cluster.soft.watch_others(), || Message::Changed);
            cx.watch(cluster.control.watch_leadership(), || Message::Changed);
            cx.notify(Message::Evaluate);
            AutoscalerActor {
                cluster: Arc::clone(&cluster),
                autoscaler: Autoscaler::new(window_ms),
                started: Instant::now(),
                timer: cx.timer(|| Message::Evaluate),
            }
        })
    }

    /// The reason for the current number of each kind of process.
    ///
    /// # Errors
    /// When the autoscaler is restarting or busy.
    pub async fn explain(&self) -> Result<Vec<rung_api::Scaling>, Failure> {
        self.inbox.call(Message::Explain, EXPLAIN_TIMEOUT).await.map_err(|error| {
            Failure::new(Code::Unreachable, "the autoscaler did not respond")
                .because(error)
                .next("try again in a moment")
        })
    }
}

struct AutoscalerActor {
    cluster: Arc<Cluster>,
    autoscaler: Autoscaler,
    /// The origin of the autoscaler's monotonic clock.
    started: Instant,
    timer: Timer,
}

impl Actor for AutoscalerActor {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        let control = &self.cluster.control;
        match message {
            Message::Changed if control.led_group().is_some() => self.timer.set_at_most(DEBOUNCE),
            Message::Changed => {}
            Message::Explain(reply) => {
                reply.send(self.autoscaler.explain(&control.state(), &self.cluster.view()));
            }
            Message::Evaluate => {
                let state = control.state();
                if control.led_group().is_some() && state.generation >= control.generation() {
                    let now_ms = u64::try_from(self.started.elapsed().as_millis())?;
                    for change in self.autoscaler.look(now_ms, &state, &self.cluster.view()) {
                        propose(control, change, None).await;
                    }
                }
                if control.led_group().is_some() {
                    self.timer.set_tick(INTERVAL);
                }
            }
        }
        Ok(())
    }
}
