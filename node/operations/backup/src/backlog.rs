//! The leader's actor that takes a catalog whenever the configuration has changed. It never waits
//! for the target, so that changes during an outage retain their own times.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_host::machine::clock::now_ms;
use rung_proto::{Digest, Failure};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

use crate::{Backups, Catalog, UPLOAD_INTERVAL, retention};

/// Changes come in bursts; one catalog covers them all.
const DEBOUNCE: Duration = Duration::from_secs(2);
const MAX_CATALOGS: usize = 256;
const MAX_BYTES: usize = 32 << 20;

/// An encoded catalog that awaits its upload.
#[derive(Default)]
pub(crate) struct PendingCatalog {
    pub taken_ms: u64,
    pub bytes: Bytes,
    pub digests: BTreeSet<Digest>,
    /// The bundles and folders that retention must not delete.
    pub references: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Backlog {
    /// The oldest first.
    pub catalogs: VecDeque<Arc<PendingCatalog>>,
    /// The newest catalog in the target, with its name.
    pub uploaded: Option<(String, Arc<PendingCatalog>)>,
    /// The bundles and layers of the current releases.
    pub current_digests: BTreeSet<Digest>,
    /// When the configuration was last read, or why that failed.
    pub checked_ms: Option<Result<u64, Failure>>,
}

impl Backlog {
    /// Drops the oldest catalogs beyond the limits, but never the new one.
    fn push(&mut self, catalog: PendingCatalog) {
        self.catalogs.push_back(Arc::new(catalog));
        let mut bytes: usize = self.catalogs.iter().map(|it| it.bytes.len()).sum();
        while self.catalogs.len() > MAX_CATALOGS || (bytes > MAX_BYTES && self.catalogs.len() > 1) {
            let Some(dropped) = self.catalogs.pop_front() else { break };
            bytes -= dropped.bytes.len();
            tracing::warn!(taken_ms = dropped.taken_ms, "a catalog was dropped before its upload");
        }
    }
}

pub(crate) fn spec(backups: &Backups, backlog: &watch::Sender<Backlog>) -> ChildSpec {
    let (backups, backlog) = (backups.clone(), backlog.clone());
    ChildSpec::actor("catalog", move |cx| {
        cx.watch(backups.host.control.watch_state(), || Message::Changed);
        cx.watch(backups.flushes(), || Message::Take);
        cx.notify(Message::Take);
        let timer = cx.timer(|| Message::Take);
        Recorder { backups: backups.clone(), backlog: backlog.clone(), newest: None, timer }
    })
}

enum Message {
    Changed,
    Take,
}

struct Recorder {
    backups: Backups,
    backlog: watch::Sender<Backlog>,
    /// The last catalog that this actor took.
    newest: Option<Bytes>,
    timer: Timer,
}

impl Actor for Recorder {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        match message {
            Message::Changed => self.timer.set_at_most(DEBOUNCE),
            Message::Take => {
                let checked_ms = self.take().await;
                self.backlog.send_modify(|backlog| backlog.checked_ms = Some(checked_ms));
                self.timer.set(UPLOAD_INTERVAL);
            }
        }
        Ok(())
    }
}

impl Recorder {
    /// Returns the time through which the catalogs have every change.
    async fn take(&mut self) -> Result<u64, Failure> {
        let taken_ms = now_ms();
        let (state, secrets) = self.backups.host.leader_requests.export().await?;
        let catalog = Catalog::of(&state, secrets);
        let bytes = rung_host::handle::role::json(&catalog)?;
        if self.newest.as_ref() != Some(&bytes) {
            self.newest = Some(bytes.clone());
            let (digests, references) = (catalog.digests(), retention::references(&catalog));
            self.backlog.send_modify(|backlog| {
                backlog.push(PendingCatalog { taken_ms, bytes, digests, references });
                backlog.current_digests = catalog.current_digests();
            });
        }
        Ok(taken_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_catalogs_are_dropped_beyond_the_limits() {
        let mut backlog = Backlog::default();
        let mut push = |taken_ms, size: usize| -> Vec<u64> {
            let bytes = vec![0_u8; size].into();
            backlog.push(PendingCatalog { taken_ms, bytes, ..PendingCatalog::default() });
            backlog.catalogs.iter().map(|it| it.taken_ms).collect()
        };
        let count = MAX_CATALOGS as u64;
        for taken_ms in 0..count {
            push(taken_ms, 1);
        }
        assert_eq!(push(count, 1), Vec::from_iter(1..=count));
        assert_eq!(push(1000, MAX_BYTES - 1), [count, 1000]);
        assert_eq!(push(1001, MAX_BYTES + 1), [1001]);
    }
}
