//! Which node has which keys.
//!
//! A key belongs to one of 16,384 slots, as in a cluster of Redis, and a slot to the node that
//! wins it by a hash of both. So a node that goes leaves its slots to all others alike, and
//! one that comes takes some of each.

mod slots;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_proto::NodeId;
use rung_resp::{Partition, SLOTS, slot};
use serde::{Deserialize, Serialize};

pub use self::slots::Slots;

/// Bounds the upper half of SCAN cursors, which keeps them below the 14 digits that Lua prints.
const CURSOR_PREFIXES: u64 = 23_000;

/// A node that has keys, since an epoch. When it comes back, it does so empty, with another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Member {
    pub node: NodeId,
    pub epoch: u64,
}

/// Identifies a set of members across nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    /// The last control index at which a node saw the set. It differs from node to node.
    pub index: u64,
    /// A hash of the members of all data centers.
    pub digest: u64,
}

impl Version {
    pub fn is_same(self, other: Self) -> bool {
        self.digest == other.digest
    }

    pub fn is_newer_than(self, other: Self) -> bool {
        !self.is_same(other) && self.index > other.index
    }
}

/// A [`Version`] whose index advances while the members stay the same. A node that has skipped a
/// change and its reversal must not seem older than one that has seen only the change.
#[derive(Clone, Debug)]
struct LiveVersion {
    index: Arc<AtomicU64>,
    digest: u64,
}

impl PartialEq for LiveVersion {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for LiveVersion {}

/// See the [module](self).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    members: Vec<Member>,
    /// The number of the member that has each slot.
    slots: Vec<u16>,
    /// The number of this node among them.
    here: Option<u16>,
    local: NodeId,
    /// The slots of this node.
    owned: Slots,
    /// `None` for a server without a cluster.
    version: Option<LiveVersion>,
}

impl Directory {
    pub fn new(here: NodeId, mut members: Vec<Member>) -> Self {
        members.sort();
        members.truncate(u16::MAX.into());
        let winner = |slot: usize| {
            let weights = members.iter().map(|member| weight(member.node, slot as u64));
            weights.enumerate().max_by_key(|(_, weight)| *weight).map_or(0, |(number, _)| number)
        };
        let slots = (0..SLOTS).map(|slot| winner(slot) as u16).collect();
        let number = members.iter().position(|member| member.node == here);
        let (number, owned) = (number.map(|number| number as u16), Slots::default());
        let directory = Self { slots, here: number, members, local: here, owned, version: None };
        Self { owned: directory.slots_of(here), ..directory }
    }

    /// This node, whether or not it is a member.
    pub fn local(&self) -> NodeId {
        self.local
    }

    pub fn version(&self) -> Option<Version> {
        let LiveVersion { index, digest } = self.version.as_ref()?;
        Some(Version { index: index.load(Ordering::Relaxed), digest: *digest })
    }

    /// The control state still has these members at an index.
    pub(crate) fn confirm(&self, index: u64) {
        if let Some(version) = &self.version {
            version.index.store(index, Ordering::Relaxed);
        }
    }

    pub fn has_node(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.node == node)
    }

    pub(crate) fn slots_of(&self, node: NodeId) -> Slots {
        let mut slots = Slots::default();
        if let Some(number) = self.members.iter().position(|member| member.node == node) {
            let owners = self.slots.iter().enumerate();
            let owned = owners.filter(|(_, owner)| usize::from(**owner) == number);
            owned.for_each(|(slot, _)| slots.insert(slot));
        }
        slots
    }

    pub(crate) fn slots_here(&self) -> &Slots {
        &self.owned
    }

    /// The SCAN cursor for a position on a member, or 0 after the last member.
    fn cursor(&self, member: u16, position: u32) -> u64 {
        if usize::from(member) >= self.members.len() {
            return 0;
        }
        ((self.cursor_prefix() + u64::from(member)) << 32) | u64::from(position)
    }

    /// The member and position of a cursor. One from another set of members restarts the scan,
    /// since keys may have moved behind it.
    pub(crate) fn read_cursor(&self, cursor: u64) -> (u16, u32) {
        match (cursor >> 32).checked_sub(self.cursor_prefix()) {
            Some(member) if member < self.members.len() as u64 => (member as u16, cursor as u32),
            _ => (0, 0),
        }
    }

    fn cursor_prefix(&self) -> u64 {
        1 + self.number() % CURSOR_PREFIXES.saturating_sub(self.members.len() as u64).max(1)
    }

    /// One node has everything.
    pub fn alone() -> Self {
        let here = NodeId::default();
        Self::new(here, vec![Member { node: here, epoch: 0 }])
    }

    /// A number for the nodes that have keys, by which another one recognises them.
    pub fn number(&self) -> u64 {
        self.members.iter().fold(0, |sum, member| weight(member.node, sum ^ member.epoch))
    }

    /// The nodes that have keys.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The number of this node among them.
    pub fn here(&self) -> Option<u16> {
        self.here
    }

    /// Since when this node has keys, if it does.
    pub fn epoch_here(&self) -> Option<u64> {
        self.here.map(|number| self.members[usize::from(number)].epoch)
    }

    /// The number of the member that has a key.
    pub fn member_of(&self, key: &[u8]) -> u16 {
        self.slots[usize::from(slot(key))]
    }

    /// How many slots each member has.
    pub fn shares(&self) -> Vec<(Member, usize)> {
        let mut shares: Vec<_> = self.members.iter().map(|member| (*member, 0)).collect();
        for number in &self.slots {
            if let Some((_, slots)) = shares.get_mut(usize::from(*number)) {
                *slots += 1;
            }
        }
        shares
    }
}

