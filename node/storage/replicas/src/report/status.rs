//! The shards of stores, as `ctl status` shows them.

use rung_api::soft::{CopyKind, CopyState, ScrubStatus};
use rung_api::{DatabaseArchive, DatabaseReplica, DatabaseShard, Engine};
use rung_control_plane::queries::databases::recovery;
use rung_control_plane::queries::lifecycle::ReplicaState;
use rung_control_plane::state::{ShardRecord, StoreKind};
use rung_control_plane::{State, View};

/// Every shard of every store of a kind.
pub fn shards(kind: StoreKind, state: &State, view: &View) -> Vec<DatabaseShard> {
    let mut shards = Vec::new();
    for database in state.stores(kind).filter(|store| store.staging.is_none()) {
        for (number, record) in &database.shards {
            let shard = shard(&database.name, *number, record, state, view);
            shards.push(DatabaseShard {
                engine: kind.engine(),
                want: state.replica_count(database).min(state.nodes.len()),
                ..shard
            });
        }
    }
    shards
}

fn shard(
    database: &str,
    number: u32,
    record: &ShardRecord,
    state: &State,
    view: &View,
) -> DatabaseShard {
    let primary = view.primary(record.group);
    let mut replicas = Vec::new();
    for node in state.nodes.values() {
        let Some(copy) = view.copy(node.id, record.group) else { continue };
        let is_primary = primary.is_some_and(|(primary, _)| primary == node.id);
        if is_primary || copy.kind == CopyKind::Witness {
            continue;
        }
        let shown = match ReplicaState::of(node.id, record.group, view) {
            ReplicaState::Absent => "down",
            // A former primary has not reported its new role yet.
            ReplicaState::Current if copy.kind != CopyKind::Primary => "serving",
            ReplicaState::Current | ReplicaState::Copying | ReplicaState::Leaving => "catching-up",
            ReplicaState::Suspect if copy.state == CopyState::Broken => "broken",
            ReplicaState::Suspect if copy.state == CopyState::Serving => "unfit",
            ReplicaState::Suspect => "stopped",
        };
        replicas.push(DatabaseReplica {
            node: node.name.clone(),
            state: shown.to_owned(),
            votes: primary.map_or(&copy.voters, |(_, told)| &told.voters).contains(&node.id),
            lag_ms: copy.lag_ms,
            position: copy.sequence,
            problem: copy.problem.clone(),
        });
    }
    DatabaseShard {
        database: database.to_owned(),
        engine: Engine::default(),
        shard: number,
        epoch: primary.map_or(0, |(_, copy)| copy.epoch),
        primary: primary.map(|(node, _)| state.node_name(node)),
        position: primary.map_or(0, |(_, copy)| copy.sequence),
        replicas,
        want: 0,
        placed: record.placement.replicas.iter().map(|node| state.node_name(*node)).collect(),
        witness: record.witness.map(|node| state.node_name(node)),
        archive: archive(database, record, state, view),
        scrub: scrub(record, view),
    }
}

/// The last scrub, whoever was the primary then.
fn scrub(record: &ShardRecord, view: &View) -> Option<ScrubStatus> {
    let told = view.soft.keys().filter_map(|node| view.copy(*node, record.group)?.scrub.as_ref());
    told.max_by_key(|scrub| scrub.id).cloned()
}

/// The archive that is asked for, and what its writer tells.
fn archive(
    database: &str,
    record: &ShardRecord,
    state: &State,
    view: &View,
) -> Option<DatabaseArchive> {
    let setting = state.databases.get(database)?.archive.as_ref()?;
    let told = view.archive(record.group).filter(|(_, told)| told.dir == setting.dir);
    let (node, told) = told.unzip();
    let told = told.cloned().unwrap_or_default();
    let is_complete = told.complete_ms > 0;
    Some(DatabaseArchive {
        dir: setting.dir.clone(),
        node: node.map(|node| state.node_name(node)),
        position: told.sequence,
        at_ms: told.at_ms,
        age_ms: is_complete.then(|| view.now_ms.saturating_sub(told.complete_ms)),
        base_ms: told.base_ms,
        gaps: told.gaps,
        problem: told.problem,
    })
}

/// Those that have lost a majority of their copies for good.
pub fn warnings(state: &State, view: &View) -> Vec<String> {
    let mut warnings = Vec::new();
    for database in state.databases.values().filter(|store| store.staging.is_none()) {
        for (number, shard) in &database.shards {
            if recovery::needs_operator(shard, state, view) {
                warnings.push(format!(
                    "a majority of the replicas of {}/{number} is lost: it cannot accept writes; \
                     {}",
                    database.name,
                    recovery::advice(&database.name, *number)
                ));
            }
        }
    }
    warnings
}
