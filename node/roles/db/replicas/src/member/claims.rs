//! Gives each group to one replica actor at a time.
//!
//! Actors are named for their database. A migration renames a database, so its group passes from
//! one actor to another, and the second must not open it before the first has closed it.

use std::collections::BTreeSet;

use rung_proto::GroupId;
use tokio::sync::watch;

#[derive(Clone, Default)]
pub struct Claims(watch::Sender<BTreeSet<GroupId>>);

/// The right to open and close a group, until dropped.
pub struct Claim {
    claims: Claims,
    group: GroupId,
}

impl Claims {
    /// Waits until no other actor holds the group.
    pub async fn claim(&self, group: GroupId) -> Claim {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|held| held.insert(group)) {
            // `self` holds a sender.
            let _ = changes.changed().await;
        }
        Claim { claims: self.clone(), group }
    }

    /// Returns `None` if another actor holds the group.
    pub fn try_claim(&self, group: GroupId) -> Option<Claim> {
        let is_free = self.0.send_if_modified(|held| held.insert(group));
        is_free.then(|| Claim { claims: self.clone(), group })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.0.send_if_modified(|held| held.remove(&self.group));
    }
}
