//! `ctl db import`, below `/api/v1/roles/db/D/import`.
//!
//! | request | response |
//! | --- | --- |
//! | `GET` | [`ImportStatus`] |
//! | `POST` with an [`ImportRequest`] | the status with which the request begins |
//! | `POST .../plan` with the same | [`ImportPlan`], without any change |

use std::fmt;

use rung_proto::Failure;
use serde::{Deserialize, Serialize};

use crate::{Finding, Locale};

/// The first one with [`ImportOptions::excluded_schemas`].
pub const EXCLUSION_FORMAT: u32 = 22;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportOptions {
    /// A random number. It names the slot and the publication on the source.
    pub id: u64,
    /// A URL without a password.
    pub source: String,
    /// The certificates that verify the source, in PEM.
    pub ca: Option<String>,
    /// Copies once, without logical replication.
    pub plain: bool,
    pub keep_roles: bool,
    pub replace: bool,
    pub accept_unlimited_wal: bool,
    /// Accepts objects whose changes logical replication misses.
    pub accept_data_loss: bool,
    /// The names of the schemas that are neither copied nor followed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded_schemas: Vec<String>,
    /// Makes the plan load the schema into a temporary server.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rehearse: bool,
}

impl ImportOptions {
    pub fn slot(&self) -> String {
        format!("rung_import_{:016x}", self.id)
    }
}

/// It has no `Debug`, so that no log can show the password.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportRequest {
    Start {
        options: ImportOptions,
        password: String,
    },
    Finish,
    /// `open` admits writers to the unfinished copy. `force` leaves the source as it is.
    Cancel {
        open: bool,
        force: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ImportPlan {
    /// A problem refuses the request.
    pub findings: Vec<Finding>,
    /// What Rung will change on the source.
    pub changes: Vec<String>,
    /// The SQL that lifts the fence.
    pub undo: Option<String>,
    /// The locale that is closest to the source's.
    pub locale: Option<Locale>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportPhase {
    #[default]
    Copying,
    Following,
    /// A finish has begun, and the source still serves.
    Preparing,
    Fencing,
    /// A finish has failed.
    Unfencing,
    /// The switch is recorded, so Rung never lifts the fence.
    Opening,
    Finished,
    Canceling,
    Canceled,
}

impl fmt::Display for ImportPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ImportProgress {
    pub activity: String,
    pub bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    /// The source's WAL that the copy has not applied.
    pub lag_bytes: Option<u64>,
    /// A lower bound for the age of that WAL.
    pub lag_ms: Option<u64>,
    /// The WAL that the slot holds on the source's disk.
    pub retained_bytes: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImportStatus {
    pub source: String,
    pub phase: ImportPhase,
    /// Rises with each change of the phase.
    pub step: u64,
    /// Whether all logins can connect to the copy.
    pub writable: bool,
    /// Whether Rung has further work to do.
    pub active: bool,
    /// Absent if no primary reports it.
    pub progress: Option<ImportProgress>,
    /// What holds up the import now.
    pub problem: Option<Failure>,
    /// Why the copy or the last finish failed.
    pub failure: Option<Failure>,
    pub warnings: Vec<String>,
    /// The SQL that lifts the fence, while the source may have one.
    pub undo: Option<String>,
    /// The SQL that drops the slot and the publication, while the source may have them.
    pub cleanup: Option<String>,
}
