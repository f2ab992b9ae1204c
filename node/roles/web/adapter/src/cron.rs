//! Cron jobs in `ctl cron ls` and `ctl doctor`.

use rung_api::{CronJob, Finding, Severity};
use rung_control_plane::State;

pub fn jobs(state: &State) -> Vec<CronJob> {
    let mut jobs = Vec::new();
    for app in state.apps.values() {
        for (name, job) in app.current_manifest().into_iter().flat_map(|manifest| &manifest.cron) {
            let Some(record) = app.cron.get(name) else { continue };
            jobs.push(CronJob {
                app: app.name.clone(),
                name: name.clone(),
                schedule: job.schedule.clone(),
                timezone: job.timezone.clone(),
                command: job.task.command.clone(),
                next_ms: job.next_after(record.handled_ms),
                running: state.active_cron_run(&app.name, name).map(|run| run.id),
                last: record.last.clone(),
                skipped: record.skipped,
            });
        }
    }
    jobs
}

pub fn findings(state: &State) -> Vec<Finding> {
    jobs(state).iter().filter_map(finding).collect()
}

fn finding(job: &CronJob) -> Option<Finding> {
    let CronJob { app, name, skipped, .. } = job;
    let failed = job.last.as_ref().map(|last| &last.result).filter(|it| !it.outcome.is_success());
    let (severity, what, next) = match failed {
        Some(result) => {
            let what = format!("{} in its last run", result.outcome);
            (
                Severity::Problem,
                what,
                format!("see `ctl logs {app}`, then `ctl cron run {app} {name}`"),
            )
        }
        None if *skipped > 0 => {
            let what = format!("runs longer than its interval; due times skipped: {skipped}");
            (Severity::Warning, what, "schedule it less often, or lower its `timeout`".to_owned())
        }
        None => return None,
    };
    let message = format!("the cron job {name} of {app} {what}");
    let output = failed.map_or("", |result| &result.detail);
    Some(Finding::new(severity, "cron", message, &next).of_app(app).quoting(": ", output))
}
