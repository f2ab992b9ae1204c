//! What a node knows about one member.

use std::time::Duration;

use rung_sched::DelayEstimate;

use super::millis;
use crate::identity::Identity;
use crate::settings::Settings;
use crate::view::{Member, MemberState};

#[derive(Clone, Debug)]
pub(super) struct Known {
    pub identity: Identity,
    pub swim_incarnation: foca::Incarnation,
    pub state: MemberState,
    pub since: Duration,
    /// How long this process has taken to refute suspicions.
    pub stalls: DelayEstimate,
}

impl Known {
    /// The estimate of the member's stalls once it has changed to `state`. A quick refutation
    /// indicates a lost packet rather than a stall.
    pub fn stalls_after(
        &self,
        now: Duration,
        state: MemberState,
        settings: &Settings,
    ) -> DelayEstimate {
        let silence = match self.state {
            MemberState::Suspect => now.saturating_sub(self.since),
            MemberState::Down => now.saturating_sub(self.since) + settings.suspicion,
            MemberState::Alive | MemberState::Left => Duration::ZERO,
        };
        let mut stalls = self.stalls;
        if state == MemberState::Alive && silence > settings.suspicion / 2 {
            stalls.observe(now, silence);
        }
        stalls
    }

    pub fn public(&self) -> Member {
        Member::new(&self.identity, self.state, millis(self.since))
    }
}
