//! Off-site backups and restores.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Where backups are stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupTarget {
    /// `s3://BUCKET/PREFIX`, or an absolute directory that every node has mounted.
    pub url: String,
    /// The URL of the S3 service. The default is AWS.
    #[serde(default)]
    pub endpoint: Option<String>,
    #[serde(default)]
    pub region: Option<String>,
}

/// A target that has been tested and belongs to the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupClaim {
    #[serde(flatten)]
    pub target: BackupTarget,
    /// Whether the credentials lack the permission to delete.
    #[serde(default)]
    pub deletes_denied: bool,
}

/// The secrets that open a backup target.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSecrets {
    /// The recovery key: an `age` identity.
    pub key: String,
    /// Both are empty for a directory.
    #[serde(default)]
    pub access_key_id: String,
    #[serde(default)]
    pub secret_access_key: String,
    /// Only temporary credentials have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token: Option<String>,
}

impl fmt::Debug for BackupSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupSecrets(..)")
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupSetup {
    pub target: BackupTarget,
    pub secrets: BackupSecrets,
    /// Every point in time of this period stays restorable.
    pub keep_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupChange {
    Setup(BackupSetup),
    Retain {
        keep_ms: u64,
        /// Whether a shorter period applies immediately instead of after a day.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        accept_data_loss: bool,
    },
    /// Stops backups. The target keeps its contents.
    Stop,
    /// Starts the workers and cron jobs of a restored app, or of all restored apps.
    Resume {
        app: Option<String>,
    },
}

/// A shorter retention period that is not in effect yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingRetention {
    pub keep_ms: u64,
    pub effective_ms: u64,
}

/// The response to `ctl backup status`. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    pub target: Option<BackupTarget>,
    pub keep_ms: u64,
    pub pending_keep: Option<PendingRetention>,
    /// The clock of the node that responds.
    pub now_ms: u64,
    /// Releases, variables, certificates and DNS records.
    pub configuration: Option<BackupProgress>,
    /// Apps, and databases that belong to no app.
    pub apps: Vec<AppBackup>,
    pub trial: Option<TrialRestore>,
    /// Restored apps whose workers and cron jobs have not been resumed.
    pub paused: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppBackup {
    pub name: String,
    /// The newest point at which its configuration and all its stores can be restored.
    pub newest_ms: Option<u64>,
    pub stores: Vec<BackupProgress>,
}

/// How far the backup of one shard of a store is, according to the node that uploads it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupProgress {
    /// The store's name, or empty for the cluster's configuration.
    pub store: String,
    pub shard: u32,
    /// The revision of the backup setup that this refers to.
    pub revision: u64,
    /// The target has everything that was acknowledged before this time.
    pub complete_ms: Option<u64>,
    /// The last uploaded restore point, which is earlier if the shard is idle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point_ms: Option<u64>,
    /// Bytes on the node that wait for their upload.
    pub pending_bytes: u64,
    pub problem: Option<String>,
}

/// The result of restoring every store into a scratch directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrialRestore {
    pub at_ms: u64,
    pub took_ms: u64,
    pub stores: u32,
    /// Whether it read only a part of a large bucket.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sampled: bool,
    /// Empty if it succeeded.
    pub problems: Vec<String>,
}

/// Restores one app from the cluster's backup target.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppRestoreRequest {
    pub app: String,
    /// The default is the newest restorable point.
    pub at_ms: Option<u64>,
    /// Restores it beside the original, under this name.
    pub name: Option<String>,
    /// Whether existing data of that name may be replaced.
    pub accept_data_loss: bool,
    /// Whether the unreachable nodes that have the app's data are shut down or isolated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub confirm_fenced: bool,
    /// Replaces only the stores that are lost. It is sent instead of `accept_data_loss`, so that a
    /// node that does not know it refuses the request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_lost: bool,
    /// The default is `Current`, but refuses the restore if only the backup has a variable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variables: Option<RestoredVariables>,
    /// Whether a copy starts even if it has the URL of one of the original's outside stores.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub share_stores: bool,
    /// For a fork: how long after its creation it is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    pub dry_run: bool,
    pub requested_by: String,
}

/// The variables that a restored app gets, if they have changed since the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestoredVariables {
    Current,
    /// The current ones, and those that only the backup has.
    Merged,
    Backup,
}

impl FromStr for RestoredVariables {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "current" => Ok(Self::Current),
            "merged" => Ok(Self::Merged),
            "backup" => Ok(Self::Backup),
            _ => Err("expected current, merged or backup"),
        }
    }
}
