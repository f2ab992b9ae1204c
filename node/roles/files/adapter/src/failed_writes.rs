//! Reports failed writes in shared directories to `ctl doctor`, because many apps ignore them.

use std::collections::BTreeMap;

use rung_api::soft::FailedWrite;
use rung_api::{Finding, Severity};
use rung_control_plane::{State, View};
use rung_host::machine::clock::now_ms;
use rung_host::{Host, finding};

use crate::findings::CHECK;

const RETENTION_MS: u64 = 3_600_000;
/// Limits the size of the soft state.
const MAX_APPS: usize = 16;

fn is_recent(failure: &FailedWrite) -> bool {
    now_ms().saturating_sub(failure.at_ms) < RETENTION_MS
}

/// Publishes an app's latest failure on this node.
pub fn record(host: &Host, app: &str, message: &str) {
    let failure = FailedWrite { app: app.to_owned(), at_ms: now_ms(), message: message.to_owned() };
    host.soft.update(|mine| {
        mine.failed_writes.retain(|it| it.app != app && is_recent(it));
        mine.failed_writes.insert(0, failure);
        mine.failed_writes.truncate(MAX_APPS);
    });
}

/// One finding for each app, with its latest failure.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut failures: Vec<_> = view.soft.values().flat_map(|soft| &soft.failed_writes).collect();
    failures.retain(|it| is_recent(it) && state.apps.contains_key(&it.app));
    failures.sort_by_key(|it| it.at_ms);
    let latest: BTreeMap<_, _> = failures.into_iter().map(|it| (&it.app, &it.message)).collect();
    let describe = |(app, message): (&String, _)| {
        let message = format!("a shared directory of {app} had errors in the last hour: {message}");
        finding(Severity::Warning, CHECK, message, &format!("`ctl logs {app}` lists the files"))
            .of_app(app)
    };
    latest.into_iter().map(describe).collect()
}
