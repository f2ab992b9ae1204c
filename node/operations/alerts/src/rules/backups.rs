//! The rule `backup-behind`. It has one subject, since a failing target delays all stores.

use rung_api::BackupProgress;
use rung_control_plane::{State, View};

use super::{Breach, Verdict, Verdicts};
use crate::text::span;

const SUBJECT: &str = "cluster";

pub(super) fn evaluate(state: &State, view: &View, threshold_ms: u64) -> Verdicts {
    let Some(setup) = &state.backup else { return Verdicts::new() };
    let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    let reports = up.flat_map(|(_, soft)| &soft.backups);
    let reports: Vec<_> = reports.filter(|report| report.revision == setup.revision).collect();
    let stores = state.databases.values().filter(|store| !store.is_inactive());
    let shards = stores.flat_map(|it| it.shards.keys().map(|shard| (it.name.as_str(), *shard)));
    let volumes: Vec<_> = state.created_volumes().map(|it| it.store_name()).collect();
    let shards = shards.chain(volumes.iter().map(|name| (name.as_str(), 0)));
    // The configuration is reported as a store without a name.
    let progress = shards.chain([("", 0)]).map(|(store, shard)| {
        let own = reports.iter().filter(|report| report.store == store && report.shard == shard);
        let name = if store.is_empty() { "the configuration" } else { store };
        (name, own.max_by_key(|report| report.complete_ms).copied())
    });
    let verdict = judge(state, &progress.collect::<Vec<_>>(), view.now_ms, threshold_ms);
    verdict.map(|verdict| (SUBJECT.to_owned(), verdict)).into_iter().collect()
}

fn judge(
    state: &State,
    stores: &[(&str, Option<&BackupProgress>)],
    now_ms: u64,
    threshold_ms: u64,
) -> Option<Verdict> {
    let cause = |report: Option<&BackupProgress>| {
        let problem = report.and_then(|report| report.problem.as_ref());
        problem.map(|problem| format!(": {problem}")).unwrap_or_default()
    };
    let complete_ms = |report: Option<&BackupProgress>| report.and_then(|it| it.complete_ms);
    let confirmed = stores.iter().filter_map(|&(name, it)| {
        Some((complete_ms(it)?.saturating_add(state.backup_interval_ms(name)), name, it))
    });
    if let Some((oldest_ms, name, report)) = confirmed.min_by_key(|(at_ms, ..)| *at_ms) {
        let behind_ms = now_ms.saturating_sub(oldest_ms);
        if behind_ms >= threshold_ms {
            let behind = span(behind_ms);
            let summary = format!("the backup of {name} is {behind} behind{}", cause(report));
            return Some(Verdict::Breached(Breach { summary, ..Breach::default() }));
        }
    }
    if stores.iter().all(|(_, report)| complete_ms(*report).is_some()) {
        return Some(Verdict::Clear("backups are up to date".to_owned()));
    }
    // The age of such a backup is unknown, so it counts from now. A first upload may take long.
    let &(name, report) = stores.iter().find(|(_, report)| {
        report.is_none_or(|report| report.complete_ms.is_none() && report.problem.is_some())
    })?;
    let summary = format!("no backup of {name} has been confirmed{}", cause(report));
    Some(Verdict::Breached(Breach { summary, extra_delay_ms: threshold_ms, ..Breach::default() }))
}
