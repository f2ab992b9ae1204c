//! How a replica gets its data directory: by `initdb`, `pg_basebackup` or `pg_rewind`.

use std::process::Command;
use std::time::Duration;

use rung_api::Locale;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failover::actor::NewDatabase;
use crate::failover::ledger::Term;
use crate::server::account::account;
use crate::server::home::Home;
use crate::server::install::{installed, newest, version_of};
use crate::server::process::{command, described, run, run_with};
use crate::server::sql::Admin;
use crate::{Problem, SUPERUSER};

/// A primary that has not responded by then may be on a connection that was lost.
const CHECKPOINT: Duration = Duration::from_secs(20);
const INITDB: Duration = Duration::from_secs(600);
/// Silence is counted in this many sleeps, so that a pause of this process counts as one.
const POLLS: u32 = 10;
/// Before and after copying, the programs report nothing: they wait for a checkpoint, read WAL or
/// fsync. Those phases get this multiple of the timeout.
const QUIET_PHASES: u32 = 15;

/// Why a clone or a rewind failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{program} made no progress for {} s", .after.as_secs())]
    Timeout { program: String, after: Duration },
    #[error(transparent)]
    Failed(#[from] Problem),
}

/// Initializes a new database. A crash leaves nothing that would be taken for one.
pub async fn make(home: &Home, new: NewDatabase) -> Result<(), Problem> {
    let (versions, account) = (installed(), account()?);
    let data = home.begin(account)?;
    let version = new.major.map_or_else(|| newest(&versions), |it| version_of(it, &versions))?;
    let mut command = command(&version.program("initdb"), account, home.path());
    command.arg("-D").arg(data).args(["-U", SUPERUSER, "-A", "trust", "-E", "UTF8"]);
    command.args(["--data-checksums", "--no-instructions"]);
    match new.locale {
        None => command.args(["--locale=C.UTF-8", "--lc-collate=C"]),
        Some(locale @ (Locale::C | Locale::CUtf8)) => command.arg(format!("--locale={locale}")),
        Some(locale @ Locale::Icu { .. }) => command
            .args(["--locale=C.UTF-8", "--locale-provider=icu"])
            .arg(format!("--icu-locale={locale}")),
    };
    timeout(INITDB, run(command))
        .await
        .map_err(|_| Problem::Timeout("initdb timed out".into()))??;
    home.finish()
}

/// Copies the primary's files through the gate. An existing data directory stays as it is until
/// the new one is complete.
pub async fn clone(
    home: &Home,
    silence: Duration,
    bytes_per_second: Option<u64>,
) -> Result<(), Error> {
    let account = account()?;
    // The copy would have the same damage, and no record of it.
    Admin::through_gate(home).await?.refuse_if_truncated().await?;
    let major = Admin::through_gate(home).await?.major().await?;
    let program = version_of(major, &installed())?.program("pg_basebackup");
    let data = home.begin(account)?;
    let mut command = command(&program, account, home.path());
    command.arg("-D").arg(data).arg("-h").arg(home.link());
    command.args(["-U", SUPERUSER, "-X", "stream", "-c", "fast", "--no-password"]);
    command.args(bytes_per_second.map(|rate| format!("--max-rate={}k", rate >> 10)));
    if let Err(error) = transfer(command, silence).await {
        // The partial copy may have filled the disk.
        home.begin(account)?;
        return Err(error);
    }
    Ok(home.finish()?)
}

/// Rolls back the WAL that the primary of a term lacks, through the gate. If `pg_rewind` fails,
/// the replica must be cloned.
pub async fn rewind(home: &Home, term: &Term, silence: Duration) -> Result<(), Error> {
    let (number, timeline) = (term.number, term.timeline);
    tracing::info!(role = "db", term = number, timeline, "rewinding a replica");
    wait_for_checkpoint(home, timeline).await?;
    let program = version_of(home.major()?, &installed())?.program("pg_rewind");
    let mut command = command(&program, account()?, home.path());
    let source = format!("{} dbname=postgres", home.conninfo());
    command.arg("-D").arg(home.data()).arg(format!("--source-server={source}"));
    command.arg(format!("--config-file={}", home.configuration().display()));
    // The replica has confirmed nothing on this timeline, and all earlier acknowledged commits
    // precede the place where it began.
    home.begin_rewind(term.from)?;
    transfer(command, silence).await?;
    tracing::info!(role = "db", term = number, "rewound a replica");
    Ok(home.end_rewind(term.from, number)?)
}

/// Before the primary's first checkpoint on its timeline, `pg_rewind` wrongly finds nothing to do.
async fn wait_for_checkpoint(home: &Home, timeline: u32) -> Result<(), Problem> {
    #[cfg(any(debug_assertions, feature = "simulation"))]
    if crate::server::mistakes::makes(home, crate::server::mistakes::Mistake::RewindsAtOnce) {
        return Ok(());
    }
    let admin = Admin::through_gate(home).await?;
    if admin.checkpoint_timeline().await? == timeline {
        return Ok(());
    }
    // The checkpoint continues after a timeout, and a later attempt finds it.
    let done = timeout(CHECKPOINT, admin.checkpoint()).await;
    done.map_err(|_| Problem::Timeout("waiting for the primary's first checkpoint".into()))?
}

/// Runs a program that copies files, and kills it when its progress report stops changing.
async fn transfer(mut command: Command, silence: Duration) -> Result<(), Error> {
    command.arg("--progress");
    let program = described(&command);
    let (sender, mut progress) = watch::channel(String::new());
    let is_progress = move |line: &str| {
        sender.send_if_modified(|last| std::mem::replace(last, line.to_owned()) != line);
        line.contains(" kB (")
    };
    let silent = async {
        let mut polls = 0;
        loop {
            sleep(silence / POLLS).await;
            let last = progress.borrow_and_update();
            polls = if last.has_changed() { 0 } else { polls + 1 };
            let is_copying = last.contains(" kB (") && !last.contains("(100%)");
            if polls >= if is_copying { POLLS } else { POLLS * QUIET_PHASES } {
                return silence / POLLS * polls;
            }
        }
    };
    tokio::select! {
        done = run_with(command, is_progress) => Ok(done?),
        after = silent => Err(Error::Timeout { program, after }),
    }
}
