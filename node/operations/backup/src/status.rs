//! How far behind the target is, from the control state and the nodes' reports.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_admin::prometheus::gauge;
use rung_api::{AppBackup, BackupProgress, BackupStatus, Finding, Severity, TrialRestore};
use rung_control_plane::{State, View};
use rung_host::finding;

use crate::trial::WEEK_MS;

const CHECK: &str = "backups";
const WARN_BEHIND_MS: u64 = 120_000;
const FAIL_BEHIND_MS: u64 = 900_000;
const MAX_NAMES: usize = 8;

pub(crate) fn status(state: &State, view: &View, now_ms: u64) -> BackupStatus {
    let paused = state.apps.values().filter(|app| app.paused).map(|app| app.name.clone()).collect();
    let Some(record) = &state.backup else {
        return BackupStatus { now_ms, paused, ..BackupStatus::default() };
    };
    let progress = |store: &str, shard: u32| {
        let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
        let reports = up.flat_map(|(_, soft)| &soft.backups).filter(|report| {
            (&*report.store, report.shard, report.revision) == (store, shard, record.revision)
        });
        let furthest = reports.max_by_key(|report| report.complete_ms).cloned();
        let (store, revision) = (store.to_owned(), record.revision);
        furthest.unwrap_or(BackupProgress { store, shard, revision, ..BackupProgress::default() })
    };
    let configuration = progress("", 0);
    let mut apps: BTreeMap<&str, Vec<BackupProgress>> =
        state.apps.keys().map(|app| (app.as_str(), Vec::new())).collect();
    for store in state.databases.values().filter(|store| !store.is_inactive()) {
        let shards = store.shards.keys().map(|shard| progress(&store.name, *shard));
        apps.entry(store.owner()).or_default().extend(shards);
    }
    for volume in state.created_volumes() {
        apps.entry(&volume.app).or_default().push(progress(&volume.store_name(), 0));
    }
    let app = |(name, stores): (&str, Vec<BackupProgress>)| {
        // `None` is the smallest value.
        let newest_ms =
            stores.iter().map(|it| it.complete_ms).fold(configuration.complete_ms, Ord::min);
        AppBackup { name: name.to_owned(), newest_ms, stores }
    };
    BackupStatus {
        target: Some(record.target.clone()),
        keep_ms: record.keep_ms,
        pending_keep: record.pending_keep,
        now_ms,
        apps: apps.into_iter().map(app).collect(),
        configuration: Some(configuration),
        trial: record.trial.clone(),
        paused,
    }
}

pub(crate) fn findings(state: &State, view: &View, now_ms: u64) -> Vec<Finding> {
    let Some(record) = &state.backup else { return unprotected(state).into_iter().collect() };
    let status = status(state, view, now_ms);
    let stores = status.apps.iter().flat_map(|app| &app.stores);
    // Without a confirmed upload, the target may lack everything since the store or setup began.
    let behind = |progress: &BackupProgress| {
        let created_ms = state.databases.get(&progress.store).map_or(0, |store| store.created_ms);
        let created_ms =
            state.volume_of_store(&progress.store).map_or(created_ms, |it| it.created_ms);
        let due_ms = progress.complete_ms.map(|ms| ms + state.backup_interval_ms(&progress.store));
        now_ms.saturating_sub(due_ms.unwrap_or(record.since_ms.max(created_ms)))
    };
    let all: Vec<_> =
        status.configuration.iter().chain(stores).map(|it| (it, behind(it))).collect();
    let mut findings = Vec::from_iter(delay(&record.target.url, &all));
    findings.extend(record.trial.as_ref().map(|trial| trial_finding(trial, now_ms)));
    findings.extend(record.pending_keep.map(|pending| {
        let (keep, delay) =
            (span(pending.keep_ms), span(pending.effective_ms.saturating_sub(now_ms)));
        let message = format!("backups older than {keep} will be deleted in {delay}");
        finding(
            Severity::Warning,
            CHECK,
            message,
            "`ctl backup keep` with the current period cancels it",
        )
    }));
    findings
}

fn unprotected(state: &State) -> Option<Finding> {
    let stores = state.databases.values().filter(|it| it.archive.is_none() && !it.is_inactive());
    let names: Vec<&str> = stores.map(|store| store.name.as_str()).collect();
    let message = format!("there is no off-site backup of {}", list(&names));
    let next = "`ctl backup setup TARGET --key-out FILE`; replicas do not survive a deletion";
    (!names.is_empty()).then(|| finding(Severity::Warning, CHECK, message, next))
}

