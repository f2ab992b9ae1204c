//! The output of `ctl backup status`.

use std::time::Duration;

use rung_api::{BackupProgress, BackupStatus};

use super::table::{Cell, Table, Tone};
use super::text::clean;
use super::time;
use crate::output::Screen;

/// The store and shard that a report is about.
pub fn name(progress: &BackupProgress) -> String {
    match (progress.store.as_str(), progress.shard) {
        ("", _) => "the configuration".to_owned(),
        (store, 0) => store.to_owned(),
        (store, shard) => format!("{store}/{shard}"),
    }
}

pub fn status(screen: &Screen, status: &BackupStatus) -> String {
    let mut text = match &status.target {
        None => "off-site backups are not set up; see `ctl backup setup --help`\n".to_owned(),
        Some(target) => {
            let period = |ms| rung_duration::format(Duration::from_millis(ms));
            let mut keep = period(status.keep_ms);
            keep.extend(status.pending_keep.map(|it| {
                format!(" ({} from {})", period(it.keep_ms), time::long(it.effective_ms))
            }));
            let table = screen.table(&table(status, screen.is_wide()));
            format!(
                "target  {}\nkeep    {keep}\ntrial   {}\n\n{table}",
                clean(&target.url),
                trial(status)
            )
        }
    };
    if !status.paused.is_empty() {
        text += &format!("\npaused until `ctl backup resume`: {}\n", status.paused.join(", "));
    }
    text
}

fn trial(status: &BackupStatus) -> String {
    let Some(trial) = &status.trial else { return "none yet".to_owned() };
    let age = time::ago(trial.at_ms, status.now_ms);
    match trial.problems.first() {
        None if trial.sampled => format!("succeeded {age} ago, on a sample of the files"),
        None => format!("succeeded {age} ago"),
        Some(problem) => format!("failed {age} ago: {}", clean(problem)),
    }
}

/// One row per app, or per store if it is wide.
fn table(status: &BackupStatus, wide: bool) -> Table {
    let first = if wide { "STORE" } else { "APP" };
    let mut table = Table::new(&[first, "AGE", "NEWEST POINT (UTC)", "PROBLEM"]);
    let mut row = |name: String, newest_ms: Option<u64>, problem: Option<&String>| {
        let age = newest_ms.map(|ms| Cell::from(time::ago(ms, status.now_ms)));
        table.row(vec![
            name.into(),
            age.unwrap_or_else(|| Cell::toned("not confirmed", Tone::Warning)),
            newest_ms.map_or_else(|| "-".to_owned(), time::long).into(),
            problem.map_or_else(|| "-".into(), |problem| Cell::toned(clean(problem), Tone::Bad)),
        ]);
    };
    if wide || status.apps.is_empty() {
        for it in status.configuration.iter().chain(status.apps.iter().flat_map(|app| &app.stores))
        {
            row(name(it), it.complete_ms, it.problem.as_ref());
        }
    } else {
        for app in &status.apps {
            let mut parts = app.stores.iter().chain(&status.configuration);
            row(app.name.clone(), app.newest_ms, parts.find_map(|it| it.problem.as_ref()));
        }
    }
    table
}
