//! Backups of databases on PostgreSQL.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rung_postgres::{Doing, Home, dump, restore};
use rung_proto::api::{BackupDone, RestoreDone, RestoreReport};
use rung_proto::{Code, Failure};

use super::member::Member;
use crate::DbRole;

pub(super) const BACKUPS: &str = "backups";

pub(super) fn failed(what: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Precondition, what).because(why).next("see `ctl db show`, then try again")
}

/// The copy of a database here, and its files.
pub(super) fn copy(role: &DbRole, database: &str) -> Result<(Arc<Member>, Home), Failure> {
    let state = role.host.control.state();
    let shard = state.database(database).and_then(|record| record.shards.get(&0));
    let group = shard.map(|shard| shard.group).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no database {database}"))
            .next("`ctl db ls` lists them")
    })?;
    let member = role.servers.member(group).ok_or_else(|| {
        let what = format!("{} has no copy of {database}", role.host.name());
        Failure::new(Code::Precondition, what).next("`ctl db show` says which nodes have one")
    })?;
    Ok((member, super::home(&role.host, group)))
}

pub(super) fn leads(member: &Member) -> bool {
    matches!(member.report().doing, Doing::Leads { .. })
}

pub(super) fn position(member: &Member) -> String {
    let term = member.ledger.borrow().current().map_or(0, |term| term.number);
    format!("{term}.{}", member.report().position)
}

/// A new file that nobody else reads.
fn create(path: &Path) -> std::io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Writes a backup as `pg_dump` does.
pub async fn back_up(
    role: &DbRole,
    database: &str,
    path: Option<PathBuf>,
) -> Result<BackupDone, Failure> {
    let (member, home) = copy(role, database)?;
    let position = position(&member);
    let path = match path {
        Some(path) => path,
        None => {
            let dir = role.host.data.make_private_dir(BACKUPS)?;
            dir.join(format!("{database}-{}.dump", position.replace('.', "-")))
        }
    };
    if path.exists() {
        let what = format!("{} exists already", path.display());
        return Err(Failure::new(Code::AlreadyExists, what).next("say another path with --to"));
    }
    let what = "the backup was not written";
    let unfinished = path.with_extension("unfinished");
    let written = async {
        let file = create(&unfinished).map_err(|error| failed(what, error))?;
        let kept = file.try_clone().map_err(|error| failed(what, error))?;
        dump(&home, leads(&member), database, file).await.map_err(|error| failed(what, error))?;
        kept.sync_all().map_err(|error| failed(what, error))?;
        std::fs::rename(&unfinished, &path).map_err(|error| failed(what, error))
    };
    written.await.inspect_err(|_| drop(std::fs::remove_file(&unfinished)))?;
    let bytes = std::fs::metadata(&path).map_or(0, |file| file.len());
    tracing::info!(role = "db", database, path = %path.display(), bytes, "wrote a backup");
    Ok(BackupDone { path: path.to_string_lossy().into_owned(), bytes, position })
}

/// Puts a backup in the place of what a database holds.
pub async fn put_back(
    role: &DbRole,
    database: &str,
    path: PathBuf,
) -> Result<RestoreReport, Failure> {
    let (member, home) = copy(role, database)?;
    if !leads(&member) {
        let next = format!("`ctl promote {}`, or ask that node", role.host.name());
        return Err(Failure::new(Code::Precondition, "a restore begins at the primary").next(next));
    }
    let what = "the database was not restored";
    let backup = File::open(&path).map_err(|error| {
        Failure::new(Code::Usage, format!("{} is no usable backup", path.display())).because(error)
    })?;
    let dir = role.host.data.make_private_dir(BACKUPS)?;
    let script = tempfile::tempfile_in(dir).map_err(|error| failed(what, error))?;
    let skipped = restore(&home, database, backup, &script).await.map_err(|error| {
        Failure::new(Code::Precondition, what)
            .because(error)
            .next("the database is unchanged; correct the cause, then try again")
    })?;
    tracing::warn!(role = "db", database, ?skipped, "restored a database from a backup");
    let done = RestoreDone { position: position(&member), from_archive: None };
    Ok(RestoreReport { done, skipped })
}
