//! The setup of off-site backups.

use rung_api::{BackupTarget, PendingRetention, TrialRestore};
use serde::{Deserialize, Serialize};

use super::{DatabaseRecord, State, VolumeRecord};

/// The target's credentials and the recovery key are in [`crate::state::secrets::Secrets`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRecord {
    pub target: BackupTarget,
    /// Every point in time of this period stays restorable.
    pub keep_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_keep: Option<PendingRetention>,
    /// The index of the entry that last set the target and its secrets.
    pub revision: u64,
    /// When the target was set up.
    pub since_ms: u64,
    #[serde(default)]
    pub trial: Option<TrialRestore>,
}

impl DatabaseRecord {
    /// The folder of its backups. A store that replaces another one of the same name has a
    /// folder of its own.
    pub fn backup_folder(&self) -> String {
        let kind = format!("{:?}", self.kind).to_lowercase();
        format!("stores/{}.{kind}.{}", self.owner(), self.created_ms)
    }
}

impl State {
    /// The backup folder of a store or a volume.
    pub fn backup_folder(&self, store: &str) -> Option<String> {
        let volume = self.volume_of_store(store).map(VolumeRecord::backup_folder);
        volume.or_else(|| self.databases.get(store).map(DatabaseRecord::backup_folder))
    }
}
