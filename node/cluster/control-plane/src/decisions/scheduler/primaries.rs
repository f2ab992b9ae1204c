//! Handovers of primaries: away from cut links, to an app's home or an operator's choice, and for balance.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::DELAY_MS;
use super::model::{Pool, Reason, Shard};
use crate::state::ReplicaSet;

/// How long a handover may take before it is abandoned.
const TIMEOUT_MS: u64 = 15_000;

/// The shards that a node leads. `None` counts, but does not move.
type Primaries = Vec<Option<usize>>;

/// The handover of a shard between two nodes.
#[derive(Clone, Copy)]
struct Handover {
    shard: usize,
    from: usize,
    to: usize,
}

/// Whether the latest handover timed out, and the next one is not due yet.
pub(crate) fn has_failed_handover(set: &ReplicaSet, now_ms: u64) -> bool {
    set.handover.is_none() && now_ms.abs_diff(set.handover_ms) <= 2 * TIMEOUT_MS
}

impl Pool<'_, '_> {
    /// Ends handovers, and starts those that do not depend on the balance.
    pub(super) fn direct_primaries(&mut self, max_moves: usize) {
        let limit = self.commands.len() + max_moves;
        for index in 0..self.shards.len() {
            let shard = &self.shards[index];
            if shard.is_planned || self.commands.len() >= limit {
                continue;
            }
            if let Some(to) = shard.set.handover {
                let is_done = shard.leader() == Some(to);
                if is_done || self.since_handover(shard) > TIMEOUT_MS {
                    let handover_ms = if is_done { 0 } else { shard.set.handover_ms };
                    let set = ReplicaSet { handover: None, handover_ms, ..shard.set.clone() };
                    self.place(index, set, Reason::Required);
                }
            } else if let Some((to, reason)) = self.better_primary(shard) {
                self.hand_over(index, to, reason);
            }
        }
    }

    fn better_primary(&self, shard: &Shard) -> Option<(usize, Reason)> {
        let (leader, status) = shard.primary?;
        let from = self.cluster.index(leader)?;
        if self.cluster.nodes[from].cut_links > 0 && shard.record.preferred.is_none() {
            let voters = status.voters.iter().copied().collect();
            let is_able = |node| shard.set.keeps(node) && shard.is_ready(node);
            let to = self.cluster.links.better_leader(leader, &voters, is_able)?;
            return Some((self.cluster.index(to)?, Reason::Required));
        }
        if self.is_chosen(shard, from) {
            return None;
        }
        if self.cluster.state.is_away(leader, shard.home) {
            let now_ms = self.cluster.view.now_ms;
            let is_due = !shard.is_locked && !has_failed_handover(&shard.set, now_ms);
            let suitable =
                self.successors(shard).filter(|it| is_due && self.is_suitable(shard, *it));
            let to = suitable.min_by_key(|it| (!self.is_chosen(shard, *it), *it))?;
            return Some((to, Reason::Required));
        }
        Some((*self.optional_successors(shard).first()?, Reason::Handover))
    }

    /// Evens out the hot primaries of all pools, and then the number of primaries in this one.
    pub(super) fn balance_primaries(&mut self, max_moves: usize) {
        if self.shards.iter().any(|shard| shard.is_hot) {
            let mut led = self.primaries(|shard| shard.is_hot);
            for (led, node) in led.iter_mut().zip(&self.cluster.nodes) {
                led.retain(Option::is_some);
                led.resize(node.hot_primaries, None);
            }
            self.even_out(led, max_moves);
        }
        self.even_out(self.primaries(|shard| !shard.is_hot), max_moves);
    }

    fn primaries(&self, may_move: fn(&Shard) -> bool) -> Vec<Primaries> {
        let mut led = vec![Vec::new(); self.shares.len()];
        for (index, shard) in self.shards.iter().enumerate() {
            let node = shard.next_leader().and_then(|node| self.cluster.index(node));
            if let Some(node) = node.filter(|_| !shard.store.is_inactive()) {
                led[node].push(may_move(shard).then_some(index));
            }
        }
        led
    }

