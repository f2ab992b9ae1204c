//! Counts the results of requests in the trials of a watched rollout.

use std::time::Instant;

use rung_proto::trials::Arm;

use crate::request::Record;
use crate::state::snapshot::App;

/// Counts the result of a request that reached an instance, unless its hang was counted.
pub(crate) fn count(app: &App, record: &Record, has_failed: bool, now_ms: impl Fn() -> u64) {
    let Some(instance) = record.instance.as_ref().filter(|_| !record.has_hung) else { return };
    let is_new = !app.standby.is_empty() && app.releases.is_incoming(instance.id);
    let arm = match (is_new, record.compared) {
        (true, false) => Arm::New,
        (true, true) => Arm::ComparedNew,
        (false, true) => Arm::ComparedOld,
        (false, false) if has_failed => {
            return app.lasting.trials.lock().record_failure(record.route, now_ms());
        }
        (false, false) => return,
    };
    app.lasting.trials.lock().record(record.route, arm, has_failed, now_ms());
}

/// Counts a request that hangs as a failure. Returns whether the access log should show it now,
/// because a rollout is waiting for it.
pub(crate) fn count_hang(app: &App, record: &mut Record, now_ms: impl Fn(Instant) -> u64) -> bool {
    count(app, record, true, || now_ms(Instant::now()));
    if !app.standby.is_empty() {
        app.lasting.trials.lock().prolong(record.route);
    }
    !std::mem::replace(&mut record.has_hung, true) && !app.standby.is_empty()
}
