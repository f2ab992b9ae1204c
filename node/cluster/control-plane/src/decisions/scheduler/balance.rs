//! Moves of replicas from full and heavily loaded nodes, and to the main data center.

use rung_proto::NodeId;

use super::model::{Pool, Reason, Shard};
use crate::state::rules::{FULL, ROOMY};

/// The least gain of an optional move, as parts of the source's load and of the replica's.
const MIN_GAIN: f64 = 0.04;
const MIN_GAIN_OF_REPLICA: f64 = 0.25;
/// The emptiest nodes of each data center that are tried as targets.
const TARGETS: usize = 6;

/// Whether a replica that adds `cost` leaves the target clearly below the source's present load.
fn is_clear_gain(source: f64, target: f64, cost: f64) -> bool {
    source - target - cost >= (source * MIN_GAIN).max(cost * MIN_GAIN_OF_REPLICA)
}

impl Pool<'_, '_> {
    /// Moves the largest replicas off nodes whose disk is filling.
    pub(super) fn shed(&mut self, max_moves: usize) {
        let limit = self.moves.len() + max_moves;
        for from in 0..self.shares.len() {
            while self.cluster.nodes[from].free_share(0.0) < FULL && self.moves.len() < limit {
                let Some((shard, to)) = self.largest_move(from) else { break };
                if self.move_replica(shard, from, to, Reason::Required) {
                    self.admit(to);
                }
            }
        }
    }

    fn largest_move(&self, from: usize) -> Option<(usize, usize)> {
        let (nodes, may_grow) = (&self.cluster.nodes, self.may_grow());
        let mut targets: Vec<usize> = (0..nodes.len()).collect();
        targets.retain(|to| {
            let share = &self.shares[*to];
            // A node that has just joined has not reported its disk, which may be as full.
            let has_space = nodes[*to].host.disk_total > 0 && nodes[*to].free_share(0.0) >= ROOMY;
            share.is_open && (share.is_member || may_grow) && has_space
        });
        targets.sort_by(|a, b| nodes[*b].free.total_cmp(&nodes[*a].free));
        let mut shards = self.shares[from].shards.clone();
        shards.sort_by(|a, b| self.shards[*b].bytes.total_cmp(&self.shards[*a].bytes));
        shards.into_iter().find_map(|index| {
            let shard = &self.shards[index];
            let can_start = shard.primary.is_some() && shard.set.leaving.is_empty();
            let fits = |to: &&usize| {
                nodes[**to].free_share(shard.bytes) >= ROOMY && self.may_move(shard, from, **to)
            };
            can_start.then(|| targets.iter().find(fits)).flatten().map(|to| (index, *to))
        })
    }

    /// Moves a replica of each shard that has its majority outside the main data center.
    pub(super) fn gather_majorities(&mut self, max_moves: usize) {
        let limit = self.moves.len() + max_moves;
        for shard in 0..self.shards.len() {
            if self.moves.len() < limit
                && let Some((from, to)) = self.move_to_main_dc(&self.shards[shard])
                && self.move_replica(shard, from, to, Reason::Balance)
            {
                self.admit(to);
            }
        }
    }

    fn move_to_main_dc(&self, shard: &Shard) -> Option<(usize, usize)> {
        let (main_dc, nodes) = (self.cluster.main_dc?, &self.cluster.nodes);
        let mut sources = self.cluster.indexes_of(shard.set.staying());
        let count = sources.len();
        sources.retain(|node| nodes[*node].dc != main_dc);
        let is_free = shard.is_settled && !shard.is_planned && shard.set.pinned.is_empty();
        if !is_free || count < 3 || sources.len() * 2 <= count {
            return None;
        }
        let targets = (0..nodes.len()).filter(|to| {
            let (node, share) = (&nodes[*to], &self.shares[*to]);
            let accepts = share.is_open && (share.is_member || self.may_grow());
            accepts && node.dc == main_dc && node.free_share(shard.bytes) >= ROOMY
        });
        sources.retain(|node| shard.next_leader() != Some(self.id(*node)));
        let moves = targets.flat_map(|to| sources.iter().map(move |from| (*from, to)));
        let allowed = moves.filter(|(from, to)| self.may_move(shard, *from, *to));
        allowed.min_by_key(|(_, to)| (!self.shares[*to].is_member, self.shares[*to].load as u64))
    }

