//! Backups, by PostgreSQL's own tools.

mod column_options;
mod defaults;
mod mapping;
mod mentions;
mod properties;
mod script;
mod stream;
mod temporary;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_api::DatabaseRole;
use tokio::time::timeout;

pub(super) use self::defaults::set_default;
pub use self::mapping::DumpRoles;
use self::mapping::Mapping;
pub use self::mentions::fuzz_dump_roles;
use self::script::file_error;
pub(super) use self::stream::Stream;
pub(crate) use self::temporary::temporary_server;
use crate::server::account::account;
use crate::server::home::Home;
use crate::server::install::{installed, version_of};
use crate::server::process::{command, run, run_with};
use crate::server::roles;
use crate::server::sql::{Admin, quoted};
use crate::{Problem, SUPERUSER};

/// A primary that cannot have a word confirmed for so long is none.
const CONFIRM: Duration = Duration::from_secs(10);

/// Ends a backup, to distinguish it from the dump of another server. `pg_restore` never reads it.
const TRAILER: &[u8] = b"\nA backup by Rung.\n";

/// Empties a database. Extensions that were created on the app's behalf are not its own.
const EMPTY: &str = "DROP OWNED BY CURRENT_USER CASCADE;
    DO $$ DECLARE one name; BEGIN
        FOR one IN SELECT extname FROM pg_extension WHERE extname <> 'plpgsql' LOOP
            EXECUTE format('DROP EXTENSION IF EXISTS %I CASCADE', one);
        END LOOP;
    END $$;
    CREATE SCHEMA IF NOT EXISTS public";
/// Gives the planner statistics. A table that fails, for example because an indexed function needs
/// a `search_path`, is reported and does not fail the restore.
const ANALYZE: &str = "SET ROLE NONE; RESET search_path; SET client_min_messages = error;
    DO $$ DECLARE one regclass; BEGIN
        FOR one IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND NOT relispartition
            AND relpersistence <> 't' AND has_schema_privilege(relnamespace, 'USAGE')
        LOOP BEGIN
            EXECUTE format('ANALYZE %s', one);
        EXCEPTION WHEN OTHERS THEN
            RAISE INFO 'rung-skipped the planner statistics of %: %', one, SQLERRM;
        END; END LOOP;
    END $$";
/// What an app may have set for its sessions does not hold for a restore.
pub(super) const UNHINDERED: &str = "-c statement_timeout=0 -c lock_timeout=0 -c synchronous_commit=on \
    -c default_transaction_read_only=off -c idle_in_transaction_session_timeout=0 \
    -c client_min_messages=warning -c default_transaction_isolation=read\\ committed";

/// How a loaded database differs from the source of its dump.
#[derive(Debug, Default)]
pub struct Loaded {
    pub skipped: Vec<String>,
    /// Differences in what clients may see or change.
    pub warnings: Vec<String>,
    /// The new names of the dump's roles.
    pub renamed: BTreeMap<String, String>,
}

/// What a dump implies for the rights of the app.
#[derive(Debug)]
pub struct Origin {
    /// Whether it is a backup by Rung.
    pub is_own: bool,
    /// The roles with privileges, if policies may hide rows from them that the owner sees.
    pub restricted: BTreeSet<String>,
}

/// Where the primary of a copy's database is reached from here.
fn primary(home: &Home, leads: bool) -> PathBuf {
    if leads { home.run() } else { home.link() }
}

/// A program that connects as the superuser.
pub(crate) fn program(home: &Home, name: &str, at: &Path) -> Result<Command, Problem> {
    program_as(SUPERUSER, home.major()?, home, name, at)
}

pub(crate) fn program_as(
    user: &str,
    major: u32,
    home: &Home,
    name: &str,
    at: &Path,
) -> Result<Command, Problem> {
    let program = version_of(major, &installed())?.program(name);
    let mut command = command(&program, account()?, home.path());
    command.args(["-U", user, "-w", "-h"]).arg(at);
    Ok(command)
}

