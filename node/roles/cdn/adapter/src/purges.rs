//! Purges: the control state keeps the last ones, and every node does those that it has not
//! done, whether it hears of them at once or after it was away.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rung_api::Purge;
use rung_cdn::{Policy, PurgePosition as Done};
use rung_control_plane::state::{MAX_PURGES, PurgeRecord, State};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

use crate::CdnRole;

/// What is still to be done.
#[derive(PartialEq, Eq, Debug)]
enum Due {
    These(Vec<Purge>),
    /// Nobody knows any more what it was.
    Everything,
}

fn due(done: Done, generation: u64, purges: &VecDeque<PurgeRecord>) -> Due {
    let missed = purges.len() >= MAX_PURGES
        && purges.front().is_some_and(|oldest| oldest.index > done.index);
    // Another history of the cluster counts its entries anew.
    if missed || generation != done.generation {
        return Due::Everything;
    }
    let new = purges.iter().filter(|purge| purge.index > done.index);
    Due::These(new.map(|record| record.purge.clone()).collect())
}

enum PurgesMessage {
    StateChanged,
}

/// After a crash it does not know what it has applied, and purges again or clears the cache.
struct Purges {
    role: Arc<CdnRole>,
    /// Up to where this node has applied purges; `None` until the disk tier is open.
    done: Option<Done>,
    apps: Option<BTreeMap<String, Policy>>,
}

pub fn spec(role: Arc<CdnRole>) -> ChildSpec {
    ChildSpec::actor("cdn-purges", move |cx| {
        cx.watch(role.host.control.watch_state(), || PurgesMessage::StateChanged);
        cx.notify(PurgesMessage::StateChanged);
        Purges { role: Arc::clone(&role), done: None, apps: None }
    })
}

impl Actor for Purges {
    type Message = PurgesMessage;

    async fn handle(
        &mut self,
        PurgesMessage::StateChanged: PurgesMessage,
        _: &Context<PurgesMessage>,
    ) -> TaskResult {
        let CdnRole { host, disk, .. } = &*self.role;
        let done = match self.done {
            Some(done) => done,
            None => disk.open().await,
        };
        let state = host.control.state();
        self.done = Some(self.apply(done, &state));
        if disk.is_current(&state) {
            disk.follow(&state, &mut self.apps);
        }
        Ok(())
    }
}

impl Purges {
    /// Applies the purges after `done`, and returns the new position.
    fn apply(&self, done: Done, state: &State) -> Done {
        let CdnRole { host, cache, disk, .. } = &*self.role;
        let index = state.purges.back().map_or(0, |last| last.index);
        let latest = Done { generation: state.generation, index };
        // After a start, the control state may be older than the files on disk.
        if latest == done || (latest < done && !disk.is_current(state)) {
            if self.done.is_none() {
                host.soft.update(|mine| mine.purged = done.index);
            }
            return done;
        }
        match due(done, state.generation, &state.purges) {
            Due::Everything => drop(cache.clear()),
            Due::These(purges) => {
                for purge in purges {
                    let removed = cache.purge(&purge);
                    tracing::info!(%purge, removed, "purged");
                }
            }
        }
        cache.record_purges(latest);
        host.soft.update(|mine| mine.purged = index);
        latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tag(index: u64) -> PurgeRecord {
        PurgeRecord { index, purge: Purge::Tag(index.to_string()) }
    }

    #[test]
    fn a_node_does_what_it_has_not_done_and_forgets_all_when_it_was_away_for_too_long() {
        let done = Done { generation: 1, index: 5 };
        let few: VecDeque<_> = [3, 5, 8, 9].map(tag).into();
        let expected = vec![tag(8).purge, tag(9).purge];
        assert_eq!(due(done, 1, &few), Due::These(expected));
        assert_eq!(due(done, 2, &few), Due::Everything);
        let most = MAX_PURGES as u64;
        let unbroken: VecDeque<_> = (5..5 + most).map(tag).collect();
        let Due::These(purges) = due(done, 1, &unbroken) else { panic!("nothing was missed") };
        assert_eq!(purges.len(), MAX_PURGES - 1);
        let broken: VecDeque<_> = (6..6 + most).map(tag).collect();
        assert_eq!(due(done, 1, &broken), Due::Everything);
    }
}
