//! What the opening of a log says of it.

use std::path::PathBuf;

use rung_proto::GroupId;

/// What a start found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The groups that have a log.
    pub groups: Vec<GroupId>,
    /// Segment files that were in use.
    pub segments: usize,
    /// Entries found.
    pub entries: u64,
    /// Where the log ended in something half written that was cut off; it was
    /// never acknowledged.
    pub torn: Option<Damage>,
    /// Entries of the unsynced tail that were written anew.
    pub rewritten: u64,
    /// Something that had been acknowledged is gone.
    pub corruption: Option<Corruption>,
}

/// Acknowledged content is damaged. The log can be used for the groups that
/// are not affected. A replica that is must not vote and must not trust its
/// vote: it is dropped ([`crate::Write::DropGroup`]) and fetched from its peers.
/// Until then every start reports it again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    /// What was found now; empty if an earlier start found it.
    pub damages: Vec<Damage>,
    /// The groups that lost something or may have, and were not dropped since.
    /// Their entries before the first one missing can still be read.
    pub groups: Vec<GroupId>,
    /// There may have been groups that the log does not know any more. When all
    /// of this node's replicas are repaired, call [`crate::Wal::clear_damage`].
    pub unknown_groups: bool,
}

impl Recovery {
    /// True if the group's log may lack something that was acknowledged.
    pub fn is_damaged(&self, group: GroupId) -> bool {
        self.corruption.as_ref().is_some_and(|corruption| {
            let unknown = corruption.unknown_groups && !self.groups.contains(&group);
            unknown || corruption.groups.contains(&group)
        })
    }
}

/// A place where the log is not what it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// In which file. It is kept with the extension `damaged` when nothing in
    /// it is needed any more.
    pub file: PathBuf,
    /// Where in it, in bytes.
    pub offset: u64,
    /// What was seen there.
    pub what: String,
}
