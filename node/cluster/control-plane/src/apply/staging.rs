//! Commands of staged stores.

use rung_proto::{Code, Failure, GroupId};

use super::{Attempt, refuse};
use crate::state::staging::{Staging, StagingCommand, staged_name};
use crate::state::{DatabaseRecord, ShardRecord, Update};

impl Attempt<'_> {
    /// The caller stores `live`.
    pub(super) fn stage_restore(
        &mut self,
        live: &mut DatabaseRecord,
        command: &StagingCommand,
    ) -> Result<(), Failure> {
        let staged = self.machine.state.databases.get(&staged_name(&live.name)).cloned();
        let current = staged.as_ref().and_then(|store| store.staging.as_ref());
        match command {
            StagingCommand::Begin(staging) if current != Some(staging) => {
                let state = &self.machine.state;
                let is_held = current.is_some_and(|it| {
                    it.is_complete && it.operation.is_some_and(|id| state.is_running(id))
                });
                if is_held || staging.operation.is_some_and(|id| !state.is_running(id)) {
                    return Err(superseded(live));
                }
                refuse_if_changed(live, staging)?;
                self.discard_staged(&live.name);
                self.create_staged(live, staging);
            }
            StagingCommand::Switch(groups) if live.groups() != *groups => {
                let is_ready = |store: &&DatabaseRecord| {
                    store.groups() == *groups && store.shards.values().all(|shard| shard.founded)
                };
                let Some((staged, staging)) = staged.as_ref().filter(is_ready).zip(current) else {
                    let what = format!("the restore of {} was aborted", live.name);
                    return refuse(Code::Precondition, what);
                };
                refuse_if_changed(live, staging)?;
                if staging.operation.is_some() {
                    let staging = Some(Staging { is_complete: true, ..staging.clone() });
                    let held = DatabaseRecord { staging, ..staged.clone() };
                    self.put(Update::Database(held.name.clone(), Some(Box::new(held))));
                } else {
                    self.switch_to_staged(live, staged);
                }
            }
            StagingCommand::Activate => {
                let complete = staged.as_ref().zip(current.filter(|it| it.is_complete));
                let (staged, staging) = complete.ok_or_else(|| superseded(live))?;
                refuse_if_changed(live, staging)?;
                self.switch_to_staged(live, staged);
            }
            StagingCommand::Abort(staging) if current == Some(staging) => {
                self.discard_staged(&live.name);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn discard_staged(&mut self, database: &str) {
        if let Some(staged) = self.machine.state.databases.get(&staged_name(database)).cloned() {
            self.drop_groups(&staged);
            self.put(Update::Database(staged.name, None));
        }
    }

    fn create_staged(&mut self, live: &DatabaseRecord, staging: &Staging) {
        let name = staged_name(&live.name);
        let mut staged = DatabaseRecord {
            name: name.clone(),
            archive: None,
            staging: Some(staging.clone()),
            ..live.clone()
        };
        staging.layout.iter().for_each(|layout| layout.apply(&mut staged));
        for shard in staged.shards.values_mut() {
            if staging.lost.contains(&shard.group) {
                (shard.placement, shard.witness) = Default::default();
                shard.placement.replicas.insert(staging.node);
            }
            *shard = ShardRecord {
                founder: Some(staging.node),
                placement: shard.placement.clone(),
                witness: shard.witness,
                generation: shard.recovery.as_ref().map_or(shard.generation, |it| it.generation)
                    + 1,
                origin: shard.origin.or(Some(shard.group)).filter(|group| group.0 != 0),
                ..ShardRecord::new(GroupId(self.next_id()))
            };
        }
        self.put(Update::Database(name, Some(Box::new(staged))));
    }

    /// The password, settings, slots, archive and off-site folder stay with the name.
    fn switch_to_staged(&mut self, live: &mut DatabaseRecord, staged: &DatabaseRecord) {
        self.drop_groups(live);
        self.put(Update::Database(staged.name.clone(), None));
        staged.staging.iter().flat_map(|it| &it.layout).for_each(|layout| layout.apply(live));
        for (shard, new) in live.shards.values_mut().zip(staged.shards.values()) {
            *shard = ShardRecord { slots: std::mem::take(&mut shard.slots), ..new.clone() };
        }
        let message = format!("the database {} was restored", live.name);
        self.event("database-restored", message, None, None);
    }
}

fn refuse_if_changed(live: &DatabaseRecord, staging: &Staging) -> Result<(), Failure> {
    live.refuse_if_importing()?;
    let is_recovering =
        live.shards.values().any(|it| it.recovery.is_some() && !staging.lost.contains(&it.group));
    if live.groups() == staging.replaces && !is_recovering && !live.postgres.paused {
        return Ok(());
    }
    Err(superseded(live))
}

fn superseded(live: &DatabaseRecord) -> Failure {
    Failure::new(Code::Precondition, format!("{} was not restored", live.name))
        .because("another restore, a recovery, an upgrade or a change of its shards intervened")
        .next("see `ctl op ls`, then try again")
}
