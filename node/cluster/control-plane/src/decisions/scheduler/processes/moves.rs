//! Optional moves of processes.
//!
//! A move either spreads a group over more data centers and nodes, or evens out the load without
//! undoing that. Spreading web processes only changes the layout: the next pass finds one process
//! too many, and drops the worst placed. Other moves depend on measurements that may change
//! meanwhile, so the instance records its successor.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use rung_api::StepState;
use rung_proto::{InstanceId, Role};

use super::group::Zone;
use super::host::FULL;
use super::{Group, Host, Layout};
use crate::decisions::instances;
use crate::queries::upgrade;
use crate::queries::view::View;
use crate::state::command::{Command, PlacementCommand};
use crate::state::operation::{Work, app_subject};
use crate::state::{InstanceRecord, State};

/// How long an imbalance must have lasted.
const DELAY_MS: u64 = 60_000;
/// The pause before a process moves again. It is also the time that a successor has to start.
const COOLDOWN_MS: u64 = 600_000;
/// Concurrent moves: this many, plus one for every `NODES_PER_MOVE` nodes.
const MIN_CONCURRENT_MOVES: usize = 4;
const NODES_PER_MOVE: usize = 25;
/// After a move, the target must be this far below the source's former share.
const MIN_GAIN_PERCENT: u64 = 5;
/// The part of a source's measured load that is disregarded as noise.
const NOISE_PERCENT: u64 = 20;
/// A worker that uses this much CPU is busy, even without a job from a queue.
const BUSY_MILLICPUS: u32 = 50;
/// How many of a data center's emptiest nodes are tried, besides those that run the group.
const MAX_TARGETS: usize = 8;
/// Bounds the preview, in which one group's moves can enable those of another.
const MAX_PREVIEW_ROUNDS: usize = 8;

#[derive(Clone, Copy)]
struct Move {
    instance: InstanceId,
    from: usize,
    to: usize,
    /// Whether it spreads web processes, which needs neither a delay nor a record.
    is_immediate: bool,
}

/// The moves that remain until the processes are balanced, regardless of delays and the pause.
pub fn planned_moves(state: &State, view: &View) -> Vec<String> {
    let mut layout = Layout::new(state, view);
    layout.finish_moves();
    let mut search = Search::new(&mut layout, Mode::Preview);
    let rounds = (0..MAX_PREVIEW_ROUNDS).map(|_| search.round(usize::MAX));
    let moves: Vec<_> = rounds.take_while(|moves| !moves.is_empty()).flatten().collect();
    let node = |host: usize| layout.hosts[host].node.id;
    let started = layout.groups.iter().filter_map(|it| it.moving).map(|it| (it.0, it.1.node));
    let planned =
        moves.iter().filter_map(|it| Some((state.instances.get(&it.instance)?, node(it.to))));
    started.chain(planned).map(|(record, to)| record.describe_move(to, state)).collect()
}

/// Whether an operation is changing the group's app.
fn is_changing(group: &Group, state: &State) -> bool {
    let subject = app_subject(&group.app.name);
    state.operations.values().any(|it| !it.state.is_finished() && it.subjects.contains(&subject))
}

/// Whether `ctl move web` has pinned its target, but has not excluded its source yet.
fn is_choosing_source(state: &State) -> bool {
    let running = state.operations.values().filter(|it| !it.state.is_finished());
    running.flat_map(|it| it.steps.iter()).any(|step| {
        step.state == StepState::Waiting
            && matches!(step.work, Work::RoleOff { role: Role::Web, .. })
    })
}

fn is_busy(record: &InstanceRecord, view: &View) -> bool {
    record.process.is_some()
        && view.instance(record.node, record.id).is_some_and(|status| {
            status.held > 0 || status.usage.is_some_and(|it| it.millicpus >= BUSY_MILLICPUS)
        })
}

