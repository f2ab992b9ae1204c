//! Repairs the times in the control state after a clock that was ahead has been corrected.
//!
//! Such times would stall cron jobs and timeouts, and extend the life of tokens. Times that only
//! describe the past, such as those of events and releases, stay as they were recorded.

use crate::state::State;
use crate::state::clock::{EVENT, TOLERANCE_MS};
use crate::state::command::Command;
/// The start of 2025. An earlier clock is itself wrong, as after a boot without a battery.
const MIN_PLAUSIBLE_MS: u64 = 1_735_689_600_000;

/// The command that corrects the state, if it was changed at a time that is still to come.
pub(crate) fn correction(state: &State, now_ms: u64) -> Option<Command> {
    let is_possible = now_ms >= MIN_PLAUSIBLE_MS;
    let ahead_ms = if is_possible { latest_ms(state).saturating_sub(now_ms) } else { 0 };
    (ahead_ms > TOLERANCE_MS).then_some(Command::CorrectClock { ahead_ms })
}

/// The latest time that was recorded since the last correction.
fn latest_ms(state: &State) -> u64 {
    let corrected = state.events.iter().rfind(|event| event.kind == EVENT);
    let corrected = corrected.map_or(0, |event| event.index);
    let events = state.events.iter().map(|event| (event.index, event.at_ms));
    let audit = state.audit.iter().map(|entry| (entry.index, entry.at_ms));
    let history = events.chain(audit).filter(|(index, _)| *index > corrected);
    // These outlast the history, in a cluster that an earlier release left uncorrected.
    let cron = state.apps.values().flat_map(|app| app.cron.values()).map(|job| job.handled_ms);
    let operators = state.operators.values().map(|operator| operator.created_ms);
    let times = history.map(|(_, at_ms)| at_ms).chain(cron).chain(operators);
    times.fold(state.cluster.created_ms, u64::max)
}
