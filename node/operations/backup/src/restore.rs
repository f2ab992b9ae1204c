//! Restores from a backup target: of one app in a running cluster, or of a whole cluster.
//!
//! Each app is restored by one operation, which `rung_control_plane::plans::restore` plans. The
//! [`runner`] on every node carries out its steps.

mod alerts;
mod bundles;
mod cluster;
mod consistency;
mod dns;
mod freshness;
mod recovery;
mod revocations;
mod runner;
mod selection;

use rung_api::{AppRestoreRequest, ChangeAnswer};
use rung_control_plane::plans::no_backups;
use rung_host::Host;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest, RestoreRequest};
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_runtime::ChildSpec;

use crate::{Backups, CatalogStore, watermarks};
pub use recovery::{ListRanges, Recovery, RecoveryOptions};

pub(crate) fn specs(backups: &Backups) -> Vec<ChildSpec> {
    vec![runner::spec(backups)]
}

/// Starts or plans the restore of an app from the cluster's own target. With `ttl_ms`, it is the
/// fork of a database.
pub(crate) async fn request(
    backups: &Backups,
    request: AppRestoreRequest,
) -> Result<ChangeAnswer, Failure> {
    let AppRestoreRequest {
        app,
        at_ms,
        name,
        accept_data_loss,
        confirm_fenced,
        only_lost,
        variables,
        share_stores,
        ttl_ms,
        dry_run,
        requested_by,
    } = request;
    let (host, repository) = (&backups.host, own_target(backups)?);
    if ttl_ms.is_some()
        && name.as_ref().is_none_or(|it| *it == app || host.control.state().has_app_or_store(it))
    {
        return Err(Failure::new(Code::AlreadyExists, "a fork needs an unused name"));
    }
    freshness::flush(backups, &app, at_ms).await?;
    let mut catalogs = selection::Catalogs::list(&repository, at_ms).await?;
    let catalog = selection::catalog_with(&mut catalogs, &app).await?;
    freshness::check(backups, &repository, &catalog, (&app, at_ms)).await?;
    let stored = selection::stored_bundles(&repository).await?;
    let mut request = RestoreRequest {
        choice: variables,
        share_stores,
        dry_run: true,
        requested_by,
        ..selection::request(&catalog, &app, at_ms, &stored)
    };
    let restore = &mut request.restore;
    restore.accept_data_loss = accept_data_loss;
    restore.confirm_fenced = confirm_fenced;
    restore.only_lost = only_lost;
    let copy = name.filter(|name| *name != app);
    if let Some(name) = &copy {
        selection::rename(restore, name);
    } else if host.control.state().apps.get(&app).is_some_and(|app| !app.releases.is_empty()) {
        selection::keep_current_release(restore);
    }
    // A copy has passwords of its own, and an earlier time may have revoked ones.
    if copy.is_some() || at_ms.is_some() {
        request.passwords.0.clear();
    }
    ttl_ms.map(|ms| selection::fork(&mut request, now_ms().saturating_add(ms))).transpose()?;
    let restore = &mut request.restore;
    restore.notes.extend(catalogs.fallback.map(|note| format!("warning: {note}")));
    let (watermarks, mut coverage) = (watermarks::load(&repository).await?, Vec::new());
    let is_wanted =
        |store: &&CatalogStore| restore.stores.iter().any(|it| it.folder == store.folder);
    for store in selection::stores_of(&catalog, &app).filter(is_wanted) {
        let restorer = backups.restorer(store.kind)?;
        let list = || restorer.ranges(repository.folder(&store.folder));
        let (_, ranges) = consistency::coverage(store, &watermarks, list).await?;
        // A store that has lost its base backup must not block the others.
        if !ranges.is_empty() || restore.stores.len() == 1 {
            selection::check_time(&store.kind.name_for(&store.owner), &ranges, at_ms)?;
        }
        coverage.push((store, ranges));
    }
    let choice = consistency::choose(&coverage, &watermarks, at_ms);
    restore.points = choice.points;
    restore.notes.extend(choice.note);
    // The plan shows only notes.
    restore.notes.extend(choice.missing.iter().map(|loss| format!("warning: {loss}")));
    restore.missing.extend(choice.missing);
    // A refusal must come before a copy's bundles are downloaded.
    let plan = submit(host, request.clone()).await?;
    if dry_run {
        return Ok(plan);
    }
    let state = host.control.state();
    if !state.apps.contains_key(&request.restore.name) {
        bundles::omit_damaged(&repository, &mut request.restore).await?;
    }
    if copy.is_some() {
        request.restore.bundles.clear();
        bundles::repack_all(backups, &repository, &mut request.restore).await?;
    }
    submit(host, RestoreRequest { dry_run: false, ..request }).await
}

fn own_target(backups: &Backups) -> Result<Repository, Failure> {
    backups.host.control.state().backup.as_ref().ok_or_else(no_backups)?;
    let target = backups.target.borrow().clone();
    target.map(|target| target.repository).ok_or_else(|| {
        Failure::new(Code::Unreachable, "this node has not opened the backup target yet")
            .next("try again in a few seconds")
    })
}

async fn submit(host: &Host, request: RestoreRequest) -> Result<ChangeAnswer, Failure> {
    match host.ask_leader(&LeaderRequest::Restore(Box::new(request))).await? {
        LeaderAnswer::Change(answer) => Ok(answer),
        _ => Err(unexpected_answer()),
    }
}

fn unexpected_answer() -> Failure {
    Failure::new(Code::Internal, "the leader's response does not match the request")
}

/// Whether the same request may succeed a little later.
fn is_transient(failure: &Failure) -> bool {
    use Code::{IndexChanged, NoQuorum, OutcomeUnknown, Overloaded, Unreachable};
    matches!(failure.code, IndexChanged | NoQuorum | OutcomeUnknown | Overloaded | Unreachable)
}