impl Layout<'_> {
    /// Finishes the moves in progress, and starts further ones.
    pub fn rebalance(&mut self) -> Vec<Command> {
        let (state, view) = (self.state, self.view);
        let mut commands = self.finish_moves();
        let is_starting = |it: &&InstanceRecord| {
            !it.drain
                && view.now_ms.abs_diff(it.placed_ms) < COOLDOWN_MS
                && !view.is_healthy(it.node, it.id)
        };
        let mut budget = MIN_CONCURRENT_MOVES + self.hosts.len() / NODES_PER_MOVE;
        for group in &self.groups {
            let current: u32 = group.present.values().map(|it| it.current).sum();
            let surplus = current.saturating_sub(group.want) + u32::from(group.moving.is_some());
            let all = group.instances.iter().copied().chain(group.moving.map(|it| it.1));
            budget = budget.saturating_sub(all.filter(is_starting).take(surplus as usize).count());
        }
        // An upgrade's health gate needs the web processes to return to the restarted node.
        let is_paused = state.scheduling.paused && upgrade::running(state).is_none();
        if budget > 0 && !is_paused && !is_choosing_source(state) {
            let moves = Search::new(self, Mode::of(state, view)).round(budget);
            commands.extend(moves.iter().filter(|it| !it.is_immediate).map(|it| {
                let (id, to) = (it.instance, self.hosts[it.to].node.id);
                Command::Placement(PlacementCommand::MoveInstance { id, to })
            }));
        }
        commands
    }

    /// Stops one instance of each recorded move whose outcome is known. Until then, the load
    /// counts at the target.
    fn finish_moves(&mut self) -> Vec<Command> {
        let (state, view) = (self.state, self.view);
        let mut commands = Vec::new();
        for group in &self.groups {
            let Some((old, new)) = group.moving else { continue };
            let index = |node| self.hosts.iter().position(|host| host.node.id == node);
            let (Some(from), Some(to)) = (index(old.node), index(new.node)) else { continue };
            if group.count(from) > 0 {
                self.hosts[from].charge(group, -1);
            }
            self.hosts[to].charge(group, 1);
            let loser = if !self.hosts[to].tiers[group.tier].may_keep || is_changing(group, state) {
                Some(new)
            } else if view.is_healthy(new.node, new.id) {
                [old, new].into_iter().find(|it| !is_busy(it, view))
            } else {
                let has_crashed = view.instance(new.node, new.id).is_some_and(instances::is_sick);
                (has_crashed || view.now_ms.abs_diff(new.placed_ms) > COOLDOWN_MS).then_some(new)
            };
            commands.extend(loser.map(|it| Command::DrainInstance { id: it.id }));
        }
        commands
    }
}

/// Which recorded moves may start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Suspended,
    Automatic,
    Requested,
    Preview,
}

impl Mode {
    fn of(state: &State, view: &View) -> Self {
        // Capacity that an operator has just freed may be needed again in a moment.
        let frees = |work: &Work| matches!(work, Work::InstanceCount { .. } | Work::AppGone { .. });
        let was_freed = state.operations.values().any(|operation| {
            let at_ms = operation.finished_ms.unwrap_or(view.now_ms);
            view.now_ms.abs_diff(at_ms) < DELAY_MS
                && operation.steps.iter().any(|step| frees(&step.work))
        });
        if !state.may_rebalance() || upgrade::running(state).is_some() {
            Self::Suspended
        } else if state.scheduling.is_requested(view.now_ms) {
            Self::Requested
        } else if was_freed {
            Self::Suspended
        } else {
            Self::Automatic
        }
    }
}

struct Search<'l, 'a> {
    layout: &'l mut Layout<'a>,
    mode: Mode,
    /// The hosts that accept processes, by data center and tier, the emptiest first.
    targets: Vec<[Vec<usize>; 2]>,
    moved: BTreeSet<InstanceId>,
}

impl<'l, 'a> Search<'l, 'a> {
    fn new(layout: &'l mut Layout<'a>, mode: Mode) -> Self {
        let mut targets = vec![[Vec::new(), Vec::new()]; layout.data_centers];
        for (index, host) in layout.hosts.iter().enumerate() {
            for (targets, tier) in targets[host.dc].iter_mut().zip(&host.tiers) {
                targets.extend(tier.accepts.then_some(index));
            }
        }
        let mut search = Self { layout, mode, targets, moved: BTreeSet::new() };
        (0..search.targets.len()).for_each(|dc| search.sort(dc));
        search
    }

    fn sort(&mut self, dc: usize) {
        for (tier, targets) in self.targets[dc].iter_mut().enumerate() {
            targets.sort_by_cached_key(|index| {
                let host = &self.layout.hosts[*index];
                (!host.is_pinned_with(tier, 0), host.share, host.tiers[tier].penalty, *index)
            });
        }
    }

