//! What outlives the actor of a run: its phase, and its recent output for clients that attach.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rung_proto::InstanceId;
use rung_proto::run::{RunKind, RunPhase, RunStatus};
use tokio::sync::watch;

use super::attach::ClientSlot;
use crate::InstanceSpec;

/// How much output of a run is replayed to a client.
const MAX_OUTPUT_BYTES: usize = 1 << 20;
/// A short run ends before its client has attached, so this many delisted runs are retained.
const MAX_DELISTED: usize = 16;

/// The runs of this node.
#[derive(Default)]
pub(crate) struct Runs {
    slots: watch::Sender<Slots>,
    /// The listed runs, for soft state.
    status: watch::Sender<Vec<RunStatus>>,
}

#[derive(Default)]
struct Slots {
    listed: BTreeMap<InstanceId, Arc<Slot>>,
    delisted: VecDeque<Arc<Slot>>,
}

pub(super) struct Slot {
    id: InstanceId,
    pub progress: watch::Sender<Progress>,
    /// Set for a console.
    pub client: Option<ClientSlot>,
}

pub(super) struct Progress {
    pub phase: RunPhase,
    /// Standard output and standard error, interleaved.
    output: VecDeque<u8>,
    /// Bytes that were dropped from the front of `output`.
    dropped: u64,
}

impl Progress {
    /// At most `max` bytes from `offset` on, or from the oldest byte that is left. Advances
    /// `offset`.
    pub fn read(&self, offset: &mut u64, max: usize) -> Bytes {
        let start = usize::try_from(offset.saturating_sub(self.dropped)).unwrap_or(usize::MAX);
        let bytes: Bytes = self.output.iter().skip(start).take(max).copied().collect();
        *offset = self.dropped.max(*offset) + bytes.len() as u64;
        bytes
    }
}

impl Slot {
    pub fn phase(&self) -> RunPhase {
        self.progress.borrow().phase.clone()
    }

    pub fn append(&self, bytes: &[u8]) {
        self.progress.send_modify(|progress| {
            progress.output.extend(bytes);
            let excess = progress.output.len().saturating_sub(MAX_OUTPUT_BYTES);
            progress.output.drain(..excess);
            progress.dropped += excess as u64;
        });
    }
}

impl Runs {
    pub fn subscribe(&self) -> watch::Receiver<Vec<RunStatus>> {
        self.status.subscribe()
    }

    /// The slot of a run. It is the same one for as long as the run is listed.
    pub(super) fn list(&self, spec: &InstanceSpec) -> Arc<Slot> {
        let progress = Progress { phase: RunPhase::Preparing, output: VecDeque::new(), dropped: 0 };
        let client = spec.run_kind().is_some_and(RunKind::is_console).then(ClientSlot::default);
        let mut slot =
            Arc::new(Slot { id: spec.id, progress: watch::Sender::new(progress), client });
        self.slots.send_modify(|slots| {
            slot = Arc::clone(slots.listed.entry(spec.id).or_insert_with(|| Arc::clone(&slot)));
        });
        self.publish();
        slot
    }

    pub fn delist(&self, id: InstanceId) {
        let was_listed = self.slots.send_if_modified(|slots| {
            let Some(slot) = slots.listed.remove(&id) else { return false };
            slots.delisted.push_front(slot);
            slots.delisted.truncate(MAX_DELISTED);
            true
        });
        if was_listed {
            self.publish();
        }
    }

    pub(super) fn set_phase(&self, slot: &Slot, phase: RunPhase) {
        slot.progress.send_modify(|progress| progress.phase = phase);
        self.publish();
    }

    /// Waits until this node has the run. The client's node may have seen it first.
    pub(super) async fn find(&self, id: InstanceId) -> Option<Arc<Slot>> {
        let find = |slots: &Slots| {
            slots.listed.values().chain(&slots.delisted).find(|slot| slot.id == id).cloned()
        };
        let mut slots = self.slots.subscribe();
        let slots = slots.wait_for(|slots| find(slots).is_some()).await.ok()?;
        find(&slots)
    }

    fn publish(&self) {
        self.status.send_modify(|all| {
            let status = |slot: &Arc<Slot>| RunStatus { id: slot.id, phase: slot.phase() };
            *all = self.slots.borrow().listed.values().map(status).collect();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_falls_behind_continues_with_the_oldest_output() {
        let progress = Progress { phase: RunPhase::Running, output: VecDeque::new(), dropped: 0 };
        let slot = Slot { id: InstanceId(1), progress: watch::Sender::new(progress), client: None };
        let mut offset = 0;
        let mut read = |max| slot.progress.borrow().read(&mut offset, max);
        slot.append(b"first");
        assert_eq!((read(3), read(9), read(9)), ("fir".into(), "st".into(), "".into()));
        slot.append(b"lost");
        slot.append(&[b"kept".as_slice(), &vec![0; MAX_OUTPUT_BYTES - 4]].concat());
        assert_eq!(read(4), "kept");
        assert_eq!(read(usize::MAX).len(), MAX_OUTPUT_BYTES - 4);
    }
}
