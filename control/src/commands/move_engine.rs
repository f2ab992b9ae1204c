//! `ctl db move-engine`, and the restore that reverses it.

use std::path::Path;
use std::time::Duration;

use rung_api::endpoints::{CheckMove, MoveDatabase};
use rung_api::{
    Change, DatabaseUpgrade, Engine, Finding, MoveRequest, RestoreReport, Severity, Status,
};
use rung_proto::{Code, Failure};

use super::{archives, databases};
use crate::args::{ChangeOptions, Patience};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::{bytes, clean};

/// The operation's own steps time out sooner.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(25 * 3600);

pub async fn run(
    screen: &Screen,
    client: &Client,
    database: &str,
    to: Engine,
    blocking: bool,
    force: bool,
    mut options: ChangeOptions,
) -> Result<Exit, Trouble> {
    if to != Engine::Postgres {
        let failure = Failure::new(Code::Usage, "a database can only be migrated to PostgreSQL");
        return Err(failure.next("run `ctl db move-engine NAME --to postgres`").into());
    }
    let status = client.status().await?;
    let archive = match status.db.iter().find(|shard| shard.database == database) {
        None => {
            let failure = Failure::new(Code::NotFound, format!("there is no database {database}"));
            return Err(failure.next("`ctl db ls` lists them").into());
        }
        Some(shard) if shard.engine == Engine::Postgres => {
            let what = format!("{database} is on PostgreSQL");
            return Err(Failure::new(Code::Precondition, what)
                .next("there is nothing to do")
                .into());
        }
        Some(shard) => shard.archive.as_ref().map(|archive| &archive.dir),
    };
    check(screen, client, database, force).await?;
    let change =
        Change::UpgradeDatabase { database: database.to_owned(), change: DatabaseUpgrade::Engine };
    let exit = if options.dry_run || options.if_index.is_some() {
        mutation::run(screen, client, change, &options).await?
    } else if blocking {
        move_blocking(screen, client, database, &status, options.patience).await?
    } else {
        archives::lead_here_if_possible(screen, client, database).await?;
        options.patience.timeout.get_or_insert(DEFAULT_TIMEOUT);
        mutation::run(screen, client, change, &options).await?
    };
    if let Some(dir) = archive.filter(|_| !options.dry_run && matches!(exit, Exit::Done)) {
        note_stopped_archive(screen, database, dir);
    }
    Ok(exit)
}

/// Prints the risks of the move, and refuses one after which clients could not connect.
async fn check(
    screen: &Screen,
    client: &Client,
    database: &str,
    force: bool,
) -> Result<(), Failure> {
    let findings = client.fetch(CheckMove::new(database)).await.unwrap_or_else(|failure| {
        screen.note(&format!("indexes and connections were not checked: {}", failure.what));
        Vec::new()
    });
    for Finding { severity, message, next, .. } in findings {
        if severity == Severity::Problem && !force {
            let next = format!("{next}; --force moves it anyway");
            return Err(Failure::new(Code::Precondition, message).next(next));
        }
        screen.note(&format!("warning: {}", clean(&message)));
        screen.note(&format!("  next: {next}"));
    }
    Ok(())
}

