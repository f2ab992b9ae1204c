//! The leader's actor that uploads the backlog of catalogs, and their bundles.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_proto::{Code, Digest, Failure};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::backlog::{Backlog, PendingCatalog};
use crate::catalog::BUNDLES;
use crate::retention::Pruner;
use crate::watermarks::{self, Watermarks};
use crate::{Backups, Catalog, Reporter, Target};

pub(crate) fn spec(
    backups: &Backups,
    target: &Target,
    backlog: &watch::Sender<Backlog>,
) -> ChildSpec {
    let (backups, target, backlog) = (backups.clone(), target.clone(), backlog.clone());
    ChildSpec::actor("catalog-uploader", move |cx| {
        // The backlog changes at least once per upload interval, which also paces retries.
        cx.watch(backlog.subscribe(), || Upload);
        cx.notify(Upload);
        Uploader {
            backups: backups.clone(),
            target: target.clone(),
            backlog: backlog.clone(),
            reporter: backups.reporter("", 0, &target),
            pruner: Pruner::default(),
            may_lack_bundles: true,
            watermarks: Watermarks::new(),
        }
    })
}

struct Upload;

struct Uploader {
    backups: Backups,
    target: Target,
    backlog: watch::Sender<Backlog>,
    reporter: Reporter,
    pruner: Pruner,
    may_lack_bundles: bool,
    watermarks: Watermarks,
}

impl Actor for Uploader {
    type Message = Upload;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Upload, _: &Context<Upload>) -> TaskResult {
        match self.upload().await {
            Ok(None) => return Ok(()),
            Ok(Some(through_ms)) => self.reporter.complete(through_ms, through_ms),
            Err(failure) => self.reporter.failed(&failure),
        }
        let repository = &self.target.repository;
        if let Err(failure) =
            watermarks::upload(&self.backups, repository, &mut self.watermarks).await
        {
            tracing::debug!(%failure, "the watermarks were not uploaded");
        }
        // Also after a failure, since a full target recovers only by deletions.
        if let Err(failure) = self.pruner.step(&self.backups, &self.target, &self.backlog).await {
            tracing::warn!(%failure, "expired backups were not deleted");
        }
        Ok(())
    }
}

impl Uploader {
    /// Returns the time through which the target has every change, or `None` before the first
    /// catalog is taken.
    async fn upload(&mut self) -> Result<Option<u64>, Failure> {
        // No node can write without it, so this cannot wait for a trial restore.
        let state = self.backups.host.control.state();
        if self.target.repository.repair_marker(&state.cluster.name).await? {
            tracing::warn!(
                "wrote the missing or damaged repository.json again; check the target's lifecycle rules"
            );
        }
        let (checked_ms, current) = loop {
            let oldest = {
                let backlog = self.backlog.borrow();
                match backlog.catalogs.front() {
                    Some(oldest) => Arc::clone(oldest),
                    None => break (backlog.checked_ms.clone(), backlog.current_digests.clone()),
                }
            };
            let name = self.upload_catalog(&oldest).await?;
            // Without a notification, which would only wake this actor.
            self.backlog.send_if_modified(|backlog| {
                backlog.catalogs.retain(|catalog| !Arc::ptr_eq(catalog, &oldest));
                backlog.uploaded = Some((name, Arc::clone(&oldest)));
                false
            });
        };
        if self.may_lack_bundles && checked_ms.is_some() {
            if let Some(unavailable) = self.upload_bundles(&current).await? {
                return Err(unavailable);
            }
            self.may_lack_bundles = false;
        }
        checked_ms.transpose()
    }

    /// Returns its name in the target.
    async fn upload_catalog(&mut self, catalog: &PendingCatalog) -> Result<String, Failure> {
        // The loss of a release must not keep everything else from being backed up.
        if let Some(failure) = self.upload_bundles(&catalog.digests).await? {
            tracing::warn!(%failure, "a release is not backed up");
            self.may_lack_bundles = true;
        }
        let repository = &self.target.repository;
        // The clock of the previous leader may have been ahead.
        let after = Catalog::times(repository).await?.last().map_or(0, |newest| newest + 1);
        let name = Catalog::name(catalog.taken_ms.max(after));
        repository.put(&name, catalog.bytes.clone()).await?;
        Ok(name)
    }

    /// Uploads the bundles that the target lacks. If no node provides one, it continues with the
    /// others and returns the reason.
    async fn upload_bundles(&self, digests: &BTreeSet<Digest>) -> Result<Option<Failure>, Failure> {
        let stored = self.target.repository.list(BUNDLES).await?;
        let stored: BTreeSet<String> = stored.into_iter().map(|entry| entry.name).collect();
        let mut unavailable = None;
        for &digest in digests {
            let name = Catalog::bundle_name(digest);
            if stored.contains(&name) {
                continue;
            }
            match open_bundle(&self.backups, digest).await {
                Ok(file) => self.target.repository.put_reader(&name, Box::new(file)).await?,
                Err(failure) => unavailable = Some(failure),
            }
        }
        Ok(unavailable)
    }
}

pub(crate) async fn open_bundle(
    backups: &Backups,
    digest: Digest,
) -> Result<std::fs::File, Failure> {
    let unavailable = |why: &dyn std::fmt::Display| {
        Failure::new(Code::Unreachable, format!("the bundle {digest} is not available"))
            .because(why)
            .next("start the nodes that are down, or deploy the app again")
    };
    let bundles = &backups.host.bundles;
    bundles.fetch(digest).await.map_err(|why| unavailable(&why))?;
    let store = bundles.store();
    let opened = spawn_blocking(move || store.open_bundle(digest)).await;
    opened.map_err(|error| unavailable(&error))?.map_err(|error| unavailable(&error))
}
