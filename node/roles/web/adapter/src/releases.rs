//! The releases and runs of an app, for the dashboard and `ctl releases`.

use rung_api::{AppRelease, AppRun, ReleaseSummary};
use rung_control_plane::State;
use rung_proto::{Code, Failure};

/// The retained releases, newest first.
pub fn releases(state: &State, app: &str) -> Result<Vec<AppRelease>, Failure> {
    let record = state.apps.get(app).ok_or_else(|| unknown_app(app))?;
    let releases = record.releases.iter().rev().map(|(&number, release)| AppRelease {
        number,
        created_ms: release.created_ms,
        digest: release.digest,
        bytes: release.size,
        is_current: record.current == Some(number),
    });
    Ok(releases.collect())
}

/// The recent releases, including failed ones, newest first.
pub fn history(state: &State, app: &str) -> Result<Vec<ReleaseSummary>, Failure> {
    Ok(state.apps.get(app).ok_or_else(|| unknown_app(app))?.release_summaries())
}

/// The active and retained runs, newest first.
pub fn runs(state: &State, app: &str) -> Result<Vec<AppRun>, Failure> {
    if !state.apps.contains_key(app) {
        return Err(unknown_app(app));
    }
    let runs = state.runs.values().rev().filter(|run| run.app == app).map(|run| AppRun {
        id: run.id,
        release: run.release,
        kind: run.kind.clone(),
        created_ms: run.created_ms,
        node: run.node.map(|node| state.node_name(node)),
        started_ms: run.start.map(|start| start.at_ms),
        result: run.result.clone(),
    });
    Ok(runs.collect())
}

fn unknown_app(app: &str) -> Failure {
    Failure::new(Code::NotFound, format!("there is no app {app:?}")).next("see `ctl app ls`")
}
