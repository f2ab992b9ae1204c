//! A node's part in a rolling upgrade; see `docs/design/upgrades.md`.
//!
//! The leader decides when each node restarts and whether it is healthy. The actor here follows
//! that operation: it stages the binary, requests the restart, and confirms or ends the trial.

mod actor;
mod staging;

use std::sync::Arc;

use rung_api::{UpgradePhase, UpgradeStatus};
use rung_host::Host;
use rung_launcher::{BinaryStore, Process, Record};
use rung_proto::format::{FORMAT, HOLD_FILE, first_format};
use rung_runtime::ChildSpec;
use tokio::sync::Notify;

pub struct Upgrades {
    host: Arc<Host>,
    process: Process,
    store: BinaryStore,
    restart: Notify,
}

impl Upgrades {
    /// Call it before the node publishes its soft state. Otherwise the leader could raise the
    /// cluster's format without knowing that this binary is only on trial.
    pub async fn open(host: &Arc<Host>, process: Process) -> Arc<Self> {
        let store = BinaryStore::new(host.data.path());
        let upgrades =
            Arc::new(Self { host: Arc::clone(host), process, store, restart: Notify::new() });
        match upgrades.on_disk(|it| Ok(it.process.adopt_record(&it.store)?)).await {
            Ok(record) => host.soft.update(|mine| mine.upgrade = status_at_start(record)),
            // The node can serve without it. The next upgrade reports the error.
            Err(error) => tracing::error!(%error, "cannot update the upgrade record"),
        }
        upgrades.report_format().await;
        upgrades
    }

    /// Reports the cluster's format instead of this binary's while [`HOLD_FILE`] may exist.
    async fn report_format(&self) {
        let exists = tokio::fs::try_exists(self.host.data.join(HOLD_FILE)).await.unwrap_or(true);
        let format =
            if exists { self.host.control.state().format.max(first_format()) } else { FORMAT };
        if self.host.soft.mine().format != format {
            self.host.soft.update(|mine| {
                (mine.format, mine.upgrade.holds_format) = (format, format < FORMAT)
            });
        }
    }

    pub fn spec(self: &Arc<Self>) -> ChildSpec {
        actor::spec(Arc::clone(self))
    }

    /// Returns when the node should shut down and call [`Process::restart`].
    pub async fn restart_requested(&self) {
        self.restart.notified().await;
    }

    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, staging::UpgradeError> + Send + 'static,
    ) -> Result<T, staging::UpgradeError> {
        let upgrades = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&upgrades)).await?
    }
}

fn status_at_start(record: Record) -> UpgradeStatus {
    let Record { active, trial, outcome, .. } = record;
    match trial {
        Some(trial) => UpgradeStatus {
            running: None,
            attempt: Some((trial.operation, UpgradePhase::Started)),
            holds_format: false,
        },
        None => UpgradeStatus {
            running: active,
            holds_format: false,
            attempt: outcome.map(|it| {
                (it.operation, it.failure.map_or(UpgradePhase::Installed, UpgradePhase::Restored))
            }),
        },
    }
}
