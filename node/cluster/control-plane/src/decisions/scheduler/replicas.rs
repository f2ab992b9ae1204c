//! The required changes of replica sets: new shards, lost and leaving nodes, counts, pins and
//! data centers.

use std::collections::BTreeSet;

use rung_proto::NodeId;

use super::model::{Cluster, Pool, Reason, Shard};
use crate::queries::databases::{MAX_VOTERS, copies, postgres};
use crate::queries::roles::is_lost;
use crate::queries::storage::is_on_probation;
use crate::state::rules::{FULL, ROOMY};
use crate::state::{Pin, ReplicaSet};

/// A node's claim to a replica, from strongest to weakest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    PinnedPrimary,
    Pinned,
    Pool,
    /// PostgreSQL has no witness, so it uses other nodes where the pool has too few.
    Outside,
    /// A lost replica keeps its vote and its data until it can be replaced.
    Lost,
}

impl Pool<'_, '_> {
    pub(super) fn repair(&mut self, max_moves: usize) {
        (0..self.shards.len()).for_each(|index| self.abandon_needless_copy(index));
        let mut open = vec![0; self.cluster.data_centers];
        for node in self.members().filter(|node| self.shares[*node].is_open) {
            open[self.cluster.nodes[node].dc] += 1;
        }
        let needs_work = |index: &usize| {
            let shard = &self.shards[*index];
            // Without a primary no member can change, and there is no source for a new replica.
            let can_change = shard.primary.is_some() || !shard.record.founded;
            can_change && shard.record.recovery.is_none() && !self.is_in_order(shard, &open)
        };
        let mut shards: Vec<usize> = (0..self.shards.len()).filter(needs_work).collect();
        shards.sort_by_cached_key(|index| {
            let shard = &self.shards[*index];
            shard.set.replicas.iter().filter(|node| shard.is_ready(**node)).count()
        });
        for index in shards {
            let shard = &self.shards[index];
            let is_cramped = self.is_cramped(shard);
            let may_grow =
                self.is_new(shard) || (is_cramped || self.lacks_home(shard)) && self.may_grow();
            if is_cramped && self.choose(shard).len() < self.wanted_count(shard) {
                let mib = (shard.bytes / f64::from(1 << 20)).ceil();
                self.shortages
                    .push(format!("no node has room for a replica of {shard} ({mib} MiB)"));
            }
            // Moves in progress always continue, so that those that wait cannot starve them.
            if self.moves.len() >= max_moves && shard.set.leaving.is_empty() {
                continue;
            }
            let set = match shard.set.replicas.is_empty() && shard.record.founded {
                true => self.adopt(shard),
                false => self.next_set(shard, &open),
            };
            let mut nodes = self.cluster.indexes_of(set.staying());
            nodes.retain(|node| self.shares[*node].is_open);
            if set != shard.set && self.place(index, set, Reason::Required) && may_grow {
                nodes.into_iter().for_each(|node| self.admit(node));
            }
        }
    }

    /// Keeps a replica that has returned and caught up before its replacement is complete.
    fn abandon_needless_copy(&mut self, index: usize) {
        let (shard, set) = (&self.shards[index], &self.shards[index].set);
        let Some((_, primary)) = shard.primary.filter(|_| !shard.is_settled) else { return };
        let is_chosen = |node: &NodeId| set.pinned.contains(node) || set.primary == Some(*node);
        let new = set
            .staying()
            .find(|it| !(primary.voters.contains(it) || is_chosen(it) || shard.is_ready(*it)));
        let mut old = self.cluster.indexes_of(primary.voters.iter().copied()).into_iter();
        let has_returned = |node: &usize| {
            let (id, share) = (self.id(*node), &self.shares[*node]);
            let is_assigned = set.replicas.contains(&id) || shard.record.witness == Some(id);
            !is_assigned
                && shard.is_ready(id)
                && share.is_open
                && self.cluster.nodes[*node].free_share(0.0) >= FULL
                && (share.is_member || self.may_grow())
        };
        if let Some((new, old)) = new.zip(old.find(has_returned)) {
            let mut set = set.clone();
            set.replicas = &set.replicas ^ &[new, self.id(old)].into();
            self.place(index, set, Reason::Required);
            self.admit(old);
        }
    }

    /// Whether a shard is about to get its first replicas, which may be outside the pool.
    fn is_new(&self, shard: &Shard) -> bool {
        shard.set.replicas.is_empty() && !shard.record.founded && self.may_grow()
    }

    /// Whether a node has a shard's replica, or may get one. A new shard has nothing to copy.
    fn has_room(&self, shard: &Shard, node: usize) -> bool {
        shard.set.replicas.contains(&self.id(node))
            || self.shares[node].is_open
                && (!shard.record.founded || self.cluster.nodes[node].fits(shard))
    }

    /// Whether too few members of the pool have room for a shard.
    fn is_cramped(&self, shard: &Shard) -> bool {
        let (roomy, others): (Vec<_>, Vec<_>) =
            self.members().partition(|it| self.has_room(shard, *it));
        roomy.len() < self.wanted_count(shard) && others.iter().any(|it| self.shares[*it].is_open)
    }

