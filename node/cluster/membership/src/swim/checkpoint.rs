//! Rebuilds the protocol state after a crash, without losing sight of any member.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_proto::NodeId;

use super::{Counters, Known, Seed, Swim};
use crate::identity::Identity;
use crate::settings::Settings;
use crate::view::MemberState;

/// The identities and member states of a [`Swim`], without its timers and suspicions.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    identity: Identity,
    known: BTreeMap<NodeId, Known>,
    started: Duration,
    version: u64,
}

impl Swim {
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            identity: self.identity().clone(),
            known: self.known.clone(),
            started: self.started,
            version: self.version,
        }
    }

    /// Continues from a checkpoint. Suspects count as alive until they miss another probe.
    pub fn resume(
        checkpoint: Checkpoint,
        counters: Counters,
        settings: Settings,
        seeds: Vec<Seed>,
        seed: u64,
        now: Duration,
    ) -> Self {
        let Checkpoint { identity, known, started, version } = checkpoint;
        let members = known.values().map(|known| {
            let state = match known.state {
                MemberState::Alive | MemberState::Suspect => foca::State::Alive,
                MemberState::Down | MemberState::Left => foca::State::Down,
            };
            foca::Member::new(known.identity.clone(), known.swim_incarnation, state)
        });
        let members = members.collect();
        let fresh = Self::new(identity, settings, seeds, seed, now);
        let mut swim = Self { known, started, version, counters, ..fresh };
        swim.apply(now, members, false);
        swim
    }
}
