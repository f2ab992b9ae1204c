//! Archives of databases on PostgreSQL: the node with the primary writes them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::State;
use rung_postgres::{
    ArchiveOptions, Archived, Doing, Home, Lease, Moments, archive, moments, restore_moment,
};
use rung_proto::api::{
    ArchiveContent, ArchiveMoment, ArchiveRange, ArchiveSetting, RestoreDone, RestoreReport,
};
use rung_proto::soft::ArchiveStatus;
use rung_proto::{Code, Failure, GroupId};
use rung_runtime::TaskResult;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::backup::{BACKUPS, copy, failed, leads, position};
use crate::DbRole;

/// How often it is looked whether a primary came or went.
const LOOK: Duration = Duration::from_secs(1);
/// A directory that failed is tried again after this.
const AGAIN: Duration = Duration::from_secs(10);

/// An archive that this node writes. It ends with this.
pub struct Work {
    setting: ArchiveSetting,
    said: watch::Receiver<(Archived, Option<String>)>,
    task: JoinHandle<()>,
}

impl Drop for Work {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Work {
    fn begin(database: String, home: Home, setting: ArchiveSetting, lease: Arc<Lease>) -> Self {
        let (say, said) = watch::channel((Archived::default(), None));
        let options = ArchiveOptions {
            dir: PathBuf::from(&setting.dir),
            keep_ms: setting.keep_ms,
            base_ms: setting.base_ms,
            lease,
        };
        let task = tokio::spawn(async move {
            let archived = watch::Sender::new(Archived::default());
            loop {
                let mut news = archived.subscribe();
                let telling = async {
                    while news.changed().await.is_ok() {
                        say.send_replace((*news.borrow_and_update(), None));
                    }
                };
                let failed = tokio::select! {
                    failed = archive(&home, &options, &archived) => failed,
                    () = telling => return,
                };
                let problem = failed.err().map(|problem| problem.to_string());
                tracing::error!(role = "db", database, problem, "an archive cannot be written");
                say.send_modify(|said| said.1 = problem);
                sleep(AGAIN).await;
            }
        });
        Self { setting, said, task }
    }

    /// What the cluster is told of it.
    pub fn status(&self) -> ArchiveStatus {
        let (archived, problem) = self.said.borrow().clone();
        ArchiveStatus {
            dir: self.setting.dir.clone(),
            log_index: 0,
            sequence: archived.position,
            at_ms: archived.complete_ms,
            complete_ms: archived.complete_ms,
            base_ms: archived.base_ms,
            gaps: archived.gaps,
            problem,
        }
    }
}

/// Runs for as long as the node does.
pub async fn run(role: Arc<DbRole>) -> TaskResult {
    loop {
        let wanted = wanted(&role, &role.host.control.state());
        {
            let mut works = role.servers.archives();
            works.retain(|group, work| {
                wanted.get(group).is_some_and(|(_, setting)| *setting == work.setting)
            });
            for (group, (database, setting)) in wanted {
                let Some(member) = role.servers.member(group) else { continue };
                let (home, lease) = (super::home(&role.host, group), Arc::clone(&member.lease));
                works.entry(group).or_insert_with(|| Work::begin(database, home, setting, lease));
            }
        }
        sleep(LOOK).await;
    }
}

/// The archives that are to be written here.
fn wanted(role: &DbRole, state: &State) -> BTreeMap<GroupId, (String, ArchiveSetting)> {
    let leads = |group| {
        let member = role.servers.member(group);
        member.is_some_and(|member| matches!(member.report().doing, Doing::Leads { .. }))
    };
    let archived = super::shards(state).filter_map(|(database, shard)| {
        let setting = database.archive.clone().filter(|_| leads(shard.group))?;
        Some((shard.group, (database.name.clone(), setting)))
    });
    archived.collect()
}

/// What can be restored from a directory, if it is an archive of PostgreSQL.
pub async fn content(dir: &Path) -> Option<Result<ArchiveContent, Failure>> {
    let path = dir.to_owned();
    let found = spawn_blocking(move || moments(&path)).await.ok()?;
    let found = match found {
        Ok(found) if found.is_empty() => return None,
        Ok(found) => found,
        Err(error) => {
            let what = format!("{} cannot be read", dir.display());
            return Some(Err(Failure::new(Code::ArchiveUnusable, what).because(error)));
        }
    };
    let range = |it: Moments| ArchiveRange {
        from_ms: it.from_ms,
        from_position: it.from,
        to_ms: it.to_ms,
        to_position: it.to,
        bases: it.bases,
        bytes: it.bytes,
    };
    let dir = dir.to_string_lossy().into_owned();
    let ranges = found.into_iter().map(range).collect();
    Some(Ok(ArchiveContent { dir, ranges, damaged: Vec::new() }))
}

/// Puts a database as it was at a moment in the place of what it holds.
pub async fn put_back(
    role: &DbRole,
    database: &str,
    dir: PathBuf,
    at: ArchiveMoment,
) -> Result<RestoreReport, Failure> {
    let (member, home) = copy(role, database)?;
    if !leads(&member) {
        let next = format!("`ctl promote {}`, or ask that node", role.host.name());
        return Err(Failure::new(Code::Precondition, "a restore begins at the primary").next(next));
    }
    let at_ms = match at {
        ArchiveMoment::Latest => None,
        ArchiveMoment::Time(ms) => Some(ms),
        ArchiveMoment::Position(_) => {
            let what = "an archive of PostgreSQL is restored by time";
            return Err(Failure::new(Code::Usage, what).next("`--at 2026-11-29T12:00:00Z`"));
        }
    };
    let what = "the database was not restored";
    let backups = role.host.data.make_private_dir(BACKUPS)?;
    let file = || tempfile::tempfile_in(&backups).map_err(|error| failed(what, error));
    let files = [file()?, file()?];
    // Short, since a socket is in it.
    let scratch = Home::new(role.host.data.join(super::DIRECTORY).join("moment"));
    let restored = restore_moment(&home, &scratch, database, (&dir, at_ms), files).await;
    let skipped = restored.map_err(|error| {
        Failure::new(Code::ArchiveUnusable, what)
            .because(error)
            .next(format!("`ctl db archive ls {}` shows what can be restored", dir.display()))
    })?;
    tracing::warn!(role = "db", database, "restored a database from an archive");
    let done = RestoreDone { position: position(&member), from_archive: None };
    Ok(RestoreReport { done, skipped })
}
