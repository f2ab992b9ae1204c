//! `ctl backup`.

mod setup;

use std::time::Duration;

use rung_api::endpoints::{FlushBackups, GetBackupStatus, StartTrialRestore};
use rung_api::{BackupChange, BackupProgress, BackupStatus, Change, ChangeAnswer};
use rung_proto::{Code, Failure};
use tokio::time::{Instant, sleep};

use crate::args::BackupCommand;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::{clean, counted};
use crate::render::{backups, time};
use crate::submit::submit;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A flush is repeated for nodes that took an upload over, or whose clocks are behind.
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);
const REMOVAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn run(
    screen: &Screen,
    client: &Client,
    command: BackupCommand,
) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        BackupCommand::Setup(args) => return setup::run(screen, client, args).await,
        BackupCommand::Restore(args) => return super::restore::run(screen, client, args).await,
        BackupCommand::Status(filter) => {
            let mut status = client.fetch(GetBackupStatus).await?;
            status.apps.retain(|app| filter.includes(&app.name));
            return Ok(show(screen, &status));
        }
        BackupCommand::Now { timeout } => {
            let status = flush(screen, client, None, Instant::now() + timeout).await?;
            note_problems(screen, &status);
            return Ok(show(screen, &status));
        }
        BackupCommand::Verify { timeout } => {
            return verify(screen, client, Instant::now() + timeout).await;
        }
        BackupCommand::Resume { app, options } => (BackupChange::Resume { app }, options),
        BackupCommand::Keep { period, mut accept_data_loss, options } => {
            let keep_ms = millis(period);
            if !accept_data_loss && !options.dry_run && screen.can_prompt() {
                accept_data_loss = confirm_shortening(screen, client, keep_ms).await?;
            }
            let change =
                Change::Backup { change: BackupChange::Retain { keep_ms, accept_data_loss } };
            return mutation::run_single_write(screen, client, change, &options, Vec::new()).await;
        }
        BackupCommand::Stop { options } => (BackupChange::Stop, options),
    };
    mutation::run(screen, client, Change::Backup { change }, &options).await
}

/// Returns whether the period is shorter. Fails if it is, and the user declines.
async fn confirm_shortening(
    screen: &Screen,
    client: &Client,
    keep_ms: u64,
) -> Result<bool, Failure> {
    if client.fetch(GetBackupStatus).await?.keep_ms <= keep_ms {
        return Ok(false);
    }
    let change = BackupChange::Retain { keep_ms, accept_data_loss: true };
    let mut request = mutation::request(Change::Backup { change });
    request.dry_run = true;
    let ChangeAnswer::Plan { summary, .. } = submit(screen, client, &request).await? else {
        return Ok(false);
    };
    if screen.confirm(&format!("This will {}. Continue?", clean(&summary))) {
        return Ok(true);
    }
    Err(Failure::new(Code::Precondition, "the change was canceled").next("nothing was changed"))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn show(screen: &Screen, status: &BackupStatus) -> Exit {
    screen.show(
        status,
        |status| status.apps.iter().map(|app| app.name.clone()).collect(),
        |status| backups::status(screen, status),
    );
    Exit::Done
}

/// Uploads the last changes of an app or a database, if backups are set up.
pub async fn flush_before_removal(
    screen: &Screen,
    client: &Client,
    name: &str,
) -> Result<(), Failure> {
    if !client.fetch(GetBackupStatus).await?.apps.iter().any(|app| app.name == name) {
        return Ok(());
    }
    let flushed = flush(screen, client, Some(name), Instant::now() + REMOVAL_FLUSH_TIMEOUT).await;
    flushed.map(drop).map_err(|failure| {
        Failure::new(Code::DataLoss, format!("the data of {name} was not deleted"))
            .because(format!("{}: {}", failure.what, failure.why))
            .next("try again when `ctl backup now` succeeds, or add --without-backup")
    })
}

/// Waits until the target has everything that was acknowledged before the call, for one
/// app or for all.
async fn flush(
    screen: &Screen,
    client: &Client,
    app: Option<&str>,
    deadline: Instant,
) -> Result<BackupStatus, Failure> {
    let mut status = client.call(FlushBackups, &()).await?;
    let (wanted_ms, mut flushed, mut reported) = (status.now_ms, Instant::now(), None);
    loop {
        status.apps.retain(|it| app.is_none_or(|app| it.name == app));
        let stores = status.apps.iter().flat_map(|app| &app.stores);
        let is_late = |it: &&BackupProgress| it.complete_ms.is_none_or(|ms| ms < wanted_ms);
        let late: Vec<_> = status.configuration.iter().chain(stores).filter(is_late).collect();
        if late.is_empty() && status.target.is_some() {
            return Ok(status);
        }
        let problem = late.iter().find_map(|it| it.problem.as_deref()).map(clean);
        if Instant::now() >= deadline {
            let names: Vec<String> = late.iter().map(|it| backups::name(it)).collect();
            let what = format!("the backup of {} is not complete yet", names.join(", "));
            return Err(Failure::new(Code::Unreachable, what)
                .because(problem.unwrap_or_else(|| "the upload is still running".to_owned()))
                .next("the uploads continue; see `ctl backup status`"));
        }
        if let Some(problem) = problem.filter(|problem| reported.as_ref() != Some(problem)) {
            screen.note(&format!("still waiting: {problem}"));
            reported = Some(problem);
        }
        sleep(POLL_INTERVAL).await;
        status = match flushed.elapsed() >= FLUSH_INTERVAL {
            true => {
                flushed = Instant::now();
                client.call(FlushBackups, &()).await?
            }
            false => client.fetch(GetBackupStatus).await?,
        };
    }
}

/// A backup can be complete and still have a problem, such as a lost blob.
fn note_problems(screen: &Screen, status: &BackupStatus) {
    for progress in status.apps.iter().flat_map(|app| &app.stores) {
        if let Some(problem) = &progress.problem {
            screen.note(&format!("{}: {}", backups::name(progress), clean(problem)));
        }
    }
}

async fn verify(screen: &Screen, client: &Client, deadline: Instant) -> Result<Exit, Trouble> {
    flush(screen, client, None, deadline).await?;
    // If that waited for a new base backup, the other stores must catch up with it. Otherwise
    // their common point would depend on the previous base, which the trial does not read.
    note_problems(screen, &flush(screen, client, None, deadline).await?);
    let started = client.call(StartTrialRestore, &()).await?;
    screen.note("restoring every store into a scratch directory");
    let trial = loop {
        let status = client.fetch(GetBackupStatus).await?;
        if let Some(trial) = status.trial.filter(|it| it.at_ms >= started.now_ms && !it.sampled) {
            break trial;
        }
        if Instant::now() >= deadline {
            let failure = Failure::new(Code::OutcomeUnknown, "the trial restore has not finished");
            return Err(failure.next("`ctl backup status` will show its result").into());
        }
        sleep(POLL_INTERVAL).await;
    };
    screen.show(
        &trial,
        |trial| trial.problems.clone(),
        |trial| match &trial.problems[..] {
            [] => format!(
                "restored {} in {}\n",
                counted(trial.stores, "store"),
                time::took(trial.took_ms)
            ),
            problems => problems.iter().map(|it| format!("failed: {}\n", clean(it))).collect(),
        },
    );
    Ok(Exit::failed_if(!trial.problems.is_empty()))
}
