//! Which slots of an app this node serves, and which are still to arrive or to leave.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use rung_proto::NodeId;
use rung_resp::table::{self, Run, Spec};
use rung_resp::{Args, Partition, slot};
use tokio::sync::watch;

use crate::app::State;
use crate::directory::{Directory, Slots};

/// Bytes of key names that are fetched on demand during one import. Beyond this, commands wait
/// for the import to finish.
const MAX_FETCHED_BYTES: usize = 32 * 1024 * 1024;
/// Memory that a remembered name takes beside its bytes.
const NAME_OVERHEAD: usize = 48;

/// The handover state of one app on this node.
#[derive(Default)]
pub struct Handover {
    /// Owned slots whose keys are all here.
    pub ready: Slots,
    /// Slots of which this node may have keys, whether or not it still owns them.
    pub present: Slots,
    /// The import for the current directory has not finished.
    pub is_importing: bool,
    /// Some of the present slots belong to other nodes.
    pub is_exporting: bool,
    /// The control index of the last directory under which this node was cleared to serve.
    pub valid_since: u64,
    /// Nodes that an owner could not reach, with the control index at that time. Keys that
    /// they had until then are stale.
    pub fences: BTreeMap<NodeId, u64>,
    /// Nodes of another data center whose keys this one takes over, with their `valid_since`.
    pub remote_sources: BTreeSet<(NodeId, u64)>,
    /// Names that commands wait for, and names that no other node has any more.
    pub wanted: HashSet<Box<[u8]>>,
    pub fetched: HashSet<Box<[u8]>>,
    name_bytes: usize,
    /// The directory under which requested keys are in flight to this node.
    pub pulling: Option<Arc<Directory>>,
    pub has_task: bool,
    pub progress: watch::Sender<()>,
}

impl Handover {
    /// Whether keys are still to arrive or to leave.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_importing || self.is_exporting
    }

    /// Changes whenever a waiting command may be able to run.
    pub fn progress(&self) -> watch::Receiver<()> {
        self.progress.subscribe()
    }

    /// Forgets all slots, because the store was emptied.
    pub fn reset(&mut self) {
        self.ready = Slots::default();
        self.present = Slots::default();
    }

    pub fn note_exports(&mut self, directory: &Directory) {
        self.is_exporting = !self.present.difference(directory.slots_here()).is_empty();
        self.progress.send_replace(());
    }

    /// Whether a key is here if it exists. If not, the import fetches it next.
    fn require(&mut self, name: &[u8]) -> bool {
        if self.ready.contains(slot(name)) || self.fetched.contains(name) {
            return true;
        }
        if self.name_bytes < MAX_FETCHED_BYTES && self.wanted.insert(name.into()) {
            self.name_bytes += name.len() + NAME_OVERHEAD;
        }
        false
    }
}

impl State {
    /// Switches to a versioned directory. From now on this node serves no slot that it lost.
    pub fn adopt(&mut self, directory: &Arc<Directory>) {
        let before = self.set_directory(directory);
        let index = directory.version().map_or(0, |version| version.index);
        let is_continuous = before.epoch_here() == directory.epoch_here();
        let (handover, owned) = (&mut self.handover, directory.slots_here());
        handover.ready =
            if is_continuous { handover.ready.intersection(owned) } else { Slots::default() };
        // The index can go back when a cluster is recovered.
        handover.fences.retain(|_, fence| *fence <= index);
        handover.is_importing = directory.here().is_some() || !handover.present.is_empty();
        (handover.wanted, handover.fetched) = Default::default();
        handover.name_bytes = 0;
        handover.note_exports(directory);
        let ready = handover.ready.clone();
        self.keys.interrupt_waiters(|name| !ready.contains(slot(name)));
        self.keys.all_outdated();
    }

    /// Whether this node has everything that its part of a command needs. Missing keys are
    /// requested.
    pub fn has_keys_of(&mut self, spec: &Spec, args: Args) -> bool {
        let (directory, handover) = (&self.directory, &mut self.handover);
        if directory.here().is_none() {
            return true;
        }
        if spec.is(table::GLOBAL) {
            return !handover.is_active();
        }
        if !handover.is_importing {
            return true;
        }
        let places = table::key_places(spec, args);
        let names = places.iter().map(|place| args.at(*place));
        let names: Vec<&[u8]> = names.filter(|name| directory.is_here(name)).collect();
        if matches!(spec.run, Run::Script) || spec.name.starts_with("sort") {
            // It can use any key of this node, and cannot pause once it runs.
            let runs_elsewhere = names.is_empty() && !places.is_empty();
            return runs_elsewhere || handover.ready == *directory.slots_here();
        }
        names.into_iter().filter(|name| !handover.require(name)).count() == 0
    }
}
