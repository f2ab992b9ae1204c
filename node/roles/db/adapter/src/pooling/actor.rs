//! The actor that publishes this node's demand for sessions, and resizes its pools to their shares.
//!
//! Every node computes the same division from soft state, so no transaction waits for another node
//! and a failover changes nothing. While nodes disagree, the server may refuse a session at
//! `max_connections`, and the pool retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::soft::{PoolDemand, PoolKind};
use rung_control_plane::State;
use rung_db::Server;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use super::budget::Budget;
use super::max_connections;
use crate::DbRole;

const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// A pool grows after this many samples, in which the other busy nodes shrink theirs.
const GROWTH_SAMPLES: usize = 3;
/// A claim outlasts its peak by one to two such periods, because each change goes to every node.
const CLAIM_PERIOD: Duration = Duration::from_secs(15);

type PoolId = (String, PoolKind);

pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let role = Arc::clone(role);
    ChildSpec::actor("pools", move |cx| {
        cx.watch(role.host.control.watch_state(), || Message::StateChanged);
        cx.notify(Message::Sample);
        let timer = cx.timer(|| Message::Sample);
        Pools { role: Arc::clone(&role), claims: BTreeMap::new(), timer }
    })
}

enum Message {
    StateChanged,
    Sample,
}

struct Pools {
    role: Arc<DbRole>,
    claims: BTreeMap<PoolId, Claim>,
    /// Set while any budget is scarce.
    timer: Timer,
}

impl Actor for Pools {
    type Message = Message;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        if let Message::StateChanged = message {
            self.timer.set_at_most(BUSY_INTERVAL);
            return Ok(());
        }
        let state = self.role.host.control.state();
        let (budgets, server) = (scarce_budgets(&state), self.role.port.server());
        let demands = server.map(|it| self.resize(&it, &state, &budgets)).unwrap_or_default();
        if !budgets.is_empty() {
            self.timer.set_tick(if demands.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL });
        }
        if self.role.host.soft.mine().pool_demands != demands {
            self.role.host.soft.update(|mine| mine.pool_demands = demands);
        }
        Ok(())
    }
}

impl Pools {
    fn resize(
        &mut self,
        server: &Server,
        state: &State,
        budgets: &[(PoolId, Budget)],
    ) -> Vec<PoolDemand> {
        let (view, now) = (self.role.host.view(), Instant::now());
        let peers = state.nodes.keys().filter(|it| **it != self.role.host.id);
        let (mut previous, mut demands) = (std::mem::take(&mut self.claims), Vec::new());
        for (id @ (database, kind), budget) in budgets {
            let reports = peers.clone().map(|node| {
                let soft = view.soft.get(node).filter(|_| view.is_up(*node))?;
                soft.pool_demands.iter().find(|it| it.database == *database && it.kind == *kind)
            });
            let others = Vec::from_iter(reports.clone().map(|it| it.map_or(0, |it| it.wanted)));
            let unreleased = reports.flatten().map(|it| it.excess).sum();
            let new = || Claim::new(budget.equal_share(state.nodes.len()), now);
            let mut claim = previous.remove(id).unwrap_or_else(new);
            let size = claim.resize(budget.share(claim.wanted(), &others), unreleased);
            let load = server.proxy.resize_pools(database, *kind, Some(size));
            claim.record(load.peak, budget.max_share, now);
            if let wanted @ 1.. = claim.wanted() {
                let (database, kind) = id.clone();
                demands.push(PoolDemand { database, kind, wanted, excess: load.excess });
            }
            self.claims.insert(id.clone(), claim);
        }
        for (database, kind) in previous.into_keys() {
            server.proxy.resize_pools(&database, kind, None);
        }
        demands
    }
}

/// The budgets that are too small to give every node the maximum.
fn scarce_budgets(state: &State) -> Vec<(PoolId, Budget)> {
    let mut budgets = Vec::new();
    for database in state.sql_databases() {
        let (name, max) = (&database.name, max_connections(database));
        let Some(db) = state.apps.get(name).and_then(|app| app.manifest()?.db) else { continue };
        if db.pool.is_some_and(|pool| pool.size.is_none()) {
            budgets.push(((name.clone(), PoolKind::Transactions), Budget::transactions(max)));
        }
        if db.replica_reads {
            budgets.push(((name.clone(), PoolKind::ReplicaReads), Budget::replica_reads(max)));
        }
    }
    budgets.retain(|(_, budget)| budget.equal_share(state.nodes.len()) < budget.max_share);
    budgets
}

/// This node's recent demand for one budget, and its recent shares.
struct Claim {
    /// The demand of the previous period, and of the current one.
    demands: [usize; 2],
    period_start: Instant,
    shares: [usize; GROWTH_SAMPLES],
    size: usize,
}

impl Claim {
    fn new(size: usize, now: Instant) -> Self {
        Self { demands: [0; 2], period_start: now, shares: [size; GROWTH_SAMPLES], size }
    }

    fn wanted(&self) -> usize {
        self.demands[0].max(self.demands[1])
    }

    /// Claims a quarter more than the peak, so that a pool grows before its clients wait.
    fn record(&mut self, peak: usize, max: usize, now: Instant) {
        if now >= self.period_start + CLAIM_PERIOD {
            (self.demands, self.period_start) = ([self.demands[1], 0], now);
        }
        self.demands[1] = self.demands[1].max(peak + peak.div_ceil(4)).min(max);
    }

    /// Returns the pool's size. It does not grow into sessions that other nodes still hold.
    fn resize(&mut self, share: usize, unreleased: usize) -> usize {
        self.shares.rotate_right(1);
        self.shares[0] = share;
        let share = self.shares.into_iter().fold(share, usize::min);
        self.size = self.size.clamp(share.saturating_sub(unreleased), share);
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_shrinks_at_once_and_grows_when_the_others_have_shrunk() {
        let mut claim = Claim::new(5, Instant::now());
        let samples = [(40, 0), (40, 0), (40, 60), (40, 10), (40, 0), (40, 20), (8, 0)];
        let sizes = samples.map(|(share, unreleased)| claim.resize(share, unreleased));
        assert_eq!(sizes, [5, 5, 5, 30, 40, 40, 8]);
    }

    #[test]
    fn a_claim_expires_after_its_peak() {
        let start = Instant::now();
        let mut claim = Claim::new(5, start);
        let wanted = [(0, 8), (0, 900), (1, 1), (2, 0), (3, 0)].map(|(period, peak)| {
            claim.record(peak, 50, start + CLAIM_PERIOD * period);
            claim.wanted()
        });
        assert_eq!(wanted, [10, 50, 50, 2, 0]);
    }
}
