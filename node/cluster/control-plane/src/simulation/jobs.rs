//! The work that modelled nodes do for operations: restores, upgrades and moves of volumes.

use rung_api::UpgradePhase;
use rung_api::soft::RestoreStatus;
use rung_proto::Code;

use super::stores::Group;
use super::*;
use crate::queries::databases::staging::{Replication, replication};
use crate::queries::lifecycle::lost_members;
use crate::queries::upgrade::{Instruction, instruction};
use crate::state::command::DatabaseCommand;
use crate::state::database_upgrades::{DatabaseJob, MoveStep, UpgradeJob, move_target};
use crate::state::restore::{RestoreTask, StorePoint};
use crate::state::staging::{Staging, StagingCommand, staged_name};
use crate::state::{NodeRecord, VolumePhase};

/// `None` while the job is running.
type JobOutcome = Option<Result<u64, Failure>>;

fn failed(why: impl Into<String>) -> JobOutcome {
    Some(Err(Failure::new(Code::DiskFailed, why)))
}

impl World {
    pub fn run_jobs(&mut self) {
        let (state, view) = (Rc::clone(&self.shadow), self.view());
        for node in self.answering().into_iter().filter(|_| view.leader.is_some()) {
            let Some(record) = state.nodes.get(&node) else { continue };
            self.announce_restart(record);
            self.fill_volumes(node, &state);
            self.upgrade_binary(node, &state);
            let begun = std::mem::take(&mut self.node(node).report.restores);
            for operation in state.operations.values().filter(|it| !it.state.is_finished()) {
                self.restore(node, operation, &begun, &view);
                self.upgrade_database(node, operation, &view);
            }
        }
    }

    fn announce_restart(&mut self, record: &NodeRecord) {
        let incarnation = self.node(record.id).report.incarnation;
        if incarnation != record.incarnation {
            let NodeRecord { id: node, mesh, admin, public, addresses, version, .. } =
                record.clone();
            let update =
                Command::UpdateNode { node, incarnation, mesh, admin, public, addresses, version };
            self.commit(update, None).unwrap();
        }
    }

    fn fill_volumes(&mut self, node: NodeId, state: &State) {
        for volume in state.volumes.values() {
            if let Some((new, VolumePhase::Create | VolumePhase::Finish)) = volume.incoming
                && new.node == node
                && volume.node().is_none_or(|source| self.reaches(node, source))
            {
                let writes = self.stored_writes(&volume.store_name());
                self.node(node).volumes.entry(new.id).or_insert((volume.app.clone(), writes));
            }
        }
    }

    fn upgrade_binary(&mut self, node: NodeId, state: &State) {
        let mut newest = state.operations.values().rev();
        let Some((id, wanted)) = newest.find_map(|it| Some((it.id, instruction(it, node)?))) else {
            return;
        };
        let phase = match (wanted, self.node(node).report.upgrade.phase(id)) {
            (Instruction::Stage(_), _) => UpgradePhase::Staged,
            (Instruction::Restart { .. }, Some(UpgradePhase::Staged)) => {
                self.die(node);
                self.return_to_life(node);
                UpgradePhase::Started
            }
            (Instruction::Restart { .. }, _) => UpgradePhase::Settled,
            (Instruction::Keep, _) => UpgradePhase::Installed,
            (Instruction::Abort, _) => UpgradePhase::Restored(String::new()),
        };
        self.node(node).report.upgrade.attempt = Some((id, phase));
    }