    /// Visits each group once, starting with those on the fullest nodes.
    fn round(&mut self, budget: usize) -> Vec<Move> {
        let Layout { groups, hosts, .. } = &*self.layout;
        let mut order: Vec<_> = (0..groups.len()).filter(|it| is_settled(&groups[*it])).collect();
        order
            .sort_by_cached_key(|it| Reverse(groups[*it].on.keys().map(|h| hosts[*h].share).max()));
        let mut moves = Vec::new();
        for index in order {
            let earlier = moves.len();
            while moves.len() < budget
                && let Some(next) = self.best_move(&self.layout.groups[index])
            {
                let (group, hosts) = (&mut self.layout.groups[index], &mut self.layout.hosts);
                let is_recorded = !next.is_immediate && self.mode != Mode::Preview;
                // A recorded move is the only move of its group.
                if is_recorded && moves.len() > earlier {
                    break;
                } else if is_recorded {
                    hosts[next.from].charge(group, -1);
                    hosts[next.to].charge(group, 1);
                } else {
                    group.plan(hosts, next.from, group.count(next.from) - 1);
                    group.plan(hosts, next.to, group.count(next.to) + 1);
                }
                self.sort(self.layout.hosts[next.from].dc);
                self.sort(self.layout.hosts[next.to].dc);
                self.moved.insert(next.instance);
                moves.push(next);
                if is_recorded {
                    break;
                }
            }
        }
        moves
    }

    /// The best host in a data center for another process, and whether the process fits there.
    fn target(&self, group: &Group, dc: usize) -> Option<(usize, bool)> {
        let hosts = &self.layout.hosts;
        let eligible = self.targets[dc][group.tier].iter();
        let eligible =
            eligible.filter(|it| group.may_start_on(hosts, **it) && !group.avoids(&hosts[**it]));
        let mut best = None;
        for &index in eligible.take(group.on.len() + MAX_TARGETS) {
            let (host, count) = (&hosts[index], group.count(index));
            let fits = host.fits(host.load.plus(group.demand, 1));
            if fits && count == 0 {
                return Some((index, true));
            }
            let cost = (count == group.want, !fits, count);
            if best.is_none_or(|(lowest, _)| cost < lowest) {
                best = Some((cost, (index, fits)));
            }
        }
        best.map(|(_, target)| target)
    }

    fn best_move(&self, group: &Group) -> Option<Move> {
        let hosts = &self.layout.hosts;
        let mut in_dc = vec![0_u32; self.targets.len()];
        group.on.iter().for_each(|(host, count)| in_dc[hosts[*host].dc] += count);
        let dcs = in_dc.iter().filter(|count| **count > 0).count();
        let sources = group.on.iter().filter(|(it, _)| hosts[**it].tiers[group.tier].accepts);
        let sources = sources.filter(|(it, _)| group.zone(hosts[**it].dc) == Zone::Home);
        let sources: Vec<_> =
            sources.map(|(it, count)| (*it, *count, pressure(&hosts[*it], group))).collect();
        let mut options = Vec::new();
        let at_home = (0..in_dc.len()).filter(|dc| group.zone(*dc) == Zone::Home);
        for (to, fits) in at_home.filter_map(|dc| self.target(group, dc)) {
            let (target, there) = (&hosts[to], group.count(to));
            let after = target.share_of(target.load.plus(group.demand, 1));
            for &(from, here, (before, is_overcommitted)) in &sources {
                let source = &hosts[from];
                let left = in_dc[source.dc] - 1;
                let joined = in_dc[target.dc] - u32::from(source.dc == target.dc);
                let redundancy = redundancy(dcs, left, joined)
                    .then_with(|| redundancy(group.on.len(), here - 1, there));
                if from == to || redundancy.is_lt() {
                    continue;
                }
                let old = (group.dc_cost(source.dc, left), here - 1);
                let new = (group.dc_cost(target.dc, joined), there);
                let spread = old.cmp(&new).then_with(|| {
                    target.is_pinned_with(group.tier, 0).cmp(&source.is_pinned_with(group.tier, 1))
                });
                let spreads = redundancy.is_gt() || (spread.is_gt() && fits);
                let may_balance = fits && spread.is_ge();
                let relieves = is_overcommitted && (fits || spread.is_ge());
                if spreads || (after < before && (may_balance || relieves)) {
                    let penalty = target.tiers[group.tier].penalty;
                    let order = (Reverse((old, source.share)), new, after, penalty);
                    options.push((!spreads, order, from, to));
                }
            }
        }
        options.sort_unstable();
        options.into_iter().find_map(|(balances, _, from, to)| {
            let is_immediate = !balances && group.process.is_none();
            let (source, target) = (&hosts[from], &hosts[to]);
            if !is_immediate && !self.is_due(group, source, target) {
                return None;
            }
            let instance = group.instances.iter().find(|it| {
                it.node == source.node.id
                    && !it.drain
                    && !self.moved.contains(&it.id)
                    && (is_immediate || self.may_move(group, it))
            })?;
            Some(Move { instance: instance.id, from, to, is_immediate })
        })
    }