    /// A node may share no shard with an underused one, so a primary is passed along a chain.
    fn even_out(&mut self, mut led: Vec<Primaries>, max_moves: usize) {
        let limit = self.moves.len() + max_moves;
        while self.moves.len() < limit
            && let Some(chain) = self.find_chain(&led)
        {
            let mut is_started = true;
            for Handover { shard, from, to } in chain {
                // Without the handover that follows it, one would only shift the imbalance.
                self.shards[shard].is_planned |= !is_started;
                is_started = self.hand_over(shard, to, Reason::Handover);
                led[from].retain(|it| *it != Some(shard));
                led[to].push(Some(shard));
                if is_started && self.shards[shard].is_hot {
                    self.cluster.nodes[from].hot_primaries = led[from].len();
                    self.cluster.nodes[to].hot_primaries = led[to].len();
                }
            }
        }
    }

    /// A shortest chain to a node that has two primaries fewer, with the last handover first.
    fn find_chain(&self, led: &[Primaries]) -> Option<Vec<Handover>> {
        let mut sources: Vec<usize> = self.members().collect();
        sources.sort_by_key(|node| Reverse(led[*node].len()));
        let min = led[*sources.last()?].len();
        // A node that was no use to one source is none to the later, less loaded ones.
        let mut is_seen = vec![false; led.len()];
        let mut reached_by: Vec<Option<Handover>> = vec![None; led.len()];
        for source in sources.into_iter().take_while(|node| led[*node].len() >= min + 2) {
            if std::mem::replace(&mut is_seen[source], true) {
                continue;
            }
            let mut queue = VecDeque::from([source]);
            while let Some(from) = queue.pop_front() {
                let handovers = led[from].iter().flatten().flat_map(|&shard| {
                    let successors = self.optional_successors(&self.shards[shard]);
                    successors.into_iter().map(move |to| Handover { shard, from, to })
                });
                let mut handovers: Vec<_> = handovers.filter(|it| !is_seen[it.to]).collect();
                let dc = |node: usize| self.cluster.nodes[node].dc;
                handovers.sort_by_key(|it| (led[it.to].len(), dc(it.to) != dc(from)));
                for handover in handovers {
                    if led[handover.to].len() + 2 <= led[source].len() {
                        let chain = std::iter::successors(Some(handover), |it| reached_by[it.from]);
                        return Some(chain.collect());
                    }
                    if !std::mem::replace(&mut is_seen[handover.to], true) {
                        reached_by[handover.to] = Some(handover);
                        queue.push_back(handover.to);
                    }
                }
            }
        }
        None
    }

    /// The voters that can take over from the primary.
    fn successors(&self, shard: &Shard) -> impl Iterator<Item = usize> {
        let voters = shard.primary.iter().flat_map(|(_, status)| &status.voters).copied();
        let others = voters.filter(|node| shard.leader() != Some(*node) && shard.set.keeps(*node));
        others.filter(|node| shard.is_ready(*node)).filter_map(|node| self.cluster.index(node))
    }

    /// The successors to which an optional handover is allowed.
    fn optional_successors(&self, shard: &Shard) -> Vec<usize> {
        let is_held = shard.is_busy || shard.is_locked || shard.is_planned;
        if is_held || !shard.is_settled || self.since_handover(shard) < DELAY_MS {
            return Vec::new();
        }
        let suitable = self.successors(shard).filter(|node| self.is_suitable(shard, *node));
        suitable.filter(|node| self.is_chosen(shard, *node)).collect()
    }

    fn is_suitable(&self, shard: &Shard, node: usize) -> bool {
        self.shares[node].is_open
            && self.cluster.nodes[node].cut_links == 0
            && !self.cluster.state.is_away(self.id(node), shard.home)
    }

    /// Whether a primary on this node agrees with the operator's choice, or else the app's home.
    fn is_chosen(&self, shard: &Shard, node: usize) -> bool {
        let record = self.cluster.nodes[node].record;
        match shard.set.primary {
            Some(primary) => primary == record.id,
            None if shard.home.is_some() => !self.cluster.state.is_away(record.id, shard.home),
            None => shard.set.home.as_ref().is_none_or(|dc| *dc == record.dc),
        }
    }

    fn since_handover(&self, shard: &Shard) -> u64 {
        self.cluster.view.now_ms.abs_diff(shard.set.handover_ms)
    }

    fn hand_over(&mut self, shard: usize, to: usize, reason: Reason) -> bool {
        let (handover, handover_ms) = (Some(self.id(to)), self.cluster.view.now_ms);
        let set = ReplicaSet { handover, handover_ms, ..self.shards[shard].set.clone() };
        self.place(shard, set, reason)
    }
}
