//! Deletes expired catalogs, and the bundles and stores that only they refer to. Each store that
//! still exists prunes its own folder.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rung_control_plane::state::DatabaseRecord;
use rung_control_plane::state::command::BackupCommand;
use rung_control_plane::{Command, State};
use rung_host::machine::clock::now_ms;
use rung_proto::Failure;
use rung_repository::Repository;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backlog::Backlog;
use crate::catalog::BUNDLES;
use crate::{Backups, Catalog, Target};

const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// A pass shares its actor with the uploads of catalogs, so it is interrupted after this time and
/// continues after the next upload.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const STORES: &str = "stores/";

#[derive(Default)]
pub(crate) struct Pruner {
    /// The bundles and folders that each retained catalog refers to, by its time.
    references: BTreeMap<u64, BTreeSet<String>>,
    next_pass: Option<Instant>,
}

impl Pruner {
    /// Continues a pass, if one is due.
    pub async fn step(
        &mut self,
        backups: &Backups,
        target: &Target,
        backlog: &watch::Sender<Backlog>,
    ) -> Result<(), Failure> {
        apply_pending_period(backups).await;
        if self.next_pass.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        let pass = self.pass(backups, target, backlog);
        let Ok(result) = tokio::time::timeout(STEP_TIMEOUT, pass).await else {
            return Ok(());
        };
        let interval = Duration::from_millis(target.keep_ms / 4).min(MAX_INTERVAL);
        self.next_pass = Some(Instant::now() + interval);
        result
    }

    async fn pass(
        &mut self,
        backups: &Backups,
        target: &Target,
        backlog: &watch::Sender<Backlog>,
    ) -> Result<(), Failure> {
        let repository = &target.repository;
        // Whatever is created after these listings is not deleted.
        let bundles = repository.list(BUNDLES).await?;
        let stores = repository.folders(STORES).await?;
        let (state, secrets) = backups.host.leader_requests.export().await?;
        let mut needed = references(&Catalog::of(&state, secrets));
        // A catalog omits the stores that a restore is filling.
        needed.extend(state.databases.values().map(DatabaseRecord::backup_folder));
        needed.extend(state.volumes.values().map(|volume| volume.backup_folder()));
        needed.extend(backlog.borrow().catalogs.iter().flat_map(|it| &it.references).cloned());

        let times = Catalog::times(repository).await?;
        let (expired, retained) = split(&times, now_ms().saturating_sub(target.keep_ms));
        for at_ms in expired {
            repository.delete(&Catalog::name(*at_ms)).await?;
        }
        self.references.retain(|at_ms, _| retained.contains(at_ms));
        for at_ms in retained {
            if !self.references.contains_key(at_ms) {
                let catalog = Catalog::load(repository, *at_ms).await?;
                self.references.insert(*at_ms, references(&catalog));
            }
        }
        needed.extend(self.references.values().flatten().cloned());

        for bundle in bundles.iter().filter(|bundle| !needed.contains(&bundle.name)) {
            repository.delete(&bundle.name).await?;
        }
        for folder in stores.iter().map(|name| format!("{STORES}{name}")) {
            if !needed.contains(&folder) {
                delete_all(&repository.folder(&folder)).await?;
            }
        }
        Ok(())
    }
}

async fn apply_pending_period(backups: &Backups) {
    let state = backups.host.control.state();
    if let Some(command) = due_period(&state, now_ms()) {
        // The index lets a concurrent cancellation win. The next step retries after a failure.
        let _ = backups.host.control.propose(command, "", Some(state.index)).await;
    }
}

/// The command that applies a scheduled retention period, once its delay has passed.
fn due_period(state: &State, now_ms: u64) -> Option<Command> {
    let pending = state.backup.as_ref()?.pending_keep.filter(|it| it.effective_ms <= now_ms)?;
    Some(Command::Backup(BackupCommand::Retain { keep_ms: pending.keep_ms }))
}

pub(crate) fn references(catalog: &Catalog) -> BTreeSet<String> {
    let folders = catalog.stores.values().map(|store| store.folder.clone());
    catalog.digests().into_iter().map(Catalog::bundle_name).chain(folders).collect()
}

/// Splits ascending times into expired and retained ones. The catalog that was in effect at
/// `since_ms` is retained, however old it is.
fn split(times: &[u64], since_ms: u64) -> (&[u64], &[u64]) {
    times.split_at(times.partition_point(|at_ms| *at_ms <= since_ms).saturating_sub(1))
}

async fn delete_all(folder: &Repository) -> Result<(), Failure> {
    let mut after = String::new();
    loop {
        let page = folder.list_page("", &after).await?;
        let Some(last) = page.last() else { return Ok(()) };
        after.clone_from(&last.name);
        for entry in &page {
            folder.delete(&entry.name).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use rung_control_plane::{Machine, Proposal};

    use super::*;

    /// Returns the retention period that is in effect afterwards.
    fn apply(machine: &mut Machine, at_ms: u64, command: Command) -> u64 {
        let proposal = Proposal { at_ms, if_index: None, by: String::new(), command };
        machine.apply(machine.state.index + 1, &proposal).0.unwrap();
        machine.state.backup.as_ref().unwrap().keep_ms
    }

    #[test]
    fn a_shorter_period_takes_effect_a_day_after_it_was_first_requested() {
        const DAY_MS: u64 = 86_400_000;
        let record = r#"{"target": {"url": "/b"}, "keep_ms": 900, "revision": 1, "since_ms": 0}"#;
        let mut machine = Machine::default();
        machine.state.format = rung_proto::format::FORMAT;
        machine.state.backup = serde_json::from_str(record).unwrap();
        // Another period restarts the delay, but a repeated request does not.
        for (at_ms, keep_ms) in [(10, 600), (20, 60), (30, 60)] {
            let command = Command::Backup(BackupCommand::RetainLater { keep_ms });
            assert_eq!(apply(&mut machine, at_ms, command), 900);
        }
        assert_eq!(due_period(&machine.state, DAY_MS + 19), None);
        let due = due_period(&machine.state, DAY_MS + 20).unwrap();
        assert_eq!(apply(&mut machine, DAY_MS + 20, due), 60);
        assert_eq!(due_period(&machine.state, u64::MAX), None);
    }

    #[test]
    fn every_point_of_the_period_keeps_its_catalog() {
        let times = [10, 20, 30];
        for (since_ms, retained) in
            [(0, &times[..]), (19, &times[..]), (20, &times[1..]), (99, &times[2..])]
        {
            assert_eq!(split(&times, since_ms).1, retained, "{since_ms}");
        }
        assert!(split(&[], 5).1.is_empty());
    }
}
