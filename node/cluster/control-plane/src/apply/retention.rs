//! Chooses the finished runs and operations to delete.

use std::collections::BTreeMap;

use super::replay;
use crate::state::State;
use crate::state::operation::OperationRecord;

/// The records that are neither among the `latest` of the cluster nor within their app's share.
/// Records of the cluster itself and of removed apps have one share together.
pub(super) fn expired<'a, Id>(
    newest_first: impl Iterator<Item = (Id, Option<&'a str>)>,
    latest: usize,
    state: &State,
) -> Vec<Id> {
    // Shares shrink as apps are added, which bounds the size of the control state.
    let share = (10 * latest / state.apps.len().max(1)).clamp(2, 20);
    let share = if state.format >= replay::HISTORY_SHARES { share } else { 0 };
    let (mut counts, mut expired) = (BTreeMap::new(), Vec::new());
    for (position, (id, app)) in newest_first.enumerate() {
        let count = counts.entry(app.filter(|app| state.apps.contains_key(*app))).or_insert(0);
        *count += 1;
        if position >= latest && *count > share {
            expired.push(id);
        }
    }
    expired
}

/// The app whose share an operation counts against.
pub(super) fn app_of<'a>(operation: &'a OperationRecord, state: &'a State) -> Option<&'a str> {
    let mut subjects = operation.subjects.iter().filter_map(|subject| subject.split_once('/'));
    let named = subjects.find(|(kind, _)| ["app", "maintenance", "database"].contains(kind));
    state.app_of_operation(operation.id).or(named.map(|(_, name)| name))
}
