//! A resettable timer that sends its actor a message.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::life::Surroundings;

type MakeMessage = Arc<dyn Fn() -> Box<dyn Any + Send> + Send + Sync>;

/// Sends one message per expiry; see [`Context::timer`](crate::Context::timer). Clones are the
/// same timer.
///
/// The deadline is checked again on delivery, so a timer that was canceled or postponed never
/// delivers a stale message.
#[derive(Clone, Debug)]
pub struct Timer {
    deadline: watch::Sender<Option<Instant>>,
}

impl Timer {
    pub(super) fn start(shared: &Arc<Surroundings>, message: MakeMessage) -> Self {
        let timer = Self { deadline: watch::Sender::new(None) };
        shared.spawn(timer.clone().run(Arc::clone(shared), message).boxed());
        timer
    }

    /// Expires after `delay`, replacing any earlier deadline.
    pub fn set(&self, delay: Duration) {
        self.set_at(Instant::now() + delay);
    }

    /// Expires at `deadline`, replacing any earlier deadline.
    pub fn set_at(&self, deadline: Instant) {
        self.deadline.send_if_modified(|it| it.replace(deadline) != Some(deadline));
    }

    /// Expires after `delay` at the latest. Use it to debounce a burst of changes.
    pub fn set_at_most(&self, delay: Duration) {
        self.advance_to(Instant::now() + delay);
    }

    /// Expires within `period`, together with the node's other periodic timers. Use it to poll.
    pub fn set_tick(&self, period: Duration) {
        self.advance_to(rung_sched::tick_within(period));
    }

    fn advance_to(&self, latest: Instant) {
        self.deadline.send_if_modified(|deadline| {
            let advances = deadline.is_none_or(|deadline| latest < deadline);
            if advances {
                *deadline = Some(latest);
            }
            advances
        });
    }

    pub fn cancel(&self) {
        self.deadline.send_replace(None);
    }

    pub fn is_set(&self) -> bool {
        self.deadline.borrow().is_some()
    }

    async fn run(self, shared: Arc<Surroundings>, message: MakeMessage) {
        let mut deadlines = self.deadline.subscribe();
        loop {
            let deadline = *deadlines.borrow_and_update();
            let Some(deadline) = deadline else {
                // `self` holds a sender.
                let _ = deadlines.changed().await;
                continue;
            };
            if deadline > Instant::now() {
                tokio::select! {
                    biased;
                    _ = deadlines.changed() => continue,
                    () = rung_sched::sleep_until(deadline) => {}
                }
            }
            let (timer, message) = (self.clone(), Arc::clone(&message));
            shared.deliver_if(Box::new(move || timer.take_expiry().then(|| message()))).await;
        }
    }

    fn take_expiry(&self) -> bool {
        self.deadline.send_if_modified(|deadline| {
            deadline.take_if(|deadline| *deadline <= Instant::now()).is_some()
        })
    }
}
