//! Requests from the failover coordinator to a replica, and the responses. Nodes of different
//! versions exchange these types, so their serialized names must not change.

use std::collections::BTreeSet;
use std::time::Duration;

use rung_api::soft::LoadedSettings;
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::failover::ledger::Place;

/// The state of a replica's server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Doing {
    /// Starting, stopping or being repaired.
    #[default]
    Changes,
    /// Promoted, with a timeline that begins at `fork`.
    Promoted { term: u64, fork: u64 },
    /// The primary of `term`, waiting until a majority has all its WAL, for a rewrite of its
    /// unlogged tables, or for a successor because it is damaged.
    Waits { term: u64 },
    /// The primary, accepting clients. A commit waits for a majority of `voters`.
    Leads { term: u64, voters: BTreeSet<NodeId> },
    /// Streaming WAL from the primary of `term`.
    Follows { term: u64 },
    /// Fenced: it accepts no WAL.
    Holds,
}

/// The status of a replica.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub doing: Doing,
    /// The WAL position in bytes.
    pub position: u64,
    /// The last error. The failed operation is retried.
    pub problem: Option<String>,
    /// The replica rejects WAL from primaries before this term.
    #[serde(default)]
    pub promise: Option<u64>,
    /// Its disk is almost full.
    #[serde(default)]
    pub is_full: bool,
    /// It is the primary, and no majority confirms the commits that are waiting.
    #[serde(default)]
    pub commits_stall: bool,
    /// Present while its server is serving.
    #[serde(default)]
    pub settings: Option<LoadedSettings>,
    /// It has read a damaged page, and should not be the primary.
    #[serde(default)]
    pub is_damaged: bool,
    /// Its disk has lost writes, so its position says nothing about acknowledged commits.
    #[serde(default)]
    pub is_stale: bool,
    /// The result of the last check, which outlasts a restart of the server.
    #[serde(default)]
    pub defect: Option<Defect>,
    /// The session that has recently made others queue for a table's lock.
    #[serde(default)]
    pub blocker: Option<String>,
    /// Whether a session waited for any lock in the last sample. Only this node reads it.
    #[serde(skip)]
    pub has_lock_waits: bool,
}

/// Why a server that replicates correctly should not run queries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Defect {
    #[error(
        "a page is damaged (checksum failure) or a file is truncated; without an intact replica to \
         rebuild from, run `ctl backup restore`"
    )]
    Damage,
    #[error("its node lacks extensions that the database uses; install their packages: {0}")]
    MissingExtensions(String),
}

impl Report {
    /// Whether a primary must switch over, whatever that costs.
    pub(crate) fn must_move(&self) -> bool {
        self.is_full || self.is_damaged || self.defect.is_some()
    }

    /// Whether the replica had not been sealed for a later term when it sent this report.
    pub fn is_with(&self, term: u64) -> bool {
        match self.promise {
            Some(promise) => promise <= term,
            None => self.doing == Doing::Follows { term },
        }
    }
}

/// The position of a replica that accepts no more WAL from earlier primaries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sealed {
    pub place: Place,
    /// It is the primary of the newest term, and could continue.
    pub leads: bool,
    /// It has a [`Defect`].
    #[serde(default)]
    pub is_unfit: bool,
}

/// A request to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    Report,
    /// Reject WAL from primaries before `term` from now on, and return the WAL position.
    Seal {
        term: u64,
        /// Respond only when the last report is this old, because it may have renewed the old
        /// primary's lease. Zero if that primary is known to have stopped serving.
        #[serde(default)]
        lease: Duration,
    },
    /// As the primary before `term`, shut down cleanly, so that connected replicas get all WAL.
    StepDown {
        term: u64,
    },
    /// Fail if a file is truncated, and otherwise report. Since format 22.
    VerifyFiles,
}

/// The response to a [`Question`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Report(Report),
    Sealed(Sealed),
    /// The replica is sealed but has no usable data, because a rewind has begun. A candidate that
    /// has reached `floor` has every acknowledged commit that this replica confirmed. An older
    /// node cannot decode this and treats it as no response.
    Rewinding {
        floor: Place,
    },
    SteppedDown,
    /// The primary continues, because a switchover would empty unlogged tables. Since format 22.
    Stays,
}

/// Why a request to a replica or its group has no result. It may have taken effect anyway.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("the replica is not running on this node")]
    NotRunning,
    #[error(transparent)]
    Failed(#[from] Problem),
    #[error("no response: {0}")]
    NoResponse(Box<dyn std::error::Error + Send + Sync>),
}

impl RequestError {
    pub fn no_response(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::NoResponse(Box::new(error))
    }
}
