//! Commands of major version upgrades.

use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::database_upgrades::{UpgradeCommand, inactive_name, move_target};
use crate::state::words::utc;
use crate::state::{DatabaseRecord, PostgresRecord, StoreKind, Update};

impl Attempt<'_> {
    /// The caller stores `active`.
    pub(super) fn upgrade_database(
        &mut self,
        active: &mut DatabaseRecord,
        command: UpgradeCommand,
    ) -> Result<(), Failure> {
        match command {
            UpgradeCommand::SetMajor { major } => {
                if active.shards.values().any(|shard| shard.founder.is_some()) {
                    let what = format!("{} is already initialized", active.name);
                    return refuse(Code::Precondition, what);
                }
                active.postgres.major = Some(major);
            }
            UpgradeCommand::Stage { major } => self.stage(active, major)?,
            UpgradeCommand::SetPaused { paused } => active.postgres.paused = paused,
            UpgradeCommand::Switch { from, major, keep_ms } => {
                self.switch(active, from, major, keep_ms)?;
            }
            UpgradeCommand::Discard { major } => self.discard(&inactive_name(&active.name, major)),
            UpgradeCommand::BeginMove => {
                let name = move_target(&active.name);
                self.discard(&name);
                self.create_database(&name, &active.verifier, StoreKind::Postgres)?;
                let replica_count = active.replica_count;
                let target = DatabaseRecord { replica_count, ..self.postgres_store(&name)? };
                self.put(Update::Database(name, Some(Box::new(target))));
            }
            UpgradeCommand::CommitMove => {
                let target = self.postgres_store(&move_target(&active.name))?;
                self.put(Update::Database(target.name.clone(), None));
                self.discard_staged(&active.name);
                self.drop_groups(active);
                let DatabaseRecord { kind, shards, next_shard, postgres, archive, .. } = target;
                *active = DatabaseRecord {
                    kind,
                    shards,
                    next_shard,
                    postgres,
                    archive,
                    ..active.clone()
                };
                let message = format!("{} runs on PostgreSQL", active.name);
                self.event("database-upgraded", message, None, None);
            }
            UpgradeCommand::AbortMove => self.discard(&move_target(&active.name)),
        }
        Ok(())
    }

    fn discard(&mut self, store: &str) {
        if let Some(inactive) = self.machine.state.databases.get(store).cloned() {
            self.remove_database(&inactive);
        }
    }

    fn stage(&mut self, active: &DatabaseRecord, major: u32) -> Result<(), Failure> {
        if let Some(other) = self.machine.state.inactive_store(&active.name) {
            return refuse(Code::AlreadyExists, format!("{} exists", other.name));
        }
        let name = inactive_name(&active.name, major);
        self.create_database(&name, &active.verifier, StoreKind::Postgres)?;
        let mut staged = self.postgres_store(&name)?;
        staged.postgres = PostgresRecord { major: Some(major), ..active.postgres.clone() };
        staged.replica_count = active.replica_count;
        for (new, old) in staged.shards.values_mut().zip(active.shards.values()) {
            new.placement.clone_from(&old.placement);
        }
        self.put(Update::Database(name, Some(Box::new(staged))));
        Ok(())
    }

    /// The passwords, the archive and the folder of the off-site backups stay with the name.
    fn switch(
        &mut self,
        active: &mut DatabaseRecord,
        from: u32,
        major: u32,
        keep_ms: u64,
    ) -> Result<(), Failure> {
        let mut other = self.postgres_store(&inactive_name(&active.name, major))?;
        self.put(Update::Database(other.name.clone(), None));
        std::mem::swap(&mut active.shards, &mut other.shards);
        std::mem::swap(&mut active.postgres, &mut other.postgres);
        active.postgres.logins = std::mem::take(&mut other.postgres.logins);
        active.postgres.restricted_roles = other.postgres.restricted_roles.take();
        let expires_ms = self.proposal.at_ms.saturating_add(keep_ms);
        active.postgres.expires_ms = None;
        other.name = inactive_name(&active.name, from);
        other.postgres.major = Some(from);
        other.postgres.paused = false;
        other.postgres.expires_ms = Some(expires_ms);
        let message = format!(
            "{} runs on PostgreSQL {major}; {} is retained until {}",
            active.name,
            other.name,
            utc(expires_ms)
        );
        self.event("database-upgraded", message, None, None);
        self.put(Update::Database(other.name.clone(), Some(Box::new(other))));
        Ok(())
    }

    fn postgres_store(&self, name: &str) -> Result<DatabaseRecord, Failure> {
        let found = self.machine.state.databases.get(name).cloned();
        found.ok_or_else(|| Failure::new(Code::NotFound, format!("there is no database {name}")))
    }
}