    /// Moves replicas from the fullest members to the emptiest. Each move evens out the pool, or
    /// evens out the nodes' whole load at no cost to the pool, so the process ends.
    pub(super) fn balance_replicas(&mut self, max_moves: usize) {
        let mut nodes: Vec<usize> = self.members().filter(|it| self.shares[*it].is_open).collect();
        let mut is_done = vec![false; self.shares.len()];
        for _ in 0..max_moves {
            nodes.sort_by_key(|it| {
                (self.shares[*it].load as u64, self.cluster.nodes[*it].load() as u64)
            });
            let mut taken = vec![0; self.cluster.data_centers];
            let mut targets = nodes.clone();
            targets.retain(|node| {
                let node = &self.cluster.nodes[*node];
                taken[node.dc] += usize::from(node.free_share(0.0) >= ROOMY);
                taken[node.dc] <= TARGETS && node.cut_links == 0
            });
            let found = nodes.iter().rev().find_map(|from| {
                let to = |to: &usize| Some((self.best_shard(*from, *to)?, *from, *to));
                let found = if is_done[*from] { None } else { targets.iter().find_map(to) };
                is_done[*from] = found.is_none();
                found
            });
            let Some((shard, from, to)) = found else { return };
            self.move_replica(shard, from, to, Reason::Balance);
        }
    }

    /// The replica whose move best evens out two nodes, if the gain is clear.
    fn best_shard(&self, from: usize, to: usize) -> Option<usize> {
        let (source, target) = (&self.shares[from], &self.shares[to]);
        let gap = source.load - target.load;
        let (giver, taker) = (&self.cluster.nodes[from], &self.cluster.nodes[to]);
        let is_gain = |bytes: f64| {
            // How much less of its pool the replica shares a node with. A byte allows for rounding.
            let relief = gap - source.cost(bytes);
            relief > 1.0 && is_clear_gain(source.load, target.load, target.cost(bytes))
                || relief > -1.0 && is_clear_gain(giver.load(), taker.load(), taker.cost(bytes))
        };
        if !is_gain(0.0) {
            return None;
        }
        // Where all disks are short of space, a target need only be as good as the source.
        let min_free = ROOMY.min(self.cluster.nodes[from].free_share(0.0) - 0.01);
        let leaves_main_dc = self.cluster.main_dc == Some(giver.dc) && taker.dc != giver.dc;
        let rank = |index: &usize| {
            let shard = &self.shards[*index];
            let (cost, leads) = (target.cost(shard.bytes), shard.leader() == Some(self.id(from)));
            let is_free = shard.is_settled && shard.set.handover.is_none();
            let fits = self.cluster.nodes[to].free_share(shard.bytes) >= min_free;
            let keeps_majority = !leaves_main_dc || shard.set.staying().count() < 3;
            let is_allowed = is_free && fits && keeps_majority && !(leads && shard.is_busy);
            (is_allowed && is_gain(shard.bytes) && self.may_move(shard, from, to))
                .then(|| (!leads, !shard.is_planned, cost.min(gap - cost) as u64, *index))
        };
        source.shards.iter().filter_map(rank).max().map(|(.., index)| index)
    }

    /// Whether a move respects pins, and keeps the spread over data centers.
    fn may_move(&self, shard: &Shard, from: usize, to: usize) -> bool {
        let (set, nodes) = (&shard.set, &self.cluster.nodes);
        let (from, to) = (&nodes[from], &nodes[to]);
        let is_pinned = set.pinned.contains(&from.record.id) || set.primary == Some(from.record.id);
        if shard.is_locked || is_pinned || set.replicas.contains(&to.record.id) {
            return false;
        }
        let in_dc = |dc: usize, witness: Option<NodeId>| {
            let members = set.staying().chain(witness).filter_map(|node| self.cluster.index(node));
            members.filter(|node| nodes[*node].dc == dc).count()
        };
        let is_spread = |witness| in_dc(to.dc, witness) < in_dc(from.dc, witness);
        let leaves_home =
            || set.home.as_ref() == Some(&from.record.dc) && in_dc(from.dc, None) == 1;
        let is_away = |node| self.is_away(shard, node);
        let has_spare_at_home = || {
            self.cluster.main_dc == Some(to.dc)
                && shard.leader() != Some(from.record.id)
                && in_dc(from.dc, None) > 1
        };
        (from.dc == to.dc || is_spread(None) && is_spread(shard.record.witness) && !leaves_home())
            && (is_away(from.record.id) || !is_away(to.record.id) || has_spare_at_home())
            && !shard.has_failed(to.record.id)
            && to.fits(shard)
            && shard.can_run(to.record.id, self.cluster)
    }

    fn move_replica(&mut self, shard: usize, from: usize, to: usize, reason: Reason) -> bool {
        let mut set = self.shards[shard].set.clone();
        set.replicas.insert(self.id(to));
        set.leaving.insert(self.id(from));
        self.place(shard, set, reason)
    }
}