    /// Whether the imbalance has lasted. Measurements need no delay, because they are averages.
    fn is_due(&self, group: &Group, source: &Host, target: &Host) -> bool {
        let view = self.layout.view;
        match self.mode {
            Mode::Suspended => false,
            Mode::Requested | Mode::Preview => true,
            Mode::Automatic => {
                view.is_since(target.node.id, DELAY_MS)
                    && view.now_ms.abs_diff(source.last_placed_ms) >= DELAY_MS
                    && group.process.is_none_or(|worker| reports_jobs(group, worker, view))
            }
        }
    }

    fn may_move(&self, group: &Group, record: &InstanceRecord) -> bool {
        let Layout { state, view, .. } = *self.layout;
        let has_rested = record.moved_ms.is_none_or(|at_ms| {
            view.now_ms.abs_diff(at_ms) >= COOLDOWN_MS
                || state.scheduling.requested_ms.is_some_and(|requested| at_ms < requested)
        });
        view.is_healthy(record.node, record.id)
            && !is_busy(record, view)
            && (self.mode == Mode::Preview || (has_rested && !is_changing(group, state)))
    }
}

/// Whether a group runs exactly as planned, and may briefly have an additional process.
fn is_settled(group: &Group) -> bool {
    let is_stable = group.present.values().all(|it| it.outdated == 0 && it.places == it.current);
    is_stable
        && group.want > 0
        && group.present.values().map(|it| it.current).sum::<u32>() == group.want
        && group.app.targets.values().all(|release| Some(*release) == group.app.current)
        && group.moving.is_none()
        && !group.stops_first()
}

/// Whether a worker consumes the cluster's queues. Jobs from any other source are invisible.
fn reports_jobs(group: &Group, worker: &str, view: &View) -> bool {
    let queues = view.soft.values().flat_map(|soft| &soft.queues);
    let mut consumers = queues.filter(|it| it.app == group.app.name).flat_map(|it| &it.consumed_by);
    group.app.configured_queues(worker).is_some()
        || consumers.any(|id| group.instances.iter().any(|it| it.id == *id))
}

/// Whether a move gains or loses the second of a group's failure domains. It leaves `left`
/// processes behind in one domain, and joins `joined` in another.
fn redundancy(domains: usize, left: u32, joined: u32) -> Ordering {
    (domains + usize::from(joined == 0) - usize::from(left == 0) > 1).cmp(&(domains > 1))
}

/// The share that a target must stay below for a clear gain, and whether the source is clearly
/// overcommitted. A resource counts only if the process uses a substantial part of it.
fn pressure(source: &Host, group: &Group) -> (u64, bool) {
    if source.is_ample_for(&group.app.name) {
        return (0, false);
    }
    let (all, measured) = (source.shares(source.load), source.shares(source.measured));
    let own = source.shares(group.demand);
    let certain = |resource: usize| {
        if own[resource].saturating_mul(2 * source.load.processes) < all[resource] {
            return 0;
        }
        all[resource].saturating_sub(measured[resource] / 100 * NOISE_PERCENT)
    };
    let physical = certain(0).max(certain(1));
    let share = physical.max(certain(2));
    (share - share / (100 / MIN_GAIN_PERCENT), physical > FULL)
}