/// Creates a database on PostgreSQL, copies the rows while clients wait, and gives it the name.
async fn move_blocking(
    screen: &Screen,
    client: &Client,
    database: &str,
    status: &Status,
    patience: Patience,
) -> Result<Exit, Trouble> {
    let options = || ChangeOptions { dry_run: false, if_index: None, patience };
    let next = unused_name(screen, database, status);
    let create = Change::CreateDatabaseOn { name: next.clone(), engine: Engine::Postgres };
    mutation::run(screen, client, create, &options()).await?;
    // The rows are loaded through a local server, and the first one may be on another node.
    archives::lead_here(screen, client, &next).await?;
    archives::lead_here(screen, client, database).await?;
    let backup = databases::back_up(client, database, None).await?;
    screen.note(&format!("the final backup is {}", backup.path));
    let moved = client.call(MoveDatabase::new(database), &MoveRequest { to: next.clone() }).await;
    let moved = match moved {
        Ok(moved) => moved,
        // The next attempt copies everything once more.
        Err(failure) if failure.code == Code::OutcomeUnknown => return Err(failure.into()),
        Err(failure) => {
            let remove = Change::RemoveDatabase { name: next, backup: None };
            let _ = mutation::run(screen, client, remove, &options()).await;
            return Err(failure.into());
        }
    };
    let (size, seconds) = (bytes(moved.bytes), moved.paused_ms as f64 / 1e3);
    screen.note(&format!("copied {size}; clients were blocked for {seconds:.1} s"));
    let replace = Change::ReplaceDatabase { name: database.to_owned(), by: next };
    mutation::run(screen, client, replace, &options()).await
}

/// A name for the database that will replace this one.
fn unused_name(screen: &Screen, database: &str, status: &Status) -> String {
    // An existing database may be left from an interrupted move, but it may also be the user's.
    let (mut next, mut number) = (format!("{database}-next"), 1);
    while status.db.iter().any(|shard| shard.database == next) {
        screen.note(&format!("{next} exists; if an interrupted move left it, `ctl db rm` it"));
        number += 1;
        next = format!("{database}-next-{number}");
    }
    next
}

/// Runs `load` on the database. If that is on PostgreSQL and `file` is a backup of the embedded
/// engine, it loads a new embedded database instead, which then takes over the name.
pub async fn restore(
    screen: &Screen,
    client: &Client,
    database: &str,
    file: Option<&Path>,
    without_backup: bool,
    load: impl AsyncFnOnce(&str) -> Result<RestoreReport, Trouble>,
) -> Result<RestoreReport, Trouble> {
    if !file.is_some_and(|it| archives::starts_with(it, b"SQLite format 3\0")) {
        return load(database).await;
    }
    let status = client.status().await?;
    let old = status.db.iter().find(|it| it.database == database && it.engine == Engine::Postgres);
    let Some(old) = old else { return load(database).await };
    screen.note(&format!("{database} returns to the embedded engine, which wrote this backup"));
    let next = unused_name(screen, database, &status);
    let patience = Patience { timeout: None };
    let options = ChangeOptions { dry_run: false, if_index: None, patience };
    let switch = async {
        let report = load(&next).await?;
        if !without_backup {
            let backup = databases::back_up(client, database, None).await.map_err(|failure| {
                Failure::new(Code::Precondition, format!("{database} stays on PostgreSQL"))
                    .because(format!("its last backup failed: {}: {}", failure.what, failure.why))
                    .next("correct the cause, or add --without-backup to lose its current data")
            })?;
            screen.note(&format!("the last backup of PostgreSQL is {}", backup.path));
        }
        let replace = Change::ReplaceDatabase { name: database.to_owned(), by: next.clone() };
        mutation::run(screen, client, replace, &options).await.map(|exit| (report, exit))
    };
    match Box::pin(switch).await {
        Ok((report, Exit::Done)) => {
            if let Some(archive) = &old.archive {
                note_stopped_archive(screen, database, &archive.dir);
            }
            Ok(report)
        }
        Ok((_, exit)) => {
            let what = format!("{database} may still be on PostgreSQL");
            let failure = Failure::new(Code::Precondition, what)
                .because("the switch had not finished when ctl stopped waiting")
                .next("follow it with `ctl op watch`");
            Err(Trouble { failure, exit: exit.code() })
        }
        Err(trouble) => {
            // After a switch, nothing has this name.
            let remove = Change::RemoveDatabase { name: next, backup: None };
            let _ = mutation::run(screen, client, remove, &options).await;
            Err(trouble)
        }
    }
}

fn note_stopped_archive(screen: &Screen, database: &str, dir: &str) {
    screen.note(&format!(
        "archiving to {dir} has stopped; start a new archive in another directory with `ctl db \
         archive {database} --to DIR`"
    ));
}
