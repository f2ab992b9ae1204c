//! A node's soft state that many views share.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use super::{CopyStatus, InstanceStatus, NodeSoftState, first_generation};
use rung_proto::{GroupId, InstanceId};

/// A copy-on-write [`NodeSoftState`] with indexes, which are built on first use.
#[derive(Clone, Debug)]
pub struct Shared(Arc<Indexed>);

#[derive(Clone, Debug)]
struct Indexed {
    state: NodeSoftState,
    index: OnceLock<Index>,
}

/// Positions in the lists of the state.
#[derive(Clone, Debug, Default)]
struct Index {
    replicas: BTreeMap<GroupId, usize>,
    recovered: Vec<usize>,
    instances: BTreeMap<InstanceId, usize>,
}

impl Shared {
    pub fn replica(&self, group: GroupId) -> Option<&CopyStatus> {
        self.databases.get(*self.index().replicas.get(&group)?)
    }

    /// The replicas that are past their first generation.
    pub fn recovered_replicas(&self) -> impl Iterator<Item = &CopyStatus> {
        self.index().recovered.iter().map(|position| &self.databases[*position])
    }

    pub fn instance(&self, id: InstanceId) -> Option<&InstanceStatus> {
        self.instances.get(*self.index().instances.get(&id)?)
    }

    fn index(&self) -> &Index {
        self.0.index.get_or_init(|| {
            let mut index = Index::default();
            for (position, replica) in self.databases.iter().enumerate() {
                index.replicas.entry(replica.group).or_insert(position);
                if replica.generation > first_generation() {
                    index.recovered.push(position);
                }
            }
            for (position, instance) in self.instances.iter().enumerate() {
                index.instances.entry(instance.id).or_insert(position);
            }
            index
        })
    }
}

impl From<NodeSoftState> for Shared {
    fn from(state: NodeSoftState) -> Self {
        Self(Arc::new(Indexed { state, index: OnceLock::new() }))
    }
}

impl PartialEq for Shared {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.state == other.0.state
    }
}

impl Deref for Shared {
    type Target = NodeSoftState;

    fn deref(&self) -> &NodeSoftState {
        &self.0.state
    }
}

impl DerefMut for Shared {
    fn deref_mut(&mut self) -> &mut NodeSoftState {
        let own = Arc::make_mut(&mut self.0);
        own.index.take();
        &mut own.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soft::InstanceState;
    use rung_proto::{Incarnation, NodeId};

    #[test]
    fn a_write_updates_the_index_and_leaves_clones_unchanged() {
        let id = InstanceId(7);
        let original = Shared::from(NodeSoftState::new(NodeId(1), Incarnation(1)));
        let mut clone = original.clone();
        assert!(std::ptr::eq(&*original, &*clone) && clone.instance(id).is_none());
        clone.instances.push(InstanceStatus::new(id, "notes", 1, InstanceState::Healthy));
        assert!(clone.instance(id).is_some() && original.instance(id).is_none());
    }
}
