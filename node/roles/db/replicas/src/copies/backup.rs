//! Backups of PostgreSQL databases, in the format of `pg_dump`.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rung_api::{BackupDone, RestoreDone, RestoreReport};
use rung_host::Host;
use rung_postgres::{DumpRoles, Group, Loaded, Problem, Question, citus, inspect, restore_with};
use rung_proto::{Code, Failure};
use rung_system::durable;

use crate::inspect::roles::{require_login, revocations};
use crate::member::Member;
use crate::member::handle::Replicas;
pub(crate) use crate::member::handle::{failed, local_replica};
use crate::member::peers::Peers;
use crate::member::thread::on_own_thread;

pub(crate) const BACKUPS: &str = "backups";
/// The cluster format from which all nodes know [`Question::VerifyFiles`].
const VERIFY_FORMAT: u32 = 22;
const NOT_WRITTEN: &str = "the backup was not written";
pub(crate) const NOT_RESTORED: &str = "the database was not restored";

/// The replica to restore into.
pub(crate) fn local_primary(replicas: &Replicas, database: &str) -> Result<Member, Failure> {
    replicas
        .host
        .control
        .state()
        .database(database)
        .map_or(Ok(()), |it| it.refuse_if_importing())?;
    Some(local_replica(replicas, database)?).filter(Member::is_primary).ok_or_else(|| {
        let next = format!(
            "run `ctl promote {}`, or run the command on the primary's node",
            replicas.host.name()
        );
        Failure::new(Code::Precondition, "a restore must run on the primary").next(next)
    })
}

/// An unnamed file in the directory of backups. Blocks.
pub(crate) fn scratch_file(host: &Host, what: &str) -> Result<File, Failure> {
    tempfile::tempfile_in(host.data.make_private_dir(BACKUPS)?).map_err(|error| failed(what, error))
}

fn position(member: &Member) -> String {
    format!("{}.{}", member.term_number(), member.report().position)
}

pub(crate) fn restored(member: &Member, skipped: Vec<String>) -> RestoreReport {
    let done = RestoreDone { position: position(member), from_archive: None };
    RestoreReport { done, skipped, warnings: Vec::new() }
}

/// Writes a backup to `path`, by default into the node's directory of backups.
///
/// # Errors
/// When this node has no replica, the file exists, or `pg_dump` fails.
#[tracing::instrument(skip(replicas, path))]
pub async fn back_up(
    replicas: &Replicas,
    database: &str,
    path: Option<PathBuf>,
) -> Result<BackupDone, Failure> {
    let member = local_replica(replicas, database)?;
    let state = replicas.host.control.state();
    let is_sharded = state.database(database).is_some_and(|it| it.postgres.citus.is_some());
    if let Some(term) = member.term().filter(|_| state.format >= VERIFY_FORMAT) {
        let peers = Peers { host: replicas.host.clone(), member: member.clone() };
        peers.ask(term.node, Question::VerifyFiles).await.map_err(|it| failed(NOT_WRITTEN, it))?;
    }
    let (host, database, position) =
        (replicas.host.clone(), database.to_owned(), position(&member));
    on_own_thread(async move {
        let now_ms = rung_host::machine::clock::now_ms();
        let name = format!("{database}-{position}-{now_ms}").replace(['.', '/'], "-") + ".dump";
        let path = match path {
            Some(path) => path,
            None => host.data.make_private_dir(BACKUPS)?.join(name),
        };
        if path.exists() {
            let what = format!("{} already exists", path.display());
            return Err(
                Failure::new(Code::AlreadyExists, what).next("specify another path with --to")
            );
        }
        let unfinished = path.with_extension("unfinished");
        let written = write(&member, &database, is_sharded, &unfinished, &path).await;
        written.inspect_err(|_| drop(std::fs::remove_file(&unfinished)))?;
        let bytes = std::fs::metadata(&path).map_or(0, |file| file.len());
        tracing::info!(role = "db", database, path = %path.display(), bytes, "wrote a backup");
        Ok(BackupDone { path: path.to_string_lossy().into_owned(), bytes, position })
    })
    .await
}

async fn write(
    member: &Member,
    database: &str,
    is_sharded: bool,
    unfinished: &Path,
    path: &Path,
) -> Result<(), Failure> {
    let not_written = |error: std::io::Error| failed(NOT_WRITTEN, error);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600);
    let file = options.open(unfinished).map_err(not_written)?;
    let output = file.try_clone().map_err(not_written)?;
    // The retained version of an upgrade has a prefix that its server does not know.
    let database = database.split_once('/').map_or(database, |(_, database)| database);
    let dumped = match is_sharded {
        true => citus::dump(&member.home, member.is_primary(), database, output).await,
        false => rung_postgres::dump(&member.home, member.is_primary(), database, output).await,
    };
    dumped.map_err(|error| failed(NOT_WRITTEN, error))?;
    durable::commit(&file, unfinished, path).map_err(not_written)
}

/// Replaces the content of a database with a backup.
///
/// # Errors
/// When this node is not the primary or the backup is unusable. The database is then unchanged.
#[tracing::instrument(skip(replicas, path))]
pub async fn restore(
    replicas: &Replicas,
    database: &str,
    path: PathBuf,
    keep_roles: bool,
) -> Result<RestoreReport, Failure> {
    if replicas
        .host
        .control
        .state()
        .database(database)
        .is_some_and(|it| it.postgres.citus.is_some())
    {
        return Err(failed(NOT_RESTORED, "a dump cannot replace a sharded PostgreSQL database")
            .next("restore it into a new database, or use `ctl backup restore`"));
    }
    let member = local_primary(replicas, database)?;
    let (replicas, database) = (replicas.clone(), database.to_owned());
    on_own_thread(async move {
        let backup = File::open(&path).map_err(|error| {
            Failure::new(Code::Usage, format!("{} is not a usable backup", path.display()))
                .because(error)
        })?;
        let script = scratch_file(&replicas.host, NOT_RESTORED)?;
        let (host, home) = (&replicas.host, &member.home);
        let unchanged = |error: Problem| {
            Failure::new(Code::Precondition, NOT_RESTORED)
                .because(error)
                .next("the database is unchanged; correct the cause, then try again")
        };
        let origin = inspect(home, &database, &backup, &script).await.map_err(unchanged)?;
        if !origin.is_own {
            require_login(host, &database, &origin.restricted).await?;
        }
        let epilogue =
            revocations(host, (home, &database), origin.is_own).await.map_err(unchanged)?;
        let keep_roles = keep_roles || !origin.restricted.is_empty();
        let roles = if keep_roles { DumpRoles::Keep(Vec::new()) } else { DumpRoles::Existing };
        let result = restore_with(home, &database, backup, &script, roles, &epilogue).await;
        let Loaded { skipped, mut warnings, .. } = result.map_err(unchanged)?;
        warnings.extend(crate::inspect::roles::bypass_warning(&replicas, &database).await);
        tracing::warn!(
            role = "db",
            database,
            ?skipped,
            ?warnings,
            "restored a database from a backup"
        );
        Ok(RestoreReport { warnings, ..restored(&member, skipped) })
    })
    .await
}
