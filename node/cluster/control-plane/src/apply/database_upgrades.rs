//! Commands of major version upgrades.

use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::database_upgrades::{UpgradeCommand, inactive_name};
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
            UpgradeCommand::Discard { major } => {
                let name = inactive_name(&active.name, major);
                if let Some(inactive) = self.machine.state.databases.get(&name).cloned() {
                    self.remove_database(&inactive);
                }
            }
        }
        Ok(())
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

    /// The password, the archive and the folder of the off-site backups stay with the name.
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
