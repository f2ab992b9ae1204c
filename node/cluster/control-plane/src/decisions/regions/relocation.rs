//! Keeps an app's home with its primary, and moves both to the data center that an operator chose.

use super::Hosts;
use crate::decisions::scheduler::has_failed_handover;
use crate::decisions::scheduler::processes::Layout;
use crate::queries::regions::shards_of;
use crate::queries::{roles, upgrade};
use crate::state::regions::{MovePhase, Relocation};
use crate::state::{AppRecord, DatabaseRecord, ShardRecord};

/// How long a home must have been unusable before the app leaves it.
const FOLLOW_MS: u64 = 5_000;
/// How long a destination must have been healthy before the app returns.
const RETURN_MS: u64 = 20_000;
/// An outage that ends this soon after a return doubles the delay of the next one.
const FLAP_WINDOW_MS: u64 = 600_000;
const MAX_DOUBLINGS: u32 = 5;

/// The decision for one app that is free to move.
pub(super) struct Mover<'m, 'a> {
    app: &'a AppRecord,
    /// The shard that the app follows. An app with only a cache has none.
    shard: Option<(&'a DatabaseRecord, &'a ShardRecord)>,
    hosts: &'m Hosts<'a>,
    layout: &'m Layout<'a>,
}

impl<'m, 'a> Mover<'m, 'a> {
    pub fn new(app: &'a AppRecord, hosts: &'m Hosts<'a>, layout: &'m Layout<'a>) -> Self {
        Self { app, shard: shards_of(&app.name, hosts.state).next(), hosts, layout }
    }

    pub fn decide(&self, mut home: &'a str) -> (&'a str, Relocation) {
        let (mut record, now_ms) = (self.app.relocation.clone(), self.hosts.view.now_ms);
        let since_ms = record.unusable_since_ms.take().unwrap_or(now_ms);
        match self.replacement(home) {
            Some(dc) if now_ms.abs_diff(since_ms) >= FOLLOW_MS => home = dc,
            Some(_) => record.unusable_since_ms = Some(since_ms),
            None => {}
        }
        let previous = record.destination.take();
        if let Some(dc) = self.goal(home).filter(|dc| *dc != home && self.can_run(dc)) {
            let phase = previous.filter(|it| it.0 == dc).map_or(MovePhase::Blocked, |it| it.1);
            match self.advance(dc, phase, &mut record) {
                Some(phase) => record.destination = Some((dc.to_owned(), phase)),
                None => (home, record.unusable_since_ms) = (dc, None),
            }
        }
        (home, record)
    }

