//! Counts the messages of a group by kind.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::group::Group;
use crate::message::Request;

const NAMES: [&str; 5] = ["entries", "commit", "heartbeat", "read", "election"];

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Entries,
    Commit,
    Heartbeat,
    Read,
    Election,
}

impl Kind {
    /// `None` for a shared heartbeat, which belongs to no group.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        Some(match request {
            Request::SharedHeartbeat { .. } => return None,
            Request::Append { entries: 0, .. } => Self::Heartbeat,
            Request::Append { .. } => Self::Entries,
            Request::ReadIndex { .. } | Request::LastCommit { .. } => Self::Read,
            Request::Vote { .. }
            | Request::PreVote { .. }
            | Request::Transfer { .. }
            | Request::IsComplete { .. }
            | Request::HasEveryCommit => Self::Election,
        })
    }
}

#[derive(Default)]
pub(crate) struct Traffic([AtomicU64; NAMES.len()]);

impl Traffic {
    pub(crate) fn count(&self, kind: Option<Kind>) {
        if let Some(kind) = kind {
            self.0[kind as usize].fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Group {
    /// The requests that this replica has sent plus the responses that it has received, by kind.
    pub fn message_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.0.peers.traffic.0.iter().map(|count| count.load(Ordering::Relaxed));
        NAMES.into_iter().zip(counts)
    }
}
