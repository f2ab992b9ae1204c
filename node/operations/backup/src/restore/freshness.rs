//! Brings the target up to date before a restore, and refuses a time that it has not reached.

use std::time::Duration;

use rung_api::BackupProgress;
use rung_api::app_of_database;
use rung_control_plane::queries::lifecycle::lost_nodes;
use rung_control_plane::state::words::utc;
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use tokio::time::{Instant, sleep};

use crate::{Backups, Catalog, requests};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// A flush is repeated for nodes that took an upload over, or whose clocks are behind.
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the target has the app up to a time, by default the present. A timeout is no
/// error, since a store that cannot upload may be the reason for the restore.
pub(super) async fn flush(backups: &Backups, app: &str, at_ms: Option<u64>) -> Result<(), Failure> {
    let has_reached = |wanted_ms| newest_ms(backups, app) >= Some(wanted_ms);
    if at_ms.is_some_and(has_reached) {
        return Ok(());
    }
    let wanted_ms = requests::flush(backups).await?.now_ms.min(at_ms.unwrap_or(u64::MAX));
    let (started, mut flushed) = (Instant::now(), Instant::now());
    while !has_reached(wanted_ms) && started.elapsed() < FLUSH_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        if flushed.elapsed() >= FLUSH_INTERVAL {
            requests::flush(backups).await?;
            flushed = Instant::now();
        }
    }
    Ok(())
}

/// Ignores a store that is lost, because it will not upload.
fn newest_ms(backups: &Backups, app: &str) -> Option<u64> {
    let (state, view) = (backups.host.control.state(), backups.host.view());
    let status = requests::current(backups);
    let stores = status
        .apps
        .iter()
        .filter(|it| it.name == app || app_of_database(&it.name) == app)
        .flat_map(|it| &it.stores);
    let stores = stores.filter(|it| lost_nodes(&it.store, &state, &view).is_none());
    stores.chain(&status.configuration).map(|it| it.complete_ms).min().flatten()
}

/// Refuses a time after the newest point of a store that still exists, since the store may have
/// changed in between.
pub(super) async fn check(
    backups: &Backups,
    repository: &Repository,
    catalog: &Catalog,
    (app, at_ms): (&str, Option<u64>),
) -> Result<(), Failure> {
    let Some(at_ms) = at_ms else { return Ok(()) };
    let (state, status) = (backups.host.control.state(), requests::current(backups));
    for (name, store) in
        super::selection::stores_of(catalog, app).map(|it| (it.kind.name_for(&it.owner), it))
    {
        if state.backup_folder(&name).is_none_or(|live| live != store.folder) {
            continue;
        }
        let reports = status.apps.iter().flat_map(|app| &app.stores);
        let reports: Vec<&BackupProgress> = reports.filter(|it| it.store == name).collect();
        let mut newest_ms = reports.iter().map(|it| it.complete_ms).min().flatten();
        // A store that is down has no report.
        if newest_ms.is_none() {
            let folder = repository.folder(&store.folder);
            let ranges = backups.restorer(store.kind)?.ranges(folder).await?;
            newest_ms = ranges.last().map(|range| *range.end());
        }
        if let Some(newest_ms) = newest_ms.filter(|newest_ms| *newest_ms < at_ms) {
            let what = format!("{name} cannot be restored to {}", utc(at_ms));
            return Err(Failure::new(Code::NotFound, what)
                .because(format!("its newest point in the target is {}", utc(newest_ms)))
                .next("restore that time with --at, or see `ctl backup status`"));
        }
    }
    Ok(())
}
