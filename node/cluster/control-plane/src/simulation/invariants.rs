//! What must hold in every history. The checks use the model, not the code under test.

use rung_api::{BackupChange, Consent, DatabaseUpgrade, OperationState};
use rung_proto::Code;

use super::changes::APPS;
use super::stores::{Group, Writes, shards};
use super::*;
use crate::queries::databases::recovery;
use crate::queries::{losses, restore, volumes};
use crate::state::operation::Work;
use crate::state::restore::RestoreTask;
use crate::state::sealed::Sealed;
use crate::state::{Pin, ShardRecord};

/// For this long after a fault, the leader may act on outdated reports.
const STALE_MS: u64 = 14_000;
const CONSENT: Consent = Consent { data_loss: true, fenced: true };

#[derive(Default)]
pub struct Checker {
    /// The acknowledged writes, by store.
    acknowledged: BTreeMap<String, Writes>,
    rounds: u32,
    /// The key that each app's data was written with.
    keys: BTreeMap<&'static str, Sealed>,
    /// The running operations that may lose data, with the writes from before them.
    lossy: BTreeMap<OperationId, BTreeMap<String, Writes>>,
    pub disturbed_ms: u64,
}

/// Whether the operator has asked for a deletion, or accepted a loss.
pub fn permits_loss(change: &Change) -> bool {
    with_consent(change).as_ref() == Some(change)
        || matches!(
            change,
            Change::RemoveAppAndData { .. }
                | Change::RemoveDatabase { .. }
                | Change::ReplaceDatabase { .. }
        )
}

fn with_consent(change: &Change) -> Option<Change> {
    let mut change = change.clone();
    match &mut change {
        Change::RemoveNode { consent, .. }
        | Change::RecoverStores { consent }
        | Change::FailOver { consent, .. }
        | Change::Promote { consent, .. }
        | Change::RecoverDatabase { consent, .. } => *consent = CONSENT,
        Change::RemoveVolume { accept_data_loss, .. }
        | Change::UpgradeDatabase {
            change: DatabaseUpgrade::Rollback { accept_data_loss, .. },
            ..
        } => *accept_data_loss = true,
        _ => return None,
    }
    Some(change)
}

fn app_of(store: &str) -> &str {
    store.rsplit('/').next().unwrap()
}

impl Checker {
    /// Writes to every store whose clients can.
    pub fn write(&mut self, world: &mut World) {
        let (state, write) = (Rc::clone(&world.shadow), 1 << self.rounds);
        self.rounds += 1;
        for store in state.databases.values().filter(|it| !it.is_inactive() && !it.postgres.paused)
        {
            let has_slots = |it: &&ShardRecord| {
                world.groups.get(&it.group).is_some_and(|it| !it.slots.is_empty())
            };
            let shard = store.shards.values().rfind(has_slots).unwrap_or(&store.shards[&0]);
            if world.write(shard, write) {
                *self.acknowledged.entry(store.name.clone()).or_default() |= write;
            }
        }
        for volume in state.volumes.values() {
            let Some(current) = volume.current.filter(|it| world.answers(it.node)) else {
                continue;
            };
            let node = world.node(current.node);
            let is_mounted = node.processes.values().any(|Process { status, .. }| {
                let release =
                    state.apps.get(&status.app).and_then(|it| it.releases.get(&status.release));
                status.app == volume.app
                    && status.state == InstanceState::Healthy
                    && release.is_some_and(|it| it.manifest.volume.is_some())
            });
            if let Some((_, writes)) = node.volumes.get_mut(&current.id).filter(|_| is_mounted) {
                *writes |= write;
                *self.acknowledged.entry(volume.store_name()).or_default() |= write;
            }
        }
    }

    pub fn started(&mut self, id: OperationId, may_lose_data: bool, world: &World) {
        self.lossy.extend(may_lose_data.then(|| (id, self.acknowledged.clone())));
        self.check_data(world);
    }

    /// Forgets the writes that were only on a wiped disk.
    pub fn accept_losses(&mut self, world: &World) {
        self.acknowledged
            .iter_mut()
            .for_each(|(store, writes)| *writes &= world.stored_writes(store));
        self.lossy.values_mut().for_each(BTreeMap::clear);
    }

    pub fn tick(&mut self, world: &mut World) {
        let (state, groups, now) = (Rc::clone(&world.shadow), world.groups.clone(), world.now);
        world.tick();
        self.check_data(world);
        if now > self.disturbed_ms + STALE_MS {
            for (_, shard) in shards(&state) {
                if let Some(group) = groups.get(&shard.group) {
                    world.check_move(&state, shard, group);
                    world.check_votes(&state, shard, group);
                }
            }
        }
        if world.leader.is_some() && world.random.chance(10) {
            world.hear(100);
            world.check_can_lose();
            world.check_findings();
        }
    }

