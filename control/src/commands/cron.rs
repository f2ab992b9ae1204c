//! `ctl cron`.

use rung_api::endpoints::ListCronJobs;
use rung_api::{Change, CronJob};

use super::apps;
use crate::args::CronCommand;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::table::{Cell, Table, Tone};
use crate::render::time;

pub async fn run(screen: &Screen, client: &Client, command: CronCommand) -> Result<Exit, Trouble> {
    match command {
        CronCommand::Ls { app } => list(screen, client, app).await,
        CronCommand::Run { app, name, options } => {
            mutation::run(screen, client, Change::RunCron { app, name }, &options).await
        }
    }
}

async fn list(screen: &Screen, client: &Client, app: Option<String>) -> Result<Exit, Trouble> {
    let mut jobs = client.fetch(ListCronJobs).await?;
    if let Some(app) = app {
        jobs.retain(|job| job.app == app);
        if jobs.is_empty() {
            apps::find(client.status().await?.apps, &app)?;
        }
    }
    screen.show(
        &jobs,
        |jobs| jobs.iter().map(full_name).collect(),
        |jobs| screen.table(&table(jobs, screen.is_wide(), now_ms())),
    );
    Ok(Exit::Done)
}

fn full_name(job: &CronJob) -> String {
    format!("{}/{}", job.app, job.name)
}

fn table(jobs: &[CronJob], wide: bool, now_ms: u64) -> Table {
    const HEADINGS: [&str; 9] =
        ["JOB", "SCHEDULE", "ZONE", "LAST RUN", "NEXT (UTC)", "NODE", "TOOK", "SKIPPED", "COMMAND"];
    let mut table = Table::new(if wide { &HEADINGS } else { &HEADINGS[..5] });
    let or_dash = |text: Option<String>| Cell::from(text.unwrap_or_else(|| "-".to_owned()));
    for job in jobs {
        let last = job.last.as_ref();
        table.row(vec![
            full_name(job).into(),
            job.schedule.as_str().into(),
            job.timezone.as_str().into(),
            last_run(job, now_ms),
            or_dash(job.next_ms.map(time::short)),
            or_dash(last.map(|run| run.node.clone()).filter(|node| !node.is_empty())),
            or_dash(last.map(|run| time::took(run.ended_ms.saturating_sub(run.started_ms)))),
            job.skipped.to_string().into(),
            job.command.as_str().into(),
        ]);
    }
    table
}

fn last_run(job: &CronJob, now_ms: u64) -> Cell {
    use rung_proto::run::RunOutcome::*;
    match (job.running, job.skipped) {
        (Some(_), 0) => return "running".into(),
        (Some(_), count) => return Cell::toned(format!("running, {count} skipped"), Tone::Warning),
        (None, _) => {}
    }
    let Some(last) = &job.last else { return Cell::toned("never", Tone::Soft) };
    let outcome = &last.result.outcome;
    let word = match outcome {
        Exited { code: 0 } => "ok".to_owned(),
        Exited { code } => format!("exit {code}"),
        Signaled { signal } => format!("signal {signal}"),
        OutOfMemory => "out of memory".to_owned(),
        TimedOut => "timed out".to_owned(),
        Canceled => "canceled".to_owned(),
        Failed => "not started".to_owned(),
        Lost => "lost".to_owned(),
    };
    let tone = if outcome.is_success() { Tone::Good } else { Tone::Bad };
    Cell::toned(format!("{word}, {} ago", time::ago(last.ended_ms, now_ms)), tone)
}
