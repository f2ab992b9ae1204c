//! Commands of the scheduler.

use rung_proto::Role;

use super::Attempt;
use crate::state::command::SchedulerCommand;
use crate::state::{ReplicaSet, Update};

impl Attempt<'_> {
    pub(super) fn scheduler(&mut self, command: &SchedulerCommand) {
        let mut settings = self.machine.state.scheduling.clone();
        match *command {
            SchedulerCommand::SetPaused(paused) => settings.paused = paused,
            SchedulerCommand::SetHot(ref hot) => settings.hot.clone_from(hot),
            SchedulerCommand::SetDistant(ref pairs) => settings.regions.distant.clone_from(pairs),
            SchedulerCommand::NameRegion { ref dc, ref name } => {
                settings.regions.names.remove(dc);
                settings.regions.names.extend(name.clone().map(|name| (dc.clone(), name)));
            }
            SchedulerCommand::Request => settings.requested_ms = Some(self.proposal.at_ms),
            SchedulerCommand::SetPool { role, record } => {
                settings.pools.insert(role, record);
            }
            SchedulerCommand::Pin { role, node, from } => {
                return self.edit_sets(Some(role), |set| {
                    if from.is_none_or(|from| set.keeps(from)) {
                        set.pinned.insert(node);
                    }
                });
            }
            SchedulerCommand::Unpin { role, node } => {
                return self.edit_sets(Some(role), |set| set.pinned.retain(|it| *it != node));
            }
            SchedulerCommand::UnpinAll => return self.edit_sets(None, ReplicaSet::unpin),
        }
        self.put(Update::Scheduling(settings));
    }

    fn edit_sets(&mut self, role: Option<Role>, edit: impl Fn(&mut ReplicaSet)) {
        let stores = self.machine.state.databases.values();
        let stores = stores.filter(|store| role.is_none_or(|role| store.kind.role() == role));
        let changed = stores.filter_map(|before| {
            let mut store = before.clone();
            store.shards.values_mut().for_each(|shard| edit(&mut shard.placement));
            (store != *before).then(|| Update::Database(store.name.clone(), Some(Box::new(store))))
        });
        for update in changed.collect::<Vec<_>>() {
            self.put(update);
        }
    }

    /// Logs the start of a move as an event.
    pub(super) fn log_placement(&mut self, shard: &str, before: &ReplicaSet, after: &ReplicaSet) {
        let added = after.replicas.difference(&before.replicas);
        for node in added.filter(|_| !before.replicas.is_empty()) {
            let node = self.machine.state.node_name(*node);
            let message = format!("assigned a replica of {shard} to {node}");
            self.event("replica-assigned", message, Some(node), None);
        }
        if let Some(node) = after.handover.filter(|_| after.handover != before.handover) {
            let node = self.machine.state.node_name(node);
            let message = format!("moving the primary of {shard} to {node}");
            self.event("primary-moving", message, Some(node), None);
        }
    }
}