    /// A data center that can have both the primary and the requests, if `home` cannot.
    fn replacement(&self, home: &str) -> Option<&'a str> {
        let Hosts { state, view, .. } = *self.hosts;
        // The stores of a new app are still gaining their replicas.
        self.app.current?;
        // The upgrade returns the primaries and processes of the node that it restarts.
        if upgrade::withdrawn_node(state).is_some_and(|node| !state.is_away(node, Some(home))) {
            return None;
        }
        let can_lead = self.can_lead(home);
        if can_lead && (self.app.web_home().is_none() || self.can_run(home)) {
            return None;
        }
        let primary = self.shard.and_then(|(_, shard)| view.primary(shard.group));
        let primary_dc = primary.and_then(|(node, _)| super::dc_of(node, state));
        let dcs = self.hosts.by_dc.keys().copied();
        dcs.filter(|dc| self.can_run(dc) && self.can_lead(dc))
            // An app that crashes everywhere must not take its primaries from place to place.
            .filter(|dc| !can_lead || self.healthy_instances(dc) > 0)
            .min_by_key(|dc| Some(*dc) != primary_dc)
    }

    /// The preferred home, unless `ctl promote` has pinned the primary in another region.
    fn goal(&self, home: &'a str) -> Option<&'a str> {
        let (state, preferred) = (self.hosts.state, self.app.relocation.preferred.as_deref());
        let Some(pin) = self.shard.and_then(|(_, shard)| shard.placement.primary) else {
            return preferred;
        };
        let mut dcs = preferred.into_iter().chain([home]).chain(super::dc_of(pin, state));
        dcs.find(|dc| !state.is_away(pin, Some(dc)))
    }

    /// The next phase of the move to `dc`, or `None` when that becomes the home.
    fn advance(&self, dc: &str, phase: MovePhase, record: &mut Relocation) -> Option<MovePhase> {
        let now_ms = self.hosts.view.now_ms;
        let delay_ms = RETURN_MS << record.flaps.min(MAX_DOUBLINGS);
        Some(match phase {
            _ if !self.is_healthy(dc) => MovePhase::Blocked,
            MovePhase::Blocked => {
                if let Some(returned_ms) = record.returned_ms.take() {
                    let is_flap = now_ms.abs_diff(returned_ms) < FLAP_WINDOW_MS;
                    record.flaps = if is_flap { record.flaps.saturating_add(1) } else { 0 };
                }
                MovePhase::Waiting { since_ms: now_ms }
            }
            MovePhase::Waiting { since_ms } if now_ms.abs_diff(since_ms) < delay_ms => phase,
            MovePhase::Waiting { .. } => {
                record.returned_ms = Some(now_ms);
                MovePhase::Copying
            }
            _ if self.is_locked() => MovePhase::Copying,
            // A replica that lags for a moment must not stop the instances that are starting.
            _ if !self.can_lead(dc) => phase,
            _ if self.lacks_instances(dc) => MovePhase::Starting,
            _ => return None,
        })
    }

    fn can_run(&self, dc: &str) -> bool {
        self.hosts.is_able(self.app, dc) && self.layout.can_serve_in(&self.app.name, dc)
    }

    /// Whether the primary is in the region of `dc`, or the scheduler can hand it over to there.
    fn can_lead(&self, dc: &str) -> bool {
        let Hosts { state, view, .. } = *self.hosts;
        let Some((store, shard)) = self.shard else { return true };
        let Some((primary, status)) = view.primary(shard.group) else { return false };
        let (set, is_near) = (&shard.placement, |node| !state.is_away(node, Some(dc)));
        is_near(primary)
            || set.primary.is_none_or(is_near)
                && !has_failed_handover(set, view.now_ms)
                && roles::candidates(store.kind.role(), state, view).iter().any(|node| {
                    is_near(node.id)
                        && set.keeps(node.id)
                        && status.voters.contains(&node.id)
                        && view.is_current(node.id, shard.group)
                        && self.hosts.links.count(node.id) == 0
                })
    }

    /// Whether no link to the region is cut, and a replica there, if it has any, is up.
    fn is_healthy(&self, dc: &str) -> bool {
        let Hosts { state, view, .. } = *self.hosts;
        let nodes = state.nodes.keys().copied().filter(|node| !state.is_away(*node, Some(dc)));
        let mut replicas =
            nodes.clone().filter(|node| self.shard.is_some_and(|it| it.1.placement.keeps(*node)));
        nodes.clone().all(|node| self.hosts.links.count(node) == 0)
            && (replicas.clone().next().is_none() || replicas.any(|node| view.is_up(node)))
    }

    /// Whether an operation keeps the scheduler from handing over the primaries.
    fn is_locked(&self) -> bool {
        let state = self.hosts.state;
        upgrade::running(state).is_some() || state.locked_apps().contains(self.app.name.as_str())
    }

    fn lacks_instances(&self, dc: &str) -> bool {
        self.layout.groups_of(&self.app.name).iter().any(|group| group.starts_ahead())
            && self.healthy_instances(dc) < self.app.want(None) as usize
    }

    fn healthy_instances(&self, dc: &str) -> usize {
        let Hosts { state, view, .. } = *self.hosts;
        let running = state.processes_of(&self.app.name, None).filter(|it| !it.drain);
        let near = running.filter(|it| !state.is_away(it.node, Some(dc)));
        near.filter(|it| view.is_healthy(it.node, it.id)).count()
    }
}