/// Writes a backup of a database: everything that was acknowledged before. `leads` says
/// whether the copy is the primary.
///
/// # Errors
/// When a program fails, or the primary turns out to be none.
pub async fn dump(home: &Home, leads: bool, database: &str, mut to: File) -> Result<(), Problem> {
    let at = primary(home, leads);
    let mut command = program(home, "pg_dump", &at)?;
    command.args(["-Fc", "--no-publications", "--no-subscriptions", "-d", database]);
    let failed = |error| Problem::io("a file", error);
    command.stdout(to.try_clone().map_err(failed)?);
    run(command).await?;
    to.seek(SeekFrom::End(0)).and_then(|_| to.write_all(TRAILER)).map_err(failed)?;
    // Another primary may have taken over before that began, and acknowledged more.
    let admin = if leads { Admin::connect(home).await? } else { Admin::through_gate(home).await? };
    let settled = timeout(CONFIRM, admin.settle(0)).await;
    settled.map_err(|_| {
        Problem::Unavailable("no majority of the replicas confirms that this node is the primary")
    })?
}

/// Reads the definitions in a dump. `script` is an empty file to work with, and stays empty.
///
/// # Errors
/// When the file is not a dump, or the server does not respond.
pub async fn inspect(
    home: &Home,
    database: &str,
    backup: &File,
    script: &File,
) -> Result<Origin, Problem> {
    let (_, survey) = script::survey(home, database, backup, script).await?;
    let mut end = [0; TRAILER.len()];
    let start = backup.metadata().map_or(0, |it| it.len()).saturating_sub(end.len() as u64);
    let has_trailer = backup.read_exact_at(&mut end, start).is_ok() && end == TRAILER;
    // A backup without the trailer is recognized by its owner, its roles and its policies.
    let roles = roles::list(home).await?;
    let is_own = has_trailer
        || survey.main_owner == database
            && survey.roles.iter().all(|it| it == database || roles.iter().any(|r| r.name == *it))
            && !roles::bypassed_tables(home, database, database).await?.is_empty();
    Ok(Origin { is_own, restricted: survey.restricted })
}

/// Puts a backup in the place of what a database holds, whole or not at all. `script` is an
/// empty file to work with. The copy must be the primary.
///
/// # Errors
/// When the backup is none, or a program fails.
pub async fn restore(
    home: &Home,
    database: &str,
    backup: File,
    script: &File,
    roles: DumpRoles,
) -> Result<Loaded, Problem> {
    restore_with(home, database, backup, script, roles, "").await
}

/// Like [`restore`], and runs `epilogue` at the end of the same transaction.
///
/// # Errors
/// As [`restore`].
pub async fn restore_with(
    home: &Home,
    database: &str,
    backup: File,
    script: &File,
    wanted: DumpRoles,
    epilogue: &str,
) -> Result<Loaded, Problem> {
    Box::pin(load(home, database, (&backup, None), script, wanted, epilogue)).await
}

