//! Follows a log from the end of a chain, to prove that the log continues that chain.

use super::ChainEnd;
use crate::entry::Entry;
use crate::plan::{Decision, Plan};
use crate::position::Position;

/// The position that the entries so far make of the chain's end.
pub struct Descent(Plan);

impl From<ChainEnd> for Descent {
    fn from(end: ChainEnd) -> Self {
        Self(Plan::new(end.position, None, Default::default(), false))
    }
}

impl Descent {
    /// Takes the next entry. Returns whether it is a commit that names the hash reached so far as
    /// its parent, or leads to the replica's `own` position.
    pub fn is_proven_by(&mut self, index: u64, bytes: &[u8], own: Position) -> bool {
        let Ok(entry) = Entry::decode(bytes) else { return false };
        let (decision, _) = self.0.decide(index, &entry, bytes);
        matches!(decision, Decision::Write { .. } | Decision::Keep) || self.0.position == own
    }
}
