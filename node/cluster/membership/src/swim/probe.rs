//! The timing and the result of periodic probes.

use std::time::Duration;

use foca::Timer;
use rung_proto::NodeId;

use super::{Job, Swim};
use crate::health::Symptom;

/// A period is also the timeout of its probe, so alignment shortens it by at most one such part.
const ALIGNMENT_STEPS: u32 = 16;

impl Swim {
    /// Moves probes to whole periods from `tick`, where they share wakeups with other timers.
    pub(crate) fn align_probes(&mut self, tick: Duration) {
        self.tick = Some(tick);
    }

    pub(super) fn next_probe(&self, now: Duration, period: Duration) -> Duration {
        let due = now + period * self.factor();
        let excess = due.saturating_sub(self.tick.unwrap_or(due)).as_nanos() % period.as_nanos();
        due - Duration::from_nanos(excess as u64).min(period / ALIGNMENT_STEPS)
    }

    /// Fires the timer for indirect probes early. Foca requires it even after an acknowledgement.
    pub(super) fn end_direct_probe(&mut self, now: Duration) {
        let is_indirect = |job: &Job| matches!(job, Job::Foca(Timer::SendIndirectProbe { .. }));
        if let Some(Job::Foca(timer)) = self.timers.take_if(is_indirect) {
            self.foca_timer(now, timer);
        }
    }

    pub(super) fn judge_probe(&mut self, member: NodeId, failed: bool) {
        if !failed {
            self.unanswered = None;
            self.observe(Symptom::Answered);
        } else if self.unanswered.replace(member).is_some_and(|last| last != member) {
            self.observe(Symptom::Unanswered);
        }
    }
}