/// One finding for all stores, since a failing target delays all of them.
fn delay(url: &str, all: &[(&BackupProgress, u64)]) -> Option<Finding> {
    let is_late = |(progress, behind_ms): &&(&BackupProgress, u64)| {
        progress.problem.is_some() || *behind_ms >= WARN_BEHIND_MS
    };
    let late: Vec<_> = all.iter().filter(is_late).collect();
    let Some((worst, behind_ms)) = late.iter().max_by_key(|(_, behind_ms)| *behind_ms) else {
        let behind_ms = all.iter().map(|(_, behind_ms)| *behind_ms).max()?;
        let message = match all.iter().all(|(progress, _)| progress.complete_ms.is_some()) {
            true => format!("{url} is {} behind", span(behind_ms)),
            false => format!("the first upload to {url} is running"),
        };
        return Some(finding(Severity::Ok, CHECK, message, ""));
    };
    let name = |progress: &BackupProgress| match progress.store.as_str() {
        "" => "the configuration".to_owned(),
        store => store.to_owned(),
    };
    let mut names: Vec<String> = late.iter().map(|(progress, _)| name(progress)).collect();
    names.dedup();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let bound = if worst.complete_ms.is_some() { "" } else { "up to " };
    let mut message = format!("{url} is {bound}{} behind for {}", span(*behind_ms), list(&names));
    let problem = late.iter().find_map(|(progress, _)| progress.problem.as_ref());
    message.extend(problem.map(|problem| format!(": {problem}")));
    // A large first upload, or a node that has only just taken over, has not failed.
    let has_failed = worst.complete_ms.is_some() || problem.is_some();
    let is_severe = has_failed && *behind_ms >= FAIL_BEHIND_MS;
    let severity = if is_severe { Severity::Problem } else { Severity::Warning };
    Some(finding(severity, CHECK, message, "check the target, then `ctl backup now`"))
}

fn trial_finding(trial: &TrialRestore, now_ms: u64) -> Finding {
    let age_ms = now_ms.saturating_sub(trial.at_ms);
    let (severity, outcome) = match trial.problems.is_empty() {
        false => (Severity::Problem, format!("failed: {}", trial.problems.join("; "))),
        true if age_ms > 2 * WEEK_MS => (Severity::Warning, "is overdue".to_owned()),
        true if trial.sampled => (Severity::Ok, "succeeded on a sample of the files".to_owned()),
        true => (Severity::Ok, format!("succeeded in {}", span(trial.took_ms))),
    };
    let next = if severity == Severity::Ok { "" } else { "`ctl backup verify` repeats it" };
    finding(severity, CHECK, format!("the trial restore of {} ago {outcome}", span(age_ms)), next)
}

fn list(names: &[&str]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// A duration in its largest unit that has at least two whole ones.
fn span(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// The uploads of this node.
pub(crate) fn metrics(mine: &[BackupProgress], now_ms: u64, out: &mut String) {
    type Value<'a> = &'a dyn Fn(&BackupProgress) -> Option<f64>;
    let age = |ms: u64| Duration::from_millis(now_ms.saturating_sub(ms)).as_secs_f64();
    let gauges: [(&str, &str, Value<'_>); 3] = [
        ("rung_backup_age_seconds", "Age of the newest restorable point.", &|it| {
            it.complete_ms.map(age)
        }),
        ("rung_backup_pending_bytes", "Bytes waiting to be uploaded.", &|it| {
            Some(it.pending_bytes as f64)
        }),
        ("rung_backup_failing", "1 if the last upload failed.", &|it| {
            Some(f64::from(u8::from(it.problem.is_some())))
        }),
    ];
    for (name, help, value) in gauges.into_iter().filter(|_| !mine.is_empty()) {
        let samples = mine.iter().filter_map(|it| Some((it, value(it)?)));
        samples.fold(gauge(out, name, help), |family, (it, value)| {
            family.value(&[("store", &it.store), ("shard", &it.shard.to_string())], value)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(store: &str, complete: bool, problem: Option<&str>) -> BackupProgress {
        let (complete_ms, problem) = (complete.then_some(1), problem.map(str::to_owned));
        BackupProgress { store: store.into(), complete_ms, problem, ..BackupProgress::default() }
    }

    #[test]
    fn the_finding_names_the_delay_the_stores_and_the_cause() {
        let (good, new) = (report("", true, None), report("b", false, None));
        let failing = report("a", true, Some("it is full"));
        for (all, severity, message) in [
            (vec![(&good, 20_000)], Severity::Ok, "t is 20 s behind"),
            (vec![(&good, 1), (&new, 1)], Severity::Ok, "the first upload to t is running"),
            (vec![(&failing, 5000)], Severity::Warning, "t is 5 s behind for a: it is full"),
            (vec![(&new, 3_600_000)], Severity::Warning, "t is up to 60 min behind for b"),
            (
                vec![(&good, 300_000), (&failing, 9_000_000)],
                Severity::Problem,
                "t is 2 h behind for the configuration, a: it is full",
            ),
        ] {
            let found = delay("t", &all).unwrap();
            assert_eq!((found.severity, found.message.as_str()), (severity, message));
        }
    }
}