/// Like [`restore_with`]. With a stream, `backup` is an empty file for the start of the dump.
pub(super) async fn load(
    home: &Home,
    database: &str,
    (backup, stream): (&File, Option<&Stream>),
    mut script: &File,
    wanted: DumpRoles,
    epilogue: &str,
) -> Result<Loaded, Problem> {
    if let Some(stream) = stream {
        stream.save_contents(home, backup).await?;
    }
    let (contents, survey) = script::survey(home, database, backup, script).await?;
    let mapping = Mapping::new(survey, database, roles::list(home).await?, wanted)?;
    let dump = (backup, &*contents, stream.is_some());
    let (skipped, gap) = script::write(home, database, dump, &mapping, script).await?;
    let skipped = Arc::new(Mutex::new(skipped));
    // Emptying the database revokes them.
    let privileges = Admin::connect(home).await?.database_privileges(database).await?;
    write!(script, "{privileges}{epilogue}").map_err(|error| Problem::io("a file", error))?;
    let mut script = script.try_clone().map_err(file_error)?;
    let collector = Arc::clone(&skipped);
    let consume = move |line: &str| collector.lock().consume(line);
    roles::provide(home, database, &mapping.roles).await?;
    let at = primary(home, true);
    let replaced = if let Some((stream, gap)) = stream.zip(gap) {
        // `psql` cannot tell a broken stream from a complete one, so only the script commits.
        writeln!(script, "{ANALYZE};\nCOMMIT;")
            .and_then(|()| script.rewind())
            .map_err(file_error)?;
        let (psql, input) = stream::channel()?;
        let (replaced, fed) = tokio::join!(
            replace(home, &at, database, &mapping.roles, (input, "ROLLBACK"), consume),
            stream.feed(home, backup, (script, gap), psql)
        );
        replaced.and(fed)
    } else {
        replace(home, &at, database, &mapping.roles, whole(script)?, consume).await
    };
    let created = Vec::from_iter(mapping.created().iter().map(|it| &*it.name));
    let is_rolled_back = skipped.lock().error.is_some();
    if replaced.is_err() && is_rolled_back && !created.is_empty() {
        // If this fails too, they remain without privileges.
        let _ = roles::remove(home, database, &created).await;
    }
    let seen = std::mem::take(&mut *skipped.lock());
    let (notes, error) = (seen.notes, seen.error);
    let Err(mut problem) = replaced else {
        return Ok(Loaded { skipped: notes, warnings: seen.warnings, renamed: mapping.renamed });
    };
    if let Problem::Program { log, .. } = &mut problem {
        if let Some(error) = error.filter(|it| !log.contains(it)) {
            *log = format!("{error}; {log}");
        }
        // A missing type or function is usually the result of a skipped extension.
        if !notes.is_empty() {
            *log = format!("{log}; skipped {}", notes.join("; "));
        }
    }
    Err(problem)
}

/// The input of [`replace`] for a script that is complete.
fn whole(mut script: File) -> Result<(Stdio, &'static str), Problem> {
    script.rewind().map_err(file_error)?;
    Ok((script.into(), ANALYZE))
}

/// Executes a script and then `last` in the place of what a database holds, whole or not at all. It runs the
/// app's functions, so the session is the app's: after `SET ROLE` they could be the superuser again.
async fn replace(
    home: &Home,
    at: &Path,
    database: &str,
    further: &[DatabaseRole],
    (script, last): (Stdio, &str),
    consume: impl FnMut(&str) -> bool + Send + 'static,
) -> Result<(), Problem> {
    let user = if further.is_empty() { database } else { roles::LOADER };
    let mut write = program_as(user, home.major()?, home, "psql", at)?;
    write.args(["-X", "-q", "-1", "-v", "ON_ERROR_STOP=1", "-d", database]);
    if !further.is_empty() {
        let names = Vec::from_iter(further.iter().map(|it| quoted(&it.name, '"'))).join(", ");
        write.arg("-c").arg(format!("SET ROLE NONE; DROP OWNED BY {names} CASCADE; RESET ROLE"));
    }
    write.args(["-c", EMPTY, "-f", "-", "-c", last]).stdin(script);
    write.env("PGOPTIONS", format!("{UNHINDERED} -c role={database}"));
    run_with(write, consume).await
}

/// Makes a database of a script that its owner executes, on the server that was made for
/// another one, `instead`, which goes. `leads` says whether the copy is the primary.
///
/// # Errors
/// When the server refuses a statement.
pub async fn found(
    home: &Home,
    leads: bool,
    (database, instead): (&str, &str),
    script: File,
) -> Result<(), Problem> {
    let admin = if leads { Admin::connect(home).await? } else { Admin::through_gate(home).await? };
    admin.provide(database).await?;
    crate::server::schema_version::install(&primary(home, leads), database).await;
    let log = |line: &str| {
        script::note(line).inspect(|note| tracing::warn!(role = "db", "skipped {note}")).is_some()
    };
    replace(home, &primary(home, leads), database, &[], whole(script)?, log).await?;
    admin.withdraw(instead).await
}
