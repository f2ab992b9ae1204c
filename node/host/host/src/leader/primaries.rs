//! Records changes of primaries as events. Every node tracks them, because the failure that
//! replaces a primary may replace the leader too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_control_plane::queries::failovers::{Failover, Failovers};
use rung_control_plane::{Command, State};

use crate::cluster::observe::Cluster;

const EVENT: &str = "new-primary";
/// Limits the work of followers, whose soft state can change continuously.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_PENDING: usize = 256;
const MAX_PER_PASS: usize = 32;

#[derive(Default)]
pub(super) struct PrimaryEvents {
    failovers: Failovers,
    observed: Option<Instant>,
    /// The changes that have no event yet.
    pending: VecDeque<Failover>,
}

impl PrimaryEvents {
    pub fn observe(&mut self, cluster: &Cluster) {
        let is_recent = self.observed.is_some_and(|at| at.elapsed() < MIN_INTERVAL);
        if is_recent && cluster.control.led_group().is_none() {
            return;
        }
        self.observed = Some(Instant::now());
        let (state, mine) = (cluster.control.state(), cluster.soft.mine());
        let others = Arc::clone(&cluster.soft.watch_others().borrow());
        self.pending.extend(self.failovers.observe(others.values().chain([&mine]), &state));
        self.pending.drain(..self.pending.len().saturating_sub(MAX_PENDING));
        self.forget_recorded(&state);
    }

    pub fn notes(&mut self, state: &State) -> Vec<Command> {
        self.forget_recorded(state);
        let note = |failover: &Failover| Command::Note {
            kind: EVENT.to_owned(),
            message: message(failover, state),
            node: Some(state.node_name(failover.node)),
            app: Some(failover.app.clone()),
        };
        self.pending.iter().take(MAX_PER_PASS).map(note).collect()
    }

    fn forget_recorded(&mut self, state: &State) {
        self.pending.retain(|failover| {
            let message = message(failover, state);
            self.failovers.is_latest(failover)
                && !state.events.iter().any(|it| it.kind == EVENT && it.message == message)
        });
    }
}

/// It omits the former primary, on which nodes may disagree.
fn message(Failover { node, shard, epoch, .. }: &Failover, state: &State) -> String {
    format!("{} is the new primary of {shard} (epoch {epoch})", state.node_name(*node))
}
