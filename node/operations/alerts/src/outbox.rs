//! Chooses the next notification for one receiver.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rung_control_plane::state::AlertSettings;
use rung_proto::api::{Alert, Delivered};

const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(120);

/// A notification that a receiver has not accepted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Due<'a> {
    pub alert: &'a Alert,
    /// The delivery mark after it has been accepted.
    pub stage: Delivered,
}

/// The next notification of each alert for a receiver, the oldest alert first.
pub fn due<'a>(
    alerts: impl IntoIterator<Item = &'a Alert>,
    receiver: &str,
    settings: &AlertSettings,
    now_ms: u64,
) -> Vec<Due<'a>> {
    let next = |alert: &'a Alert| {
        let stage = match alert.deliveries.get(receiver)? {
            Delivered::Nothing if !settings.is_silenced(alert, now_ms) => Delivered::Firing,
            Delivered::Firing if !alert.is_firing() => Delivered::Resolved,
            _ => return None,
        };
        Some(Due { alert, stage })
    };
    let mut due: Vec<_> = alerts.into_iter().filter_map(next).collect();
    due.sort_by_key(|due| due.alert.fired_ms);
    due
}

/// The backoff of one receiver.
#[derive(Default)]
pub struct Outbox {
    failures: u32,
    retry_at: Option<Instant>,
}

impl Outbox {
    /// The notification to send now, from the result of [`due`].
    ///
    /// Notifications about one subject keep their order. After a failure the next subject gets
    /// its turn, so that a message that the receiver always rejects does not block the others.
    pub fn choose<'a>(&self, mut due: Vec<Due<'a>>, now: Instant) -> Option<Due<'a>> {
        if self.retry_at.is_some_and(|retry_at| now < retry_at) {
            return None;
        }
        let mut subjects = BTreeSet::new();
        due.retain(|due| subjects.insert((due.alert.rule, due.alert.subject.clone())));
        due.get((self.failures as usize).checked_rem(due.len())?).copied()
    }

    pub fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// Returns the delay before the next attempt.
    pub fn failed(&mut self, now: Instant) -> Duration {
        let delay = (MIN_RETRY_DELAY * (1 << self.failures.min(8))).min(MAX_RETRY_DELAY);
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(now + delay);
        delay
    }
}