impl Partition for Directory {
    fn is_here(&self, key: &[u8]) -> bool {
        self.here == Some(self.member_of(key)) && !self.members.is_empty()
    }

    #[inline]
    fn is_all_here(&self) -> bool {
        self.members.len() == 1 && self.here.is_some()
    }

    fn is_coordinated(&self) -> bool {
        self.version.is_some()
    }

    fn scan_position(&self, cursor: u64) -> u64 {
        self.version().and(self.here).map_or(cursor, |_| self.read_cursor(cursor).1.into())
    }

    fn scan_cursor(&self, position: Option<u32>) -> u64 {
        match (self.version().and(self.here), position) {
            (Some(member), Some(position)) => self.cursor(member, position),
            (Some(member), None) => self.cursor(member + 1, 0),
            (None, position) => position.unwrap_or(0).into(),
        }
    }
}

/// Among which nodes the keys of an app are spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Scope {
    /// Those of the data center.
    #[default]
    Near,
    /// All, or those at the app's home.
    Everywhere,
}

/// Which nodes have the keys of apps, by their scope.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directories {
    pub near: Arc<Directory>,
    pub everywhere: Arc<Directory>,
    /// Replaces `everywhere` for the apps whose home has only some of its members.
    pub homes: BTreeMap<String, Arc<Directory>>,
}

impl Directories {
    /// Where there is one data center.
    pub fn same(directory: Directory) -> Self {
        let near = Arc::new(directory);
        Self { everywhere: Arc::clone(&near), near, homes: BTreeMap::new() }
    }

    /// Whether every app has the same members in both.
    pub(crate) fn has_same_members(&self, other: &Self) -> bool {
        let mut homes = self.homes.values().zip(other.homes.values());
        self.everywhere.members == other.everywhere.members
            && self.homes.keys().eq(other.homes.keys())
            && homes.all(|(one, other)| one.members == other.members)
    }

    /// The same members, as the control state has them at an index.
    pub(crate) fn versioned(&self, index: u64) -> Self {
        let index = Arc::new(AtomicU64::new(index));
        let versioned = |it: &Directory, home: u64| {
            let (index, digest) = (Arc::clone(&index), self.everywhere.number() ^ home);
            Arc::new(Directory { version: Some(LiveVersion { index, digest }), ..it.clone() })
        };
        let mut shared = BTreeMap::new();
        let homes = self.homes.iter().map(|(app, it)| {
            let directory = shared.entry(it.number()).or_insert_with(|| versioned(it, it.number()));
            (app.clone(), Arc::clone(directory))
        });
        let (near, everywhere) = (versioned(&self.near, 0), versioned(&self.everywhere, 0));
        Self { near, everywhere, homes: homes.collect() }
    }

    pub fn of(&self, app: &str, scope: Scope) -> &Arc<Directory> {
        match scope {
            Scope::Near => &self.near,
            Scope::Everywhere => self.homes.get(app).unwrap_or(&self.everywhere),
        }
    }

    /// Whether a node has keys of anybody.
    pub fn has(&self, member: Member) -> bool {
        [&self.near, &self.everywhere].iter().any(|it| it.members().contains(&member))
    }
}

/// How strongly a node claims a slot.
fn weight(node: NodeId, slot: u64) -> u64 {
    let NodeId(node) = node;
    let mut hash = node ^ slot.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    for factor in [0xFF51_AFD7_ED55_8CCD, 0xC4CE_B9FE_1A85_EC53_u64] {
        hash = (hash ^ hash >> 33).wrapping_mul(factor);
    }
    hash ^ hash >> 33
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(nodes: impl Iterator<Item = u64>) -> Directory {
        let members = nodes.map(|node| Member { node: NodeId(node), epoch: 1 });
        Directory::new(NodeId(1), members.collect())
    }

    #[test]
    fn a_node_that_goes_leaves_its_slots_to_all_others_alike() {
        let (five, four) = (directory(1..=5), directory((1..=5).filter(|node| *node != 3)));
        for (member, slots) in five.shares() {
            assert!((2_900..3_700).contains(&slots), "{member:?} has {slots}");
        }
        let owner = |it: &Directory, slot: usize| it.members[usize::from(it.slots[slot])].node;
        let mut moved = std::collections::BTreeMap::new();
        for slot in 0..SLOTS {
            if owner(&five, slot) == NodeId(3) {
                *moved.entry(owner(&four, slot)).or_insert(0) += 1;
            } else {
                assert_eq!(owner(&five, slot), owner(&four, slot));
            }
        }
        assert!(moved.len() == 4 && moved.values().all(|slots| *slots > 600), "{moved:?}");
    }
}
