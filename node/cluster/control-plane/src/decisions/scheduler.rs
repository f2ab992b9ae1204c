//! Decides which nodes hold replicas, primaries and processes; see `docs/design/scheduler.md`.
//!
//! A pass builds a model of each pool and plans moves in it, in order of priority. It proposes the
//! moves that may start now, and plans the others again in the next pass.

mod balance;
mod model;
pub(crate) mod pool;
mod primaries;
pub mod processes;
mod replicas;

use rung_proto::{Code, Failure, NodeId, Role};

use crate::queries::databases::is_to_vote;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::{Command, SchedulerCommand};
use crate::state::operation::Work;
use crate::state::rules::rules;
use model::{Cluster, Pool, Reason};
pub(crate) use primaries::has_failed_handover;

/// How long an imbalance must last, and a node must be up, before an optional move.
const DELAY_MS: u64 = 60_000;
/// The moves of each kind that one pass plans in a pool.
const MAX_MOVES: usize = 32;
/// The same for `ctl rebalance --dry-run`.
const MAX_PREVIEW: usize = 200;

/// Plans the pool of one role, or all pools.
fn plan(
    only: Option<Role>,
    max_moves: usize,
    state: &State,
    view: &View,
    mut visit: impl FnMut(&Pool),
) {
    if state.databases.is_empty() {
        return;
    }
    let mut cluster = Cluster::new(state, view);
    let roles = Role::ALL.into_iter().filter(|role| rules(*role).holds_copies);
    for role in roles.filter(|role| only.is_none_or(|only| only == *role)) {
        let Some(mut pool) = Pool::new(role, &mut cluster) else { continue };
        pool.repair(max_moves);
        pool.direct_primaries(max_moves);
        pool.shed(max_moves);
        pool.gather_majorities(max_moves);
        pool.balance_replicas(max_moves);
        pool.balance_primaries(max_moves);
        visit(&pool);
        if max_moves != MAX_PREVIEW {
            cluster.forget_waiting_moves();
        }
    }
}

/// The changes of replica sets and pools that the leader should propose now.
pub(crate) fn changes(state: &State, view: &View) -> Vec<Command> {
    let mut commands = Vec::new();
    plan(None, MAX_MOVES, state, view, |pool| {
        commands.extend(pool.commands.iter().cloned());
        let (role, before) = (pool.role, state.scheduling.pool(pool.role));
        let mut record = before;
        if pool.has_grown {
            record.size = record.size.max(pool.members().count() as u32);
        }
        let is_uneven = pool.moves.iter().any(|it| it.reason == Reason::Balance);
        let since = before.uneven_since_ms.unwrap_or(view.now_ms).min(view.now_ms);
        // Shards that are moving are not planned, so the imbalance may only seem to be gone.
        if is_uneven || !pool.shards.iter().any(|shard| shard.is_moving()) {
            record.uneven_since_ms = is_uneven.then_some(since);
        }
        if record != before {
            commands.push(SchedulerCommand::SetPool { role, record }.into());
        }
    });
    if is_awaited(None, state) && !state.scheduling.is_requested(view.now_ms) {
        commands.push(SchedulerCommand::Request.into());
    }
    commands
}

/// Whether an operation waits for the balance of one pool, or with `None` of the whole cluster.
fn is_awaited(role: Option<Role>, state: &State) -> bool {
    let running = state.operations.values().filter(|it| !it.state.is_finished());
    running.filter_map(|it| it.current_step()).any(|(_, step)| step.work == Work::Balanced { role })
}

/// Describes the moves that would balance the cluster.
pub(crate) fn preview(state: &State, view: &View) -> Vec<String> {
    let mut moves = Vec::new();
    plan(None, MAX_PREVIEW, state, view, |pool| {
        moves.extend(pool.moves.iter().map(|it| it.description.clone()));
    });
    moves.extend(processes::planned_moves(state, view));
    moves
}

/// Describes the replicas that no node has room for.
pub fn shortages(state: &State, view: &View) -> Vec<String> {
    let mut shortages = Vec::new();
    plan(None, MAX_MOVES, state, view, |pool| shortages.extend(pool.shortages.iter().cloned()));
    shortages
}

/// The first thing that `find` waits for in a planned pool.
fn wait_for(
    role: Option<Role>,
    state: &State,
    view: &View,
    find: impl Fn(&Pool) -> Option<String>,
) -> Progress {
    let mut pending = None;
    plan(role, MAX_MOVES, state, view, |pool| pending = pending.take().or_else(|| find(pool)));
    pending.map_or(Progress::Reached, Progress::Waiting)
}

/// Whether every shard of a role has exactly its wanted replicas.
pub(crate) fn replicated(role: Role, state: &State, view: &View) -> Progress {
    wait_for(Some(role), state, view, |pool| pool.pending(|reason| reason == Reason::Required))
}

/// Whether no move is left in one pool, or in the whole cluster.
pub(crate) fn balanced(role: Option<Role>, state: &State, view: &View) -> Progress {
    if role.is_none() && state.scheduling.paused {
        let failure = Failure::new(Code::Precondition, "rebalancing was turned off");
        return Progress::Failed(failure.next("run `ctl rebalance on` to continue"));
    }
    match wait_for(role, state, view, |pool| pool.pending(|_| true)) {
        Progress::Reached if role.is_none() => {
            let next = processes::planned_moves(state, view).into_iter().next();
            next.map_or(Progress::Reached, Progress::Waiting)
        }
        progress => progress,
    }
}

/// Whether a node serves every replica that it should have, with its vote.
pub(crate) fn replicas_on(role: Role, node: NodeId, state: &State, view: &View) -> Progress {
    wait_for(Some(role), state, view, |pool| {
        let mut assigned = pool.shards.iter().filter(|shard| shard.set.keeps(node));
        let late = assigned.find(|shard| {
            let lacks_vote = shard.primary.is_some_and(|(_, status)| {
                !status.voters.contains(&node)
                    && is_to_vote(node, shard.record, status, state, view)
            });
            !shard.is_ready(node) || lacks_vote
        });
        late.map(|shard| format!("its replica of {shard} is catching up"))
    })
}
