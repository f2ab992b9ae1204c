//! Moves times that lie in the future back to the present; see [`crate::decisions::clock`].

use std::collections::BTreeMap;

use super::Attempt;
use crate::state::clock::{EVENT, TOLERANCE_MS};
use crate::state::{State, Update};

const DAY_MS: u64 = 86_400_000;
/// The longest life that a join token can be created with.
const MAX_TOKEN_TTL_MS: u64 = 30 * DAY_MS;

impl Attempt<'_> {
    pub(super) fn correct_clock(&mut self, ahead_ms: u64) {
        let now = self.proposal.at_ms;
        let state = &self.machine.state;
        let mut updates = schedules(state, now);
        updates.extend(timeouts(state, now));
        for update in updates {
            self.put(update);
        }
        for token in self.machine.secrets.tokens.values_mut() {
            if token.expires_ms > now.saturating_add(MAX_TOKEN_TTL_MS) {
                token.expires_ms = now.saturating_add(TOLERANCE_MS);
            }
        }
        let hours = ahead_ms / 3_600_000;
        let amount = match hours {
            0..48 => format!("{hours} h"),
            _ => format!("{} days", hours / 24),
        };
        let message = format!("a clock was {amount} ahead; schedules and expiry times restart now");
        self.event(EVENT, message, None, None);
    }
}

fn is_ahead(ms: u64, now: u64) -> bool {
    ms > now.saturating_add(TOLERANCE_MS)
}

fn rewind(ms: &mut u64, now: u64) {
    if is_ahead(*ms, now) {
        *ms = now;
    }
}

/// The updates for the records of a table that `edit` changes.
fn edited<K: Clone, V: Clone + PartialEq>(
    table: &BTreeMap<K, V>,
    update: fn(K, Option<Box<V>>) -> Update,
    edit: impl Fn(&mut V),
) -> Vec<Update> {
    let changed = table.iter().filter_map(|(key, record)| {
        let mut new = record.clone();
        edit(&mut new);
        (new != *record).then(|| update(key.clone(), Some(Box::new(new))))
    });
    changed.collect()
}

fn schedules(state: &State, now: u64) -> Vec<Update> {
    let mut updates = edited(&state.apps, Update::App, |app| {
        for job in app.cron.values_mut().filter(|job| is_ahead(job.handled_ms, now)) {
            job.rewound_from_ms = Some(std::mem::replace(&mut job.handled_ms, now));
        }
    });
    updates.extend(edited(&state.operators, Update::Operator, |operator| {
        if is_ahead(operator.created_ms, now) {
            let error_ms = std::mem::replace(&mut operator.created_ms, now) - now;
            operator.expires_ms = operator.expires_ms.map(|ms| ms.saturating_sub(error_ms));
        }
    }));
    updates.extend(edited(&state.certificates, Update::Certificate, |record| {
        record.trouble.iter_mut().for_each(|trouble| rewind(&mut trouble.next_ms, now));
    }));
    if let Some(mut backup) = state.backup.clone() {
        rewind(&mut backup.since_ms, now);
        backup.trial = backup.trial.filter(|trial| !is_ahead(trial.at_ms, now));
        updates.push(Update::Backup(Some(Box::new(backup))));
    }
    let mut cluster = state.cluster.clone();
    rewind(&mut cluster.created_ms, now);
    updates.push(Update::Cluster(cluster));
    updates
}

fn timeouts(state: &State, now: u64) -> Vec<Update> {
    let mut updates = edited(&state.instances, Update::Instance, |instance| {
        rewind(&mut instance.placed_ms, now);
    });
    updates.extend(edited(&state.runs, Update::Run, |run| {
        if run.result.is_none() {
            rewind(&mut run.created_ms, now);
            run.start.iter_mut().for_each(|start| rewind(&mut start.at_ms, now));
        }
    }));
    updates.extend(edited(&state.operations, Update::Operation, |operation| {
        if !operation.state.is_finished() {
            for step in operation.steps.iter_mut().chain(operation.compensation.iter_mut()) {
                rewind(&mut step.started_ms, now);
                rewind(&mut step.reached_ms, now);
            }
        }
    }));
    updates
}
