//! Chooses the next notification for one receiver.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rung_api::{Alert, Delivered};
use rung_control_plane::state::AlertSettings;

use crate::SendError;

/// Slack accepts one message per second.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// About six minutes, so that a receiver may return 404 while it is being deployed.
const MAX_NOT_FOUND: u32 = 9;
const MIN_GROUP: usize = 3;
const MAX_GROUP: usize = 50;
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
    /// Consecutive responses that the URL does not exist.
    not_found: u32,
    /// The time of the last failure, in milliseconds since 1970.
    failed_ms: u64,
}

impl Outbox {
    /// The notifications for the next message, from the result of [`due`]: at most one unless
    /// `may_group`.
    ///
    /// Notifications about one subject keep their order. After a failure the next subject gets
    /// its turn, so that a message that the receiver always rejects does not block the others.
    pub fn choose<'a>(&self, mut due: Vec<Due<'a>>, may_group: bool, now: Instant) -> Vec<Due<'a>> {
        if self.retry_at.is_some_and(|retry_at| now < retry_at)
            || (self.is_suspended() && due.iter().all(|it| it.alert.fired_ms <= self.failed_ms))
        {
            return Vec::new();
        }
        let mut subjects = BTreeSet::new();
        due.retain(|due| subjects.insert((due.alert.rule, due.alert.subject.clone())));
        let Some(turn) = (self.failures as usize).checked_rem(due.len()) else { return due };
        let next = due[turn];
        due.retain(|due| due.stage == next.stage);
        due.truncate(MAX_GROUP);
        if may_group && self.failures == 0 && due.len() >= MIN_GROUP { due } else { vec![next] }
    }

    /// Whether the URL is gone, so that only a new alert causes another attempt.
    pub fn is_suspended(&self) -> bool {
        self.not_found >= MAX_NOT_FOUND
    }

    pub fn succeeded(&mut self, now: Instant) {
        *self = Self { retry_at: Some(now + MIN_INTERVAL), ..Self::default() };
    }

    /// Returns the delay before the next attempt. `error` is `None` if nothing was sent.
    pub fn failed(&mut self, error: Option<&SendError>, now: Instant, now_ms: u64) -> Duration {
        let mut delay = (MIN_RETRY_DELAY * (1 << self.failures.min(8))).min(MAX_RETRY_DELAY);
        let mut is_gone = false;
        if let Some(SendError::Status { status, retry_after }) = error {
            delay = delay.max(MAX_RETRY_AFTER.min(*retry_after));
            is_gone = matches!(status.as_u16(), 404 | 410);
        }
        self.not_found = if is_gone { self.not_found.saturating_add(1) } else { 0 };
        self.failed_ms = now_ms;
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(now + delay);
        delay
    }
}