    fn upgrade_database(&mut self, node: NodeId, operation: &OperationRecord, view: &View) {
        let state = Rc::clone(&self.shadow);
        let Some((id, job)) = operation.upgrade_job() else { return };
        if job.executor(&state, view) != Some(node) {
            return;
        }
        let outcome = match job {
            DatabaseJob::Upgrade(UpgradeJob::CopyData { .. })
                if self.random.chance(self.job_failures) =>
            {
                failed("injected")
            }
            DatabaseJob::Upgrade(UpgradeJob::CopyData { from, store })
                if self.accepts_writes(&state.databases[from].shards[&0]) =>
            {
                self.write(&state.databases[store].shards[&0], self.stored_writes(from))
                    .then_some(Ok(0))
            }
            DatabaseJob::Upgrade(UpgradeJob::CopyData { .. }) => failed("its source is down"),
            DatabaseJob::Move { store, step: MoveStep::Finish } => {
                let target = state.databases.get(&move_target(store));
                let is_copied = !self.random.chance(self.job_failures)
                    && self.accepts_writes(&state.databases[store].shards[&0])
                    && target
                        .is_some_and(|it| self.write(&it.shards[&0], self.stored_writes(store)));
                if is_copied { Some(Ok(0)) } else { failed("the last round failed") }
            }
            DatabaseJob::Upgrade(UpgradeJob::VerifyUnchanged { store }) => {
                let old = state.inactive_store(store).map(|it| self.stored_writes(&it.name));
                if old == Some(self.stored_writes(store)) {
                    Some(Ok(0))
                } else {
                    failed("it has changed")
                }
            }
            _ => Some(Ok(0)),
        };
        let reports = &mut self.node(node).report.database_upgrades;
        reports.retain(|it| it.operation != operation.id);
        reports.push(id.report(outcome));
    }

    fn restore(
        &mut self,
        node: NodeId,
        operation: &OperationRecord,
        begun: &[RestoreStatus],
        view: &View,
    ) {
        let Some(task) = operation.restore_job().map(|job| &job.task) else { return };
        let is_taken = task.reports(operation.id, view).iter().any(|(other, _)| *other != node);
        let own = begun.iter().find(|it| it.operation == operation.id && it.store == task.key());
        let outcome = match (own, task) {
            (None, _) if is_taken || task.executor(self.state(), view) != Some(node) => return,
            (None, _) if self.random.chance(self.job_failures) => failed("injected"),
            (Some(RestoreStatus { outcome: Some(ended), .. }), _) => Some(ended.clone()),
            (_, RestoreTask::Store(point)) => self.fill(node, point, own.is_none(), view),
            _ => Some(Ok(0)),
        };
        let report =
            RestoreStatus { operation: operation.id, store: task.key(), outcome, note: None };
        self.node(node).report.restores.push(report);
    }

    fn fill(&mut self, node: NodeId, point: &StorePoint, is_new: bool, view: &View) -> JobOutcome {
        let (state, writes) = (Rc::clone(&self.shadow), self.backups[&point.folder]);
        if let Some(target) = crate::queries::volumes::restore_target(&point.store, &state) {
            let app = state.volume_of_store(&point.store)?.app.clone();
            self.node(node).volumes.insert(target.id, (app, writes));
            return Some(Ok(0));
        }
        let Some(live) = state.databases.get(&point.store) else { return failed("it was removed") };
        if !point.defers_switch {
            if !self.accepts_writes(&live.shards[&0]) {
                return failed("it has no primary");
            }
            self.groups
                .get_mut(&live.shards[&0].group)?
                .holders
                .values_mut()
                .for_each(|it| *it = writes);
            return Some(Ok(0));
        }
        let mut command = |command| {
            let (database, change) = (point.store.clone(), DatabaseCommand::Staging(command));
            self.commit(Command::Database { database, change }, None).map(|_| 0)
        };
        if is_new {
            let lost = live.shards.values().filter(|it| lost_members(it, &state, view).is_some());
            let staging = Staging {
                operation: state.deferring_restore(&point.store),
                lost: lost.map(|shard| shard.group).collect(),
                ..Staging::new(node, state.nodes[&node].incarnation, state.index, live)
            };
            if let Err(refused) = command(StagingCommand::Begin(staging)) {
                return Some(Err(refused));
            }
            let groups = self.state().databases[&staged_name(&point.store)].groups();
            self.groups.extend(groups.into_iter().map(|id| (id, Group::new(node, writes))));
            return None;
        }
        let staged = state.databases.get(&staged_name(&point.store));
        let Some(staged) =
            staged.filter(|it| it.staging.as_ref().is_some_and(|it| it.node == node))
        else {
            return failed("it was superseded");
        };
        let (_, step) =
            state.operations.get(&staged.staging.as_ref()?.operation?)?.current_step()?;
        match replication(staged, &state, view) {
            Replication::Complete => Some(command(StagingCommand::Switch(staged.groups()))),
            late if step.started_ms > 0 && view.now_ms > step.started_ms + 600_000 => {
                failed(format!("{late:?}"))
            }
            _ => None,
        }
    }
}
