//! Volumes; see [`crate::decisions::volumes`].

use std::collections::BTreeMap;

use rung_bundle::Manifest;
use rung_bundle::manifest::Volume;
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use super::{AppRecord, State, StoreKind};

/// The volume of an app. Like a database, it outlives the app.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub app: String,
    pub created_ms: u64,
    /// The only generation that processes may use. `None` until the first one is complete.
    pub current: Option<Generation>,
    /// The generation that replaces `current` once it is complete.
    pub incoming: Option<(Generation, VolumePhase)>,
    /// The generations that restores have replaced. They stay on their disks.
    pub retired: Vec<u64>,
    /// The consecutive moves that failed while the app was stopped, and when the last one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_moves: Option<(u32, u64)>,
    /// The directories of a project's named volumes, as of its newest release. Since format 20.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<String, String>,
}

/// A directory on one node. IDs increase, and are unique in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Generation {
    pub id: u64,
    pub node: NodeId,
}

/// How an incoming generation is being filled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumePhase {
    /// It starts empty.
    Create,
    /// A move copies the current generation while the app runs.
    Copy,
    /// A move waits for the app's processes to exit.
    Stop,
    /// A move copies the remaining changes.
    Finish,
    /// A restore downloads it. `is_fenced` is the operator's `--confirm-fenced`.
    Restore { is_fenced: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeCommand {
    /// Adds an incoming generation, and discards any previous one.
    Begin {
        node: NodeId,
        phase: VolumePhase,
    },
    Advance {
        id: u64,
        phase: VolumePhase,
    },
    /// Makes the incoming generation current.
    Commit {
        id: u64,
    },
    Abort {
        id: u64,
    },
    /// Makes the generation that a restore has filled current.
    Activate,
    /// Deletes all generations.
    Remove,
    /// Before a rollback: makes that release mount the directories of the current one.
    Inherit {
        release: u32,
    },
}

impl VolumeRecord {
    /// Its name among the stores of a backup.
    pub fn store_name(&self) -> String {
        StoreKind::Volume.name_for(&self.app)
    }

    pub fn backup_folder(&self) -> String {
        format!("stores/{}.volume.{}", self.app, self.created_ms)
    }

    pub fn node(&self) -> Option<NodeId> {
        self.current.map(|current| current.node)
    }

    /// When the next move may begin. The delay doubles from a minute to about an hour.
    pub fn next_move_ms(&self) -> u64 {
        self.failed_moves.map_or(0, |(count, at_ms)| at_ms + (30_000 << count.min(7)))
    }

    /// The generation on which processes may start now.
    pub fn usable(&self) -> Option<Generation> {
        self.current.filter(|_| matches!(self.incoming, None | Some((_, VolumePhase::Copy))))
    }
}

impl AppRecord {
    /// Whether the current release, or one that is being rolled out, has a volume.
    pub fn uses_volume(&self) -> bool {
        let mut numbers = self.current.iter().chain(self.targets.values());
        numbers.any(|it| self.releases.get(it).is_some_and(|it| it.manifest.volume.is_some()))
    }

    /// Whether a process is tied to the volume's node in one of those releases.
    pub fn mounts_volume(&self, process: Option<&str>) -> bool {
        let mut numbers = self.current.iter().chain(self.targets.values());
        numbers.any(|it| self.releases.get(it).is_some_and(|it| it.manifest.mounts_volume(process)))
    }

    /// A volume allows one web process, unless a Compose project declares more.
    pub fn has_single_web_process(&self) -> bool {
        self.uses_volume() && self.target_manifest().is_some_and(|it| it.project.is_none())
    }
}

impl State {
    /// The volumes that have a current generation.
    pub fn created_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.volumes.values().filter(|volume| volume.current.is_some())
    }

    /// Adapts the target of a rollback to the app's volume. If that was deleted, the target drops
    /// the directories that it has inherited earlier.
    pub(crate) fn inherit_volume(&self, app: &AppRecord, target: &mut Manifest) {
        if self.volumes.get(&app.name).is_none_or(|it| it.current.is_none()) {
            target.volume.take_if(|it| it.is_inherited);
        } else if let Some(current) = app.current_manifest() {
            target.inherit_volume(current);
        }
    }

    /// Looks up a [`VolumeRecord::store_name`].
    pub fn volume_of_store(&self, store: &str) -> Option<&VolumeRecord> {
        self.volumes.get(store.strip_prefix("volume/")?)
    }

    /// The time between two backups of a store. It is 0 for those that upload continuously.
    pub fn backup_interval_ms(&self, store: &str) -> u64 {
        let Some(volume) = self.volume_of_store(store) else { return 0 };
        let section = self.apps.get(&volume.app).and_then(|app| app.manifest()?.volume.as_ref());
        section.map_or(Volume::DEFAULT_BACKUP_INTERVAL_MS, |it| it.backup_interval_ms)
    }
}
