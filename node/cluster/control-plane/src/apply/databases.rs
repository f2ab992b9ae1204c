//! Commands about databases.

use rung_proto::{Code, Failure, GroupId};

use super::{Attempt, refuse};
use crate::state::command::DatabaseCommand;
use crate::state::{DatabaseRecord, PostgresRecord, ShardRecord, StoreKind, Update};

impl Attempt<'_> {
    pub(super) fn database(&mut self, name: &str, change: &DatabaseCommand) -> Result<(), Failure> {
        if let DatabaseCommand::Create { verifier, kind } = change {
            return self.create_database(name, verifier, *kind);
        }
        if let DatabaseCommand::Forget { groups } = change {
            groups.iter().for_each(|group| self.put(Update::Dropped(*group, None)));
            return Ok(());
        }
        let Some(mut record) = self.machine.state.databases.get(name).cloned() else {
            return refuse(Code::NotFound, format!("there is no database {name}"));
        };
        match change {
            DatabaseCommand::Create { .. } | DatabaseCommand::Forget { .. } => {}
            DatabaseCommand::Remove => {
                if let Some(inactive) = self.machine.state.inactive_store(name).cloned() {
                    self.remove_database(&inactive);
                }
                self.remove_database(&record);
                self.release_retained_env(record.owner());
                return Ok(());
            }
            DatabaseCommand::Replace { by } => {
                let Some(next) = self.machine.state.databases.get(by).cloned() else {
                    return refuse(Code::NotFound, format!("there is no database {by}"));
                };
                self.remove_database(&record);
                self.put(Update::Database(by.clone(), None));
                let DatabaseRecord { name, created_ms, verifier, replica_count, .. } = record;
                // It names the folder of the off-site backups, and the one from before the move
                // to PostgreSQL has the log of another replication group.
                let is_return = next.kind == StoreKind::Database;
                let created_ms = if is_return { next.created_ms } else { created_ms };
                record = DatabaseRecord { name, created_ms, verifier, replica_count, ..next };
            }
            DatabaseCommand::Found { shard, node } => {
                let shard = find(&mut record, *shard)?;
                if shard.founded {
                    return refuse(
                        Code::Precondition,
                        "the shard's replication group already exists",
                    );
                }
                shard.founder = Some(*node);
            }
            DatabaseCommand::Founded { shard, node } => {
                let shard = find(&mut record, *shard)?;
                if shard.founder != Some(*node) {
                    return refuse(
                        Code::Precondition,
                        "another node is assigned to create the replication group",
                    );
                }
                shard.founded = true;
            }
            DatabaseCommand::SetWitness { shard, node } => {
                find(&mut record, *shard)?.witness = *node
            }
            DatabaseCommand::AddShard { shard } => {
                if *shard < record.next_shard.max(1) {
                    return refuse(
                        Code::Precondition,
                        format!("shard number {shard} has already been used"),
                    );
                }
                let group = GroupId(self.next_id());
                record.shards.insert(*shard, ShardRecord::new(group));
                record.next_shard = shard + 1;
            }
            // The rollback of a split that failed before it added its shard.
            DatabaseCommand::DropShard { shard }
                if record.kind == StoreKind::Postgres && !record.shards.contains_key(shard) => {}
            DatabaseCommand::DropShard { shard } => {
                let Some(gone) = record.shards.remove(shard).filter(|_| *shard != 0) else {
                    return refuse(Code::NotFound, format!("{name} has no shard {shard} to drop"));
                };
                for group in groups(&gone) {
                    self.put(Update::Dropped(group, Some(Box::new(name.to_owned()))));
                }
            }
            DatabaseCommand::SetSlots { slots } => {
                for (number, shard) in &mut record.shards {
                    shard.slots = slots.get(number).cloned().unwrap_or_default();
                }
            }
            DatabaseCommand::SetArchive { archive } => record.archive.clone_from(archive),
            DatabaseCommand::SetLocale { locale } => {
                if record.shards.values().any(|shard| shard.founder.is_some()) {
                    return refuse(Code::Precondition, format!("{name} is already initialized"));
                }
                record.postgres.locale = Some(*locale);
            }
            DatabaseCommand::Configure { settings } => {
                record.postgres.settings.clone_from(settings);
                record.postgres.revision += 1;
            }
            DatabaseCommand::Restart => {
                record.postgres.restarts += 1;
                record.postgres.revision += 1;
            }
            DatabaseCommand::SetLogin { name, login } => {
                record.postgres.logins.remove(name);
                record.postgres.logins.extend(login.clone().map(|it| (name.clone(), it)));
                record.postgres.logins_index = Some(self.index);
            }
            DatabaseCommand::SetVerifier { verifier } => record.replace_verifier(verifier.clone()),
            DatabaseCommand::SetExpiry { expires_ms } => {
                record.postgres.expires_ms = Some(*expires_ms)
            }
            DatabaseCommand::RequireLogin { roles } => {
                record.postgres.restricted_roles = Some(roles.clone());
            }
            DatabaseCommand::Upgrade(command) => self.upgrade_database(&mut record, *command)?,
            DatabaseCommand::SetImport(import) => self.set_import(&mut record, import)?,
            DatabaseCommand::Citus(command) => command.apply(&mut record.postgres),
            DatabaseCommand::Staging(command) => self.stage_restore(&mut record, command)?,
            DatabaseCommand::Prefer { shard, node } => find(&mut record, *shard)?.preferred = *node,
            DatabaseCommand::Place { shard: number, set } => {
                let shard = find(&mut record, *number)?;
                let before = std::mem::replace(&mut shard.placement, (**set).clone());
                shard.witness = shard.witness.filter(|node| !set.replicas.contains(node));
                self.log_placement(&format!("{name}/{number}"), &before, set);
            }
            DatabaseCommand::PinPrimary { shard, node } => {
                let set = &mut find(&mut record, *shard)?.placement;
                (set.primary, set.handover) = (*node, None);
            }
            DatabaseCommand::SetReplicaCount { count } => record.replica_count = *count,
            DatabaseCommand::BeginRecovery { .. }
            | DatabaseCommand::ChooseSurvivor { .. }
            | DatabaseCommand::Recovered { .. } => self.recovery(&mut record, change)?,
        }
        let citus_major = record.postgres.citus.as_ref().map(|citus| citus.major);
        record.shards.values_mut().for_each(|shard| shard.citus_major = citus_major);
        self.put(Update::Database(name.to_owned(), Some(Box::new(record))));
        Ok(())
    }

    /// Has the nodes delete all replicas of a store.
    pub(super) fn drop_groups(&mut self, record: &DatabaseRecord) {
        for group in record.shards.values().flat_map(groups) {
            self.put(Update::Dropped(group, Some(Box::new(record.name.clone()))));
        }
    }

    pub(super) fn remove_database(&mut self, record: &DatabaseRecord) {
        let name = &record.name;
        self.discard_staged(name);
        self.drop_groups(record);
        self.put(Update::Database(name.clone(), None));
        self.event("database-removed", format!("the database {name} was removed"), None, None);
    }

    pub(super) fn create_database(
        &mut self,
        name: &str,
        verifier: &str,
        kind: StoreKind,
    ) -> Result<(), Failure> {
        let state = &self.machine.state;
        if state.databases.contains_key(name) {
            return Ok(());
        }
        let limit = state.max_stores();
        if state.stores(kind).count() >= limit {
            let what = match kind {
                StoreKind::Database => format!("the limit of {limit} databases has been reached"),
                StoreKind::Postgres => {
                    format!("the limit of {limit} databases on PostgreSQL has been reached")
                }
                StoreKind::Queue => {
                    format!("the limit of {limit} apps with queues has been reached")
                }
                StoreKind::Files => {
                    format!("the limit of {limit} apps with buckets has been reached")
                }
                StoreKind::Volume => format!("the limit of {limit} volumes has been reached"),
                StoreKind::Redis => {
                    format!("the limit of {limit} apps with [redis] has been reached")
                }
            };
            return refuse(Code::Precondition, what);
        }
        let group = GroupId(self.next_id());
        let shard = ShardRecord::new(group);
        let record = DatabaseRecord {
            name: name.to_owned(),
            kind,
            created_ms: self.proposal.at_ms,
            verifier: verifier.to_owned(),
            password: Default::default(),
            has_bare_url: kind == StoreKind::Redis
                && self.machine.state.format >= crate::state::redis_urls::FORMAT,
            shards: [(0, shard)].into(),
            replica_count: None,
            archive: None,
            next_shard: 0,
            postgres: PostgresRecord::default(),
            staging: None,
        };
        self.put(Update::Database(name.to_owned(), Some(Box::new(record))));
        self.event("database-created", format!("the database {name} was created"), None, None);
        Ok(())
    }
}

fn groups(shard: &ShardRecord) -> impl Iterator<Item = GroupId> {
    let next = shard.recovery.as_ref().map(|recovery| recovery.group);
    shard.retired.iter().map(|retired| retired.group).chain([shard.group]).chain(next)
}

pub(super) fn find(record: &mut DatabaseRecord, shard: u32) -> Result<&mut ShardRecord, Failure> {
    let what = format!("{} has no shard {shard}", record.name);
    record.shards.get_mut(&shard).ok_or_else(|| Failure::new(Code::NotFound, what))
}
