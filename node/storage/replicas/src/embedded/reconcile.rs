//! What the placement of an embedded replica depends on.

use rung_api::soft::CopyState;
use rung_control_plane::State;
use rung_control_plane::queries::databases::{Blobs, copies};
use rung_control_plane::state::ShardRecord;
use rung_control_plane::state::staging::{predecessor, replaced_by};
use rung_host::Host;
use rung_proto::NodeId;

use crate::local::replicas::shard_of;
use crate::local::replicas::{ReplicaRecord, Storage};
use crate::supervisor::Observed;
use crate::supervisor::placement::{Facts, Placement, decide, is_removed};

/// The new record of a staged replica, once the database has switched to its group. The database
/// may have moved on since, if this node was down.
pub fn switched(record: &ReplicaRecord, state: &State) -> Option<ReplicaRecord> {
    let (database, group) = (predecessor(&record.database)?, record.group);
    let renamed = ReplicaRecord { database: database.to_owned(), ..record.clone() };
    let has_group =
        |it: &ShardRecord| it.group == group || it.retired.iter().any(|it| it.group == group);
    (state.is_dropped(group, database) || shard_of(&renamed, state).is_some_and(has_group))
        .then_some(renamed)
}

/// The change that is due for a replica, which may not exist yet.
pub fn placement(storage: &Storage, record: &ReplicaRecord, now: &Observed) -> Option<Placement> {
    let (me, exists) = (storage.host.id, storage.has_replica(record.group));
    if now.state.is_dropped(record.group, &record.database) {
        return exists.then_some(Placement::Leave);
    }
    let shard = shard_of(record, &now.state).filter(|shard| shard.group == record.group)?;
    // A restore creates the first replica of a staged store.
    let may_found = replaced_by(&record.database).is_none() && storage.host.is_current(&now.state);
    let is_founder = !shard.founded && shard.founder == Some(me);
    let change = match exists && is_founder && may_found && lacks_log(storage, record) {
        true => Some(Placement::Leave),
        false => {
            let may_join = !exists && is_wanted(me, shard, &now.state);
            let may_leave = exists && may_leave(&storage.host, shard, now);
            decide(me, shard, Facts { exists, may_found, may_abandon: true, may_join, may_leave })
        }
    };
    // No replica comes or goes during a recovery, or before an earlier generation has gone.
    change.filter(|_| shard.recovery.is_none() && !storage.has_other_generation(record))
}

/// Whether a replica is open without a log, as after a failed attempt to create its group.
fn lacks_log(storage: &Storage, record: &ReplicaRecord) -> bool {
    storage.replica(record.group).is_some_and(|it| it.shard.is_some())
        && !storage.host.consensus.has_replica(record.group)
}

fn is_wanted(me: NodeId, shard: &ShardRecord, state: &State) -> bool {
    copies(shard, state).contains(&me) || shard.witness == Some(me)
}

/// The replica of a bucket stays until the voters have its blobs, which keeps a drain from
/// finishing too early.
fn may_leave(host: &Host, shard: &ShardRecord, now: &Observed) -> bool {
    let mine = host.soft.mine();
    let (Some(replica), Some((_, primary))) =
        (mine.replica(shard.group), now.view.primary(shard.group))
    else {
        return false;
    };
    let is_useless = if is_wanted(host.id, shard, &now.state) {
        // Blobs survive the rebuild.
        replica.state == CopyState::Broken
    } else {
        let voters = primary.voters.iter().copied().collect();
        Blobs::of(shard, &now.state, &now.view).allow_leaving(host.id, &voters)
    };
    is_useless && is_removed(host.id, shard.group, replica.epoch, &now.view)
}
