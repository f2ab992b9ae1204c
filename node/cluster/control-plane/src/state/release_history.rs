//! The origin and outcome of an app's releases, which also determine the target of a rollback.

use std::collections::BTreeMap;

use rung_api::{ReleaseOutcome, ReleaseSource, ReleaseSummary};
use serde::{Deserialize, Serialize};

use crate::state::AppRecord;

const MAX_ENTRIES: usize = 30;

/// By release number. An entry outlives the files of its release.
pub type ReleaseHistory = BTreeMap<u32, ReleaseEntry>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReleaseEntry {
    pub created_ms: u64,
    pub outcome: ReleaseOutcome,
    pub operator: Option<String>,
    pub source: ReleaseSource,
    /// The release that was current when this one was deployed.
    pub replaced: Option<u32>,
}

impl AppRecord {
    /// The history, with entries for the retained releases that have none yet.
    fn complete_history(&self) -> ReleaseHistory {
        let mut history = self.history.clone();
        for (&number, release) in &self.releases {
            history.entry(number).or_insert_with(|| ReleaseEntry {
                created_ms: release.created_ms,
                outcome: self.outcome_of_served(number),
                operator: None,
                source: ReleaseSource::default(),
                replaced: None,
            });
        }
        history
    }

    fn outcome_of_served(&self, number: u32) -> ReleaseOutcome {
        match Some(number).cmp(&self.current) {
            std::cmp::Ordering::Less => ReleaseOutcome::Superseded,
            std::cmp::Ordering::Equal => ReleaseOutcome::Current,
            std::cmp::Ordering::Greater => ReleaseOutcome::RolledBack,
        }
    }

    /// Records the start of the deploy of a release that has just been added.
    pub(crate) fn record_deploy(&mut self, number: u32, operator: &str) {
        self.history = self.complete_history();
        if let Some(entry) = self.history.get_mut(&number) {
            entry.outcome = ReleaseOutcome::Deploying;
            (entry.operator, entry.replaced) = (Some(operator.to_owned()), self.current);
        }
        while self.history.len() > MAX_ENTRIES {
            let oldest = self.history.keys().find(|it| !self.releases.contains_key(it));
            let Some(oldest) = oldest.copied() else { break };
            self.history.remove(&oldest);
        }
    }

    /// Updates the outcomes after `current` was set, which ends every deploy and rollback.
    pub(crate) fn record_outcomes(&mut self) {
        let mut history = std::mem::take(&mut self.history);
        for (&number, entry) in &mut history {
            if self.current == Some(number) || entry.outcome == ReleaseOutcome::Current {
                entry.outcome = self.outcome_of_served(number);
            } else if entry.outcome == ReleaseOutcome::Deploying {
                entry.outcome = ReleaseOutcome::Failed;
            }
        }
        self.history = history;
    }

    /// The release that the current one replaced. If that is unknown, the newest earlier release
    /// that has not failed or been rolled back.
    pub(crate) fn rollback_target(&self) -> Option<u32> {
        let (current, history) = (self.current?, self.complete_history());
        history.get(&current)?.replaced.or_else(|| {
            let mut earlier = history.range(..current);
            earlier.rfind(|(_, it)| it.outcome == ReleaseOutcome::Superseded).map(|(it, _)| *it)
        })
    }

    /// The releases, newest first.
    pub fn release_summaries(&self) -> Vec<ReleaseSummary> {
        let summary = |(number, entry)| {
            let ReleaseEntry { created_ms, outcome, operator, source, .. } = entry;
            let is_retained = self.releases.contains_key(&number);
            ReleaseSummary { number, created_ms, outcome, operator, source, is_retained }
        };
        self.complete_history().into_iter().rev().map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::Machine;
    use crate::samples::{Applies, cluster, put_release};
    use crate::state::command::Command;

    fn activate(machine: &mut Machine, release: u32) -> Option<u32> {
        machine.done(Command::SetCurrent { app: "shop".to_owned(), release });
        machine.state.apps["shop"].rollback_target()
    }

    fn deploy(machine: &mut Machine, release: u32) -> Option<u32> {
        machine.done(put_release("shop", release, 1));
        activate(machine, release)
    }

    #[test]
    fn any_number_of_bad_releases_roll_back_to_the_good_one() {
        let mut machine = cluster(&["east"]);
        assert_eq!(deploy(&mut machine, 1), None);
        for bad in 2..50 {
            assert_eq!(deploy(&mut machine, bad), Some(1));
            assert_eq!(activate(&mut machine, 1), None);
        }
        assert_eq!(machine.state.apps["shop"].history.len(), MAX_ENTRIES);
    }

    #[test]
    fn releases_of_an_older_format_join_the_history() {
        let mut machine = cluster(&["east"]);
        machine.state.format = 13;
        let targets = [1, 2, 3].map(|release| deploy(&mut machine, release));
        assert_eq!(targets, [None, Some(1), Some(2)]);
        activate(&mut machine, 2);
        assert!(machine.state.apps["shop"].history.is_empty());
        machine.state.format = 14;
        assert_eq!(deploy(&mut machine, 4), Some(2));
        assert_eq!(activate(&mut machine, 2), Some(1));
    }
}