    /// Invariant 1: no acknowledged write, and no key to retained data, is lost without consent.
    fn check_data(&mut self, world: &World) {
        let may_lose = |app: &str| {
            let mut subjects = self.lossy.keys().flat_map(|id| &world.operation(*id).subjects);
            subjects.any(|it| it.starts_with("node/") || it.split('/').any(|part| part == app))
        };
        for (store, writes) in &mut self.acknowledged {
            let lost = *writes & !world.stored_writes(store);
            assert!(lost == 0 || may_lose(app_of(store)), "writes are lost: {store}");
            *writes ^= lost;
        }
        for app in APPS {
            let key = world.key_of(app).filter(|_| world.state().has_data(app));
            assert!(
                self.keys.remove(app).is_none_or(|old| key == Some(&old)) || may_lose(app),
                "a key is lost: {app}"
            );
            self.keys.extend(key.map(|key| (app, key.clone())));
        }
        let is_alone = self.lossy.len() == 1;
        self.lossy.values_mut().filter(|_| !is_alone).for_each(BTreeMap::clear);
        for (id, before) in self.lossy.extract_if(.., |id, _| !world.state().is_running(*id)) {
            world.check_restore(world.operation(id), &before);
        }
    }

    /// Invariant 4: after all failures and cancellations, each app and intact store serves.
    pub fn check_rest(&self, world: &World) {
        let state = world.state();
        for (store, shard) in shards(state) {
            assert!(
                store.staging.is_none() && !store.postgres.paused,
                "a store is left over or paused: {}",
                store.name
            );
            let group = &world.groups[&shard.group];
            let left = group.voters.iter().filter(|node| world.answers(**node));
            let is_lost = left.count() * 2 <= group.voters.len() || shard.recovery.is_some();
            assert!(
                is_lost || world.accepts_writes(shard),
                "a store does not serve: {}",
                store.name
            );
        }
        for app in state.apps.values().filter(|app| !app.removing) {
            let Some(release) = app.current.map(|number| &app.releases[&number]) else { continue };
            let volume = state.volumes.get(&app.name).filter(|_| release.manifest.volume.is_some());
            let is_lost = volume.and_then(|it| it.node()).is_some_and(|node| !world.answers(node));
            assert!(
                is_lost || world.bad.contains(&release.digest) || world.serving(&app.name) > 0,
                "an app does not serve: {}",
                app.name
            );
        }
    }
}

impl World {
    /// A restore either brings back the backup, or is rolled back and changes nothing.
    fn check_restore(&self, operation: &OperationRecord, before: &BTreeMap<String, Writes>) {
        for step in operation.steps.iter() {
            let Work::Restore(job) = &step.work else { continue };
            let RestoreTask::Store(point) = &job.task else { continue };
            let expected = match (operation.state, before.get(&point.store)) {
                (OperationState::Done, Some(_)) => self.backups[&point.folder],
                (OperationState::RolledBack, Some(writes)) => *writes,
                _ => 0,
            };
            assert!(
                expected & !self.stored_writes(&point.store) == 0,
                "a restore lost writes: {}",
                point.store
            );
        }
    }

    /// Invariant 2: if `can-lose` says yes, the loss stops no store.
    fn check_can_lose(&mut self) {
        let view = self.view();
        // Failure detection takes time.
        if self.nodes.keys().any(|node| view.is_up(*node) != self.answers(*node)) {
            return;
        }
        let up = self.answering();
        let node = self.random.pick(&up);
        let loss = losses::think_through(&[format!("n{}", node.0)], self.state(), &view);
        if loss.is_ok_and(|it| it.breaks.is_empty()) {
            self.node(node).paused = true;
            assert!(self.has_quorum(&self.voters), "can-lose is wrong: the control group");
            for (store, shard) in shards(self.state()) {
                let group = &self.groups[&shard.group];
                assert!(
                    group.voters.iter().any(|it| group.can_commit(*it, self)),
                    "can-lose is wrong: {} needs n{}",
                    store.name,
                    node.0
                );
            }
            self.node(node).paused = false;
        }
    }

