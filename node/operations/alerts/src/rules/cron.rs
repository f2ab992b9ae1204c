//! The rule `cron-failed`.

use rung_control_plane::State;
use rung_proto::run::RunOutcome;

use super::{Breach, Verdict, Verdicts};

pub(super) fn evaluate(state: &State) -> Verdicts {
    let mut verdicts = Verdicts::new();
    for app in state.apps.values().filter(|app| !app.removing) {
        for (job, record) in &app.cron {
            let Some(last) = &record.last else { continue };
            // Without the job's output, which must not leave the cluster.
            let outcome = &last.result.outcome;
            let summary = format!("the cron job {job} of {} {outcome}", app.name);
            let verdict = match outcome {
                RunOutcome::Canceled => continue,
                _ if outcome.is_success() => Verdict::Clear(summary),
                _ => Verdict::Breached(Breach {
                    summary,
                    since_ms: Some(last.ended_ms),
                    app: Some(app.name.clone()),
                    ..Breach::default()
                }),
            };
            verdicts.insert(format!("{}/{job}", app.name), verdict);
        }
    }
    verdicts
}