    /// Whether no replica is at the home of the shard's app.
    fn lacks_home(&self, shard: &Shard) -> bool {
        shard.replica_home.is_some() && shard.set.staying().all(|node| self.is_away(shard, node))
    }

    fn wanted_count(&self, shard: &Shard) -> usize {
        match (self.cluster.state.replica_count(shard.store), shard.is_postgres()) {
            (2, true) => 3,
            (count, true) => count.min(MAX_VOTERS),
            (count, false) => count,
        }
    }

    fn is_in_order(&self, shard: &Shard, open: &[usize]) -> bool {
        shard.set.leaving.is_empty() && self.has_right_nodes(shard, open)
    }

    /// A quick test that spares most shards the ranking of all nodes. `open` counts the members
    /// that take replicas in each data center.
    fn has_right_nodes(&self, shard: &Shard, open: &[usize]) -> bool {
        let set = &shard.set;
        let (mut used, mut spare) = (vec![0; open.len()], open.to_vec());
        for id in set.staying() {
            let node = self.cluster.index(id).filter(|node| self.shares[*node].is_member);
            let works =
                shard.is_settled || !shard.has_failed(id) && shard.can_run(id, self.cluster);
            let Some(node) = node.filter(|_| works) else { return false };
            let dc = self.cluster.nodes[node].dc;
            used[dc] += 1;
            spare[dc] = spare[dc].saturating_sub(usize::from(self.shares[node].is_open));
        }
        let max = used.iter().copied().max().unwrap_or(0);
        used.iter().sum::<usize>() == self.wanted_count(shard)
            && !self.lacks_home(shard)
            && used.iter().zip(&spare).all(|(used, spare)| *spare == 0 || used + 1 >= max)
            && set.pinned.iter().chain(&set.primary).all(|node| set.keeps(*node))
    }

    /// Records the placement that a shard had before the scheduler's format.
    fn adopt(&self, shard: &Shard) -> ReplicaSet {
        let Cluster { state, view, .. } = *self.cluster;
        let replicas = match shard.is_postgres() {
            true => postgres::copies(shard.record, state, view),
            false => copies(shard.record, state),
        };
        // An operator may have chosen the primary's data center; older releases did not record it.
        let home = shard.leader().and_then(|node| state.nodes.get(&node)).map(|it| it.dc.clone());
        ReplicaSet { replicas, home, ..shard.set.clone() }
    }

    fn next_set(&self, shard: &Shard, open: &[usize]) -> ReplicaSet {
        let mut set = shard.set.clone();
        let wanted = match self.has_right_nodes(shard, open) {
            true => set.staying().collect(),
            false => self.choose(shard),
        };
        // A lack of room must not cost a working replica.
        let working = set.staying().filter(|node| !self.is_lost(*node)).count();
        let is_blocked =
            wanted.len() < working.min(self.wanted_count(shard)) && self.is_cramped(shard);
        if wanted.is_empty() || is_blocked {
            return set;
        }
        let is_replaced = wanted
            .iter()
            .all(|node| shard.is_ready(*node) || !shard.is_postgres() && self.is_lost(*node));
        // A member of the pool that is down, but not lost yet, replaces no replica.
        let is_short = !shard.is_postgres()
            && wanted.len() < self.wanted_count(shard)
            && self.members().any(|node| !self.cluster.view.is_up(self.id(node)));
        let is_needed = |node: &NodeId| {
            let is_primary = shard.leader() == Some(*node);
            shard.is_member(*node)
                && !self.is_lost(*node)
                && (!is_replaced
                    || is_short && !self.is_unwanted(*node)
                    || is_primary && self.waits_for_idle_primary(shard))
        };
        set.leaving = set.replicas.difference(&wanted).copied().filter(is_needed).collect();
        set.replicas = &wanted | &set.leaving;
        set.pinned.retain(|node| !self.is_unwanted(*node));
        set.primary = set.primary.filter(|node| wanted.contains(node));
        set
    }

    /// Whether an optional move cannot finish, because the leaving primary has become busy.
    fn waits_for_idle_primary(&self, shard: &Shard) -> bool {
        let leaving = shard.leader().filter(|it| shard.is_busy && shard.set.leaving.contains(it));
        leaving.and_then(|node| self.cluster.index(node)).is_some_and(|node| {
            let has_space = self.cluster.nodes[node].free_share(shard.bytes) >= FULL;
            self.shares[node].is_member && has_space
        })
    }

    /// Whether all possible replicas are ready, and the shard waits only for its primary to become
    /// idle, or for a node to replace a lost one.
    pub(super) fn is_parked(&self, shard: &Shard) -> bool {
        let lacks_node = !shard.is_moving() && shard.set.staying().any(|node| self.is_lost(node));
        shard.primary.is_some()
            && shard.set.staying().all(|node| shard.is_ready(node) || self.is_lost(node))
            && (lacks_node || self.waits_for_idle_primary(shard))
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.cluster.index(node).is_none()
            || is_lost(node, self.role, self.cluster.state, self.cluster.view)
    }

