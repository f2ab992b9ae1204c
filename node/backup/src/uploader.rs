//! The leader's actor that uploads a catalog whenever the configuration has changed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rung_host::clock::now_ms;
use rung_proto::{Code, Digest, Failure};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::spawn_blocking;

use crate::catalog::BUNDLES;
use crate::retention::Pruner;
use crate::{Backups, Catalog, Reporter, Target, UPLOAD_INTERVAL};

/// Changes come in bursts; one catalog covers them all.
const DEBOUNCE: Duration = Duration::from_secs(2);

pub(crate) fn spec(backups: &Backups, target: &Target) -> ChildSpec {
    let (backups, target) = (backups.clone(), target.clone());
    ChildSpec::actor("catalog", move |cx| {
        cx.watch(backups.host.control.watch_state(), || Message::Changed);
        cx.watch(backups.flushes(), || Message::Upload);
        cx.notify(Message::Upload);
        Uploader {
            backups: backups.clone(),
            target: target.clone(),
            reporter: backups.reporter("", 0, &target),
            uploaded: None,
            pruner: Pruner::default(),
            timer: cx.timer(|| Message::Upload),
            is_failing: false,
        }
    })
}

enum Message {
    Changed,
    Upload,
}

struct Uploader {
    backups: Backups,
    target: Target,
    reporter: Reporter,
    /// The newest catalog in the target, if this actor uploaded it.
    uploaded: Option<Bytes>,
    pruner: Pruner,
    timer: Timer,
    is_failing: bool,
}

impl Actor for Uploader {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        match message {
            Message::Changed if self.is_failing => {}
            Message::Changed => self.timer.set_at_most(DEBOUNCE),
            Message::Upload => {
                let result = self.upload().await;
                self.is_failing = result.is_err();
                match result {
                    Ok(through_ms) => self.reporter.complete(through_ms),
                    Err(failure) => self.reporter.failed(&failure),
                }
                // Also after a failure, since a full target recovers only by deletions.
                if let Err(failure) = self.pruner.step(&self.backups, &self.target).await {
                    tracing::warn!(%failure, "expired backups were not deleted");
                }
                self.timer.set(UPLOAD_INTERVAL);
            }
        }
        Ok(())
    }
}

impl Uploader {
    /// Returns the time through which the target has every change.
    async fn upload(&mut self) -> Result<u64, Failure> {
        let started_ms = now_ms();
        let (state, secrets) = self.backups.host.leader_requests.export().await?;
        let catalog = Catalog::of(&state, secrets);
        let bytes = rung_host::role::json(&catalog)?;
        if self.uploaded.as_ref() == Some(&bytes) {
            return Ok(started_ms);
        }
        // An upload that fails may still have reached the target.
        self.uploaded = None;
        self.upload_bundles(&catalog).await?;
        let repository = &self.target.repository;
        // The clock of the previous leader may have been ahead.
        let after = Catalog::times(repository).await?.last().map_or(0, |newest| newest + 1);
        repository.put(&Catalog::name(started_ms.max(after)), bytes.clone()).await?;
        self.uploaded = Some(bytes);
        Ok(started_ms)
    }

    /// Uploads the bundles of a catalog, which must precede it.
    async fn upload_bundles(&self, catalog: &Catalog) -> Result<(), Failure> {
        let stored = self.target.repository.list(BUNDLES).await?;
        let stored: BTreeSet<String> = stored.into_iter().map(|entry| entry.name).collect();
        let current = catalog.current_digests();
        for digest in catalog.digests() {
            let name = Catalog::bundle_name(digest);
            if stored.contains(&name) {
                continue;
            }
            match self.open_bundle(digest).await {
                Ok(file) => self.target.repository.put_reader(&name, Box::new(file)).await?,
                // The loss of an old release must not keep everything else from being backed up.
                Err(failure) if !current.contains(&digest) => {
                    tracing::warn!(%failure, "an earlier release is not backed up");
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    async fn open_bundle(&self, digest: Digest) -> Result<std::fs::File, Failure> {
        let unavailable = |why: &dyn std::fmt::Display| {
            Failure::new(Code::Unreachable, format!("the bundle {digest} is not available"))
                .because(why)
                .next("start the nodes that are down, or deploy the app again")
        };
        let bundles = &self.backups.host.bundles;
        bundles.fetch(digest).await.map_err(|why| unavailable(&why))?;
        let store = bundles.store();
        let opened = spawn_blocking(move || store.open_bundle(digest)).await;
        opened.map_err(|error| unavailable(&error))?.map_err(|error| unavailable(&error))
    }
}