    /// Invariant 3: no decision lowers redundancy, overfills a node, or copies data for a reboot.
    /// The arguments are from before the last tick.
    fn check_move(&self, before: &State, shard: &ShardRecord, group: &Group) {
        let state = self.state();
        let Some((store, next)) = shards(state).find(|(_, it)| it.group == shard.group) else {
            return;
        };
        let (name, role) = (&store.name, store.kind.role());
        let (old, new) = (&shard.placement.replicas, &next.placement.replicas);
        if old == new || !shard.founded {
            return;
        }
        let may_stay = |node: &&NodeId| {
            [before, state].iter().all(|state| {
                let node = state.nodes.get(node);
                node.is_some_and(|it| !it.draining && it.pins.get(&role) != Some(&Pin::Exclude))
            })
        };
        let works = |node: &&NodeId| self.answers(**node) && group.is_current(node);
        let needed =
            old.iter().filter(may_stay).filter(works).count().min(state.replica_count(store));
        // PostgreSQL uses an odd number of servers.
        let needed = needed.saturating_sub(usize::from(
            store.kind == StoreKind::Postgres && needed.is_multiple_of(2),
        ));
        let left = new
            .iter()
            .filter(|it| self.answers(**it) && self.groups[&shard.group].holders.contains_key(it));
        assert!(left.count() >= needed, "redundancy is lowered: {name} from {old:?} to {new:?}");
        for node in new.difference(old).filter(|node| !group.is_member(node)) {
            assert!(
                group.bytes <= DISK - self.nodes[node].other_bytes,
                "a node is overfilled: {name} on n{}",
                node.0
            );
            let is_rebooting = |it: &NodeId| {
                // The leader cannot know of a copy that finished after the node's last report.
                self.heard.soft[it].replica_use.iter().any(|used| used.group == shard.group)
                    && group.holders.contains_key(it)
                    && self.nodes[it].silent_since.is_some_and(|since| self.now < since + 30_000)
            };
            assert!(
                group.bytes < GIB || !old.difference(new).filter(may_stay).any(is_rebooting),
                "a reboot causes a copy: {name} from {old:?} to {new:?}"
            );
        }
    }

    /// Invariant 3: a group does not shrink by dropping a voter that is merely absent.
    fn check_votes(&self, earlier: &State, shard: &ShardRecord, before: &Group) {
        let state = self.state();
        let Some((store, _)) = shards(state).find(|(_, it)| it.group == shard.group) else {
            return;
        };
        let (after, role) = (&self.groups[&shard.group].voters, store.kind.role());
        // The pass that acts on an exclusion can also roll it back.
        let may_stay = |node: &NodeId| {
            [earlier, state].iter().all(|state| {
                let record = state.nodes.get(node);
                record.is_some_and(|it| !it.draining && it.pins.get(&role) != Some(&Pin::Exclude))
            })
        };
        // Two replicas have a witness.
        let wanted = state.replica_count(store) | usize::from(state.replica_count(store) == 2);
        let is_wanted = before.voters.len() <= wanted && before.voters.iter().all(may_stay);
        let has_dropped = before.voters.difference(after).any(|node| !self.answers(*node));
        assert!(
            !(is_wanted && has_dropped && after.len() < before.voters.len()),
            "an absent voter was dropped: {} from {:?} to {after:?}",
            store.name,
            before.voters
        );
    }

    /// Invariant 6, for errors.
    pub fn check_refusal(&self, change: &Change, failure: &Failure) {
        self.check_advice(&failure.next);
        if failure.next.contains("add --")
            && let Some(change) = with_consent(change)
        {
            self.check_accepted(&change, &failure.next);
        }
    }

    /// Invariant 6, for the findings of `ctl status` and `ctl doctor`.
    fn check_findings(&self) {
        let (state, view) = (self.state(), &self.view());
        let lost = shards(state).filter(|(store, it)| {
            store.staging.is_none() && recovery::needs_operator(it, state, view)
        });
        let advice = lost.map(|(store, it)| recovery::advice(&store.name, store.shard_number(it)));
        let outages =
            state.volumes.values().filter_map(|it| Some(volumes::outage(it, state, view)?.next));
        advice.chain(outages).chain(restore::warnings(state)).for_each(|it| self.check_advice(&it));
    }

    fn check_advice(&self, advice: &str) {
        for command in advice.split('`').filter_map(|it| it.strip_prefix("ctl ")) {
            let change = match Vec::from_iter(command.split(' '))[..] {
                ["app", "rm", app, "--with-data"] => {
                    Change::RemoveAppAndData { app: app.into(), backup: None }
                }
                ["backup", "resume", app] => {
                    Change::Backup { change: BackupChange::Resume { app: Some(app.into()) } }
                }
                ["op", "cancel", id] => {
                    Change::CancelOperation { id: OperationId(id.parse().unwrap()) }
                }
                ["node", "uncordon", node] => Change::Cordon { node: node.into(), on: false },
                ["db", "upgrade", name, "--finish"] => Change::UpgradeDatabase {
                    database: name.into(),
                    change: DatabaseUpgrade::Finish,
                },
                ["db", "recover", name, ref flags @ ..] => {
                    let shard = flags.last().map_or(0, |number| number.parse().unwrap());
                    Change::RecoverDatabase {
                        database: name.into(),
                        shard,
                        from: None,
                        consent: CONSENT,
                    }
                }
                _ => continue,
            };
            self.check_accepted(&change, advice);
        }
    }

    fn check_accepted(&self, change: &Change, advice: &str) {
        let refusal = self
            .plan(change, Prepared::default())
            .err()
            .filter(|it| it.code != Code::OperationRunning);
        assert!(refusal.is_none(), "advice is refused: {advice}: {refusal:?}");
    }
}