    fn is_unwanted(&self, node: NodeId) -> bool {
        let record = self.cluster.state.nodes.get(&node);
        record.is_none_or(|it| it.draining || it.pins.get(&self.role) == Some(&Pin::Exclude))
    }

    fn claim(&self, shard: &Shard, node: usize, may_grow: bool) -> Option<Claim> {
        let (id, share) = (self.id(node), &self.shares[node]);
        // A lost member already has the data, even if its replacement has taken its place.
        let is_lost_member =
            shard.is_member(id) && shard.record.witness != Some(id) && self.is_lost(id);
        if !self.has_room(shard, node) && !is_lost_member {
            return None;
        }
        match share.is_member || may_grow && share.is_open {
            true if shard.set.primary == Some(id) => Some(Claim::PinnedPrimary),
            true if shard.set.pinned.contains(&id) => Some(Claim::Pinned),
            true => Some(Claim::Pool),
            false if self.is_unwanted(id) => None,
            false if self.is_lost(id) => is_lost_member.then_some(Claim::Lost),
            false => shard.is_postgres().then_some(Claim::Outside),
        }
    }

    /// The best nodes for a shard: by claim, home, data center, present replicas, and then load.
    fn choose(&self, shard: &Shard) -> BTreeSet<NodeId> {
        let set = &shard.set;
        let may_grow = self.is_new(shard) || self.may_grow() && self.is_cramped(shard);
        // The pool grows into a home only if none of its members there can take the replica.
        let is_at_home = |node: usize| !self.is_away(shard, self.id(node));
        let grows_home = self.lacks_home(shard)
            && self.may_grow()
            && !self.members().any(|node| is_at_home(node) && self.has_room(shard, node));
        let candidate = |index: usize| {
            let may_grow = may_grow || grows_home && is_at_home(index);
            let (node, share) = (&self.cluster.nodes[index], &self.shares[index]);
            let (id, claim) = (node.record.id, self.claim(shard, index, may_grow)?);
            // A move whose target has failed is reverted.
            let stays = set.keeps(id) && (set.leaving.is_empty() || !shard.has_failed(id));
            let leads = shard.leader().or(shard.record.founder) == Some(id);
            let present = (!stays, !shard.is_ready(id), !leads, !shard.is_member(id));
            // In units of 4 MiB, so that nearly equal machines tie.
            let units = |load: f64| (load / f64::from(4 << 20)).round() as u64;
            let load = units(share.load + share.cost(shard.bytes));
            let space = (node.free_share(shard.bytes) < ROOMY, load);
            let is_shaky = is_on_probation(id, self.cluster.view);
            let main_dc = self.cluster.main_dc.filter(|_| self.wanted_count(shard) >= 3);
            let rank = (
                present,
                is_shaky,
                space.0 || main_dc.is_some_and(|dc| dc != node.dc),
                space,
                !share.is_member,
                units(node.load()),
                node.record.joined,
            );
            Some((claim, node.dc, rank, id))
        };
        let mut candidates: Vec<_> = (0..self.shares.len()).filter_map(candidate).collect();
        let mut used = vec![0; self.cluster.data_centers];
        let mut chosen = Vec::new();
        while chosen.len() < self.wanted_count(shard) {
            let ranked = candidates.iter().enumerate();
            let misses_home = |id| chosen.iter().chain([id]).all(|it| self.is_away(shard, *it));
            let best = ranked
                .min_by_key(|(_, (claim, dc, rank, id))| (claim, misses_home(id), used[*dc], rank));
            let Some((best, _)) = best else { break };
            let (_, dc, _, id) = candidates.swap_remove(best);
            if shard.is_member(id) || shard.can_run(id, self.cluster) {
                used[dc] += 1;
                chosen.push(id);
            }
        }
        // If the others have been drained or removed, lost replicas would block the quorum.
        let lost = chosen.iter().filter(|id| self.is_lost(**id)).count();
        let witness = shard.record.witness.filter(|id| !chosen.contains(id));
        let has_witness = chosen.len() == 2
            && witness.is_some_and(|id| self.cluster.view.is_up(id) && !self.is_unwanted(id));
        if !shard.is_postgres() && lost * 2 >= chosen.len() + usize::from(has_witness) {
            chosen.retain(|id| !self.is_lost(*id));
        }
        // Every PostgreSQL replica votes, and an even number tolerates no more failures.
        let is_growing = chosen.len() > set.staying().count();
        if shard.is_postgres() && is_growing && chosen.len().is_multiple_of(2) {
            // A pin alone does not displace the only replica.
            let keeps_old =
                matches!(chosen[..], [new, old] if set.keeps(old) && set.primary != Some(new));
            chosen.remove(if keeps_old { 0 } else { chosen.len() - 1 });
        }
        chosen.into_iter().collect()
    }
}
