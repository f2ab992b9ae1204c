//! Publishes the replicas' state: to other nodes as soft state, and to this node's SQL port.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_api::soft::{CopyKind, CopyState, CopyStatus, LogPlace, PostgresServer};
use rung_control_plane::queries::databases::postgres::copies;
use rung_control_plane::state::ShardRecord;
use rung_control_plane::{State, View};
use rung_postgres::{Defect, Doing};
use rung_postgres_proxy::{PostgresPlace, ReadTargets};
use rung_proto::{GroupId, NodeId};
use rung_runtime::set_if_different;
use rung_storage::supervisor::Observed;

use crate::member::Member;
use crate::member::handle::{Replicas, replica_name, shards};
use crate::member::recover;

/// Returns a view that includes the update.
pub fn publish(replicas: &Replicas) -> Observed {
    let state = &replicas.host.control.state();
    let (mut servers, mut statuses) = (Vec::new(), Vec::new());
    for (database, number, shard) in shards(state) {
        let snapshot = replicas.snapshot(&replica_name(&database.name, number));
        let sealed =
            snapshot.accepted.and_then(|it| recover::status(&database.name, number, shard, &it));
        let open =
            snapshot.member.as_ref().and_then(|it| status(&database.name, number, shard, it));
        let restarting = snapshot.restarting.filter(|it| generation(shard, it.group).is_some());
        if snapshot.member.as_ref().is_some_and(|it| it.report().defect == Some(Defect::Damage)) {
            let is_rebuilt = !rung_control_plane::queries::storage::needs_replica(
                replicas.host.id,
                shard,
                &replicas.host.view(),
            );
            replicas.host.report_damage(
                &database.name,
                "bad checksum or truncated file",
                is_rebuilt,
            );
        }
        statuses.extend(sealed.or(open).or(restarting));
        servers.extend(snapshot.member.filter(|it| it.group.id() == shard.group).and_then(server));
    }
    replicas.host.soft.update(|mine| mine.postgres_servers = servers);
    replicas.storage.report_external(statuses);
    let now = Observed::now(&replicas.host);
    let places = shards(&now.state).map(|(database, number, shard)| {
        let name = replica_name(&database.name, number);
        let place = place(replicas, &name, shard, &now.state, &now.view);
        let is_closed = database.postgres.paused || database.is_inactive();
        (name, if is_closed { without_clients(place) } else { place })
    });
    set_if_different(&replicas.places, Arc::new(places.collect()));
    now
}

/// The status of a replica whose actor is stopping. A recovery must still wait for it, so it is
/// not simply omitted.
pub fn restarting(state: &State, member: &Member) -> Option<CopyStatus> {
    let last = shards(state)
        .find_map(|(database, number, shard)| status(&database.name, number, shard, member))?;
    Some(CopyStatus {
        kind: CopyKind::Replica,
        state: CopyState::Stopped,
        lag_ms: None,
        problem: Some("it is restarting".to_owned()),
        archive: None,
        ..last
    })
}

fn server(member: Member) -> Option<PostgresServer> {
    let major = member.files.borrow().major?;
    let (settings, immovable) = (member.report().settings, member.server.immovable_tables());
    Some(PostgresServer { group: member.group.id(), major, settings, immovable })
}

/// The generation of a group, unless it has ended.
fn generation(shard: &ShardRecord, group: GroupId) -> Option<u64> {
    let next = shard.recovery.as_ref().filter(|next| next.group == group);
    next.map(|next| next.generation).or((shard.group == group).then_some(shard.generation))
}

fn status(database: &str, number: u32, shard: &ShardRecord, member: &Member) -> Option<CopyStatus> {
    let generation = generation(shard, member.group.id())?;
    let (report, raft) = (member.report(), member.group.status().borrow().clone());
    let abstains = report.is_stale || member.group.abstains();
    let (kind, state) = match (&report.doing, &report.problem) {
        (Doing::Leads { .. }, _) => (CopyKind::Primary, CopyState::Serving),
        (Doing::Follows { .. }, _) if !abstains => (CopyKind::Replica, CopyState::Serving),
        (_, None) => (CopyKind::Replica, CopyState::CatchingUp),
        (_, Some(_)) => (CopyKind::Replica, CopyState::Stopped),
    };
    let term = member.term();
    let last = term.as_ref().filter(|_| member.files.borrow().is_complete);
    Some(CopyStatus {
        kind,
        state,
        epoch: term.as_ref().map_or(0, |term| term.number),
        sequence: report.position,
        lag_ms: (kind == CopyKind::Primary).then_some(0),
        voters: raft.voters.into_iter().collect(),
        learners: raft.learners.into_iter().collect(),
        is_unfit: kind == CopyKind::Replica && report.defect.is_some(),
        blocker: report.blocker,
        is_changing: raft.changing,
        problem: report.problem.or(report.defect.map(|it| it.to_string())),

        last: last.map(|it| LogPlace { term: it.timeline.into(), index: report.position }),

        archive: member.archive.borrow().clone(),
        abstains,
        ..CopyStatus::stopped(database, number, member.group.id(), generation)
    })
}

/// Where the SQL port sends the clients of a database.
fn place(
    replicas: &Replicas,
    database: &str,
    shard: &ShardRecord,
    state: &State,
    view: &View,
) -> PostgresPlace {
    let me = replicas.host.id;
    // By name: after a rename, the previous name's actor has the group open and is closing it.
    let member = replicas.snapshot(database).member.filter(|it| it.group.id() == shard.group);
    let socket = || replicas.home(shard.group).socket();
    let term = member.as_ref().and_then(Member::term);
    let term = term.filter(|term| term.node == me && term.fork.is_some());
    let doing = member.as_ref().map(|member| member.report().doing);
    let leads = matches!(doing, Some(Doing::Leads { .. }));
    let follows = matches!(doing, Some(Doing::Follows { .. })) && shard.founded;
    let is_fit = member.as_ref().is_some_and(|member| member.report().defect.is_none());
    let lease = member.map(|member| member.lease);
    let primary = view.primary(shard.group).filter(|_| shard.founded);
    let assigned = &copies(shard, state, view) - &shard.placement.leaving;
    let problem = match (shard.founded, primary) {
        (false, _) => Some("it is being created"),
        (true, None) => Some("it has no primary"),
        (true, Some(_)) => None,
    };
    let streaming = streaming_replicas(me, shard.group, &assigned, view);
    PostgresPlace {
        group: shard.group,
        follows: match doing {
            Some(Doing::Follows { term }) => Some(term),
            _ => None,
        },
        read_targets: read_targets(me, database, shard, &streaming, state, view)
            .map(std::sync::Arc::new),
        node: primary.map(|(node, _)| node),
        socket: term.as_ref().map(|_| socket()),
        term: term.map_or(0, |term| term.number),
        // A partitioned primary would serve stale reads.
        serves: leads && shard.founded && lease.as_ref().is_some_and(|lease| lease.holds()),
        lease,
        problem,
        // Sessions leave a replica that is moving away before its server stops.
        reads_at: match follows && is_fit && assigned.contains(&me) {
            // Only a primary can reach the other shards.
            _ if shard.citus_major.is_some() => None,
            true => Some(me),

            false => nearby_replica(me, streaming, state),
        },
        copy: follows.then(socket),
        sharded: shard.citus_major.is_some(),
    }
}

/// Sessions leave between transactions and wait, as in a failover. Replication continues.
fn without_clients(place: PostgresPlace) -> PostgresPlace {
    let problem = Some("it is paused for an upgrade");
    PostgresPlace {
        node: None,
        serves: false,
        problem,
        reads_at: None,
        copy: None,
        read_targets: None,
        ..place
    }
}

/// The replica that a node without one reads from: in its own data center if possible, and
/// spread over the replicas.
fn nearby_replica(me: NodeId, streaming: Vec<NodeId>, state: &State) -> Option<NodeId> {
    let dc = |node: NodeId| state.nodes.get(&node).map(|node| &node.dc);
    streaming.into_iter().min_by_key(|node| (dc(*node) != dc(me), node.0 ^ me.0))
}

/// The reachable replicas that follow the current primary.
fn streaming_replicas(
    me: NodeId,
    group: GroupId,
    assigned: &BTreeSet<NodeId>,
    view: &View,
) -> Vec<NodeId> {
    let Some((_, primary)) = view.primary(group) else { return Vec::new() };
    let streaming = (CopyKind::Replica, CopyState::Serving, primary.epoch);
    let is_streaming = |node: &NodeId| {
        view.reaches(me, *node)
            && view.copy(*node, group).is_some_and(|it| !it.is_unfit)
            && view.copy(*node, group).is_some_and(|it| (it.kind, it.state, it.epoch) == streaming)
    };
    assigned.iter().copied().filter(is_streaming).collect()
}

/// The servers for `[db] reads = "replicas"`: those in this node's data center, if it has any.
fn read_targets(
    me: NodeId,
    database: &str,
    shard: &ShardRecord,
    streaming: &[NodeId],
    state: &State,
    view: &View,
) -> Option<ReadTargets> {
    let db = state.apps.get(database)?.manifest()?.db?;
    if !db.replica_reads || shard.citus_major.is_some() {
        return None;
    }
    let (primary, term) = view.primary(shard.group).map_or((me, 0), |(node, it)| (node, it.epoch));
    let dc = |node: &NodeId| state.nodes.get(node).map(|node| &node.dc);
    let has_local = streaming.iter().chain([&primary]).any(|node| dc(node) == dc(&me));
    let is_near = |node: &NodeId| !has_local || dc(node) == dc(&me);
    let setting = state.databases.get(database)?.postgres.settings.get("max_connections");
    let max_connections =
        setting.and_then(|it| it.parse().ok()).unwrap_or(rung_postgres::MAX_CONNECTIONS);
    Some(ReadTargets {
        group: shard.group,
        term,
        primary,
        in_transactions: db.transaction_reads,
        includes_primary: is_near(&primary),
        replicas: streaming.iter().copied().filter(is_near).collect(),
        // Pools for `DATABASE_REPLICA_URL` may take three quarters.
        max_sessions: (max_connections as usize / 5 / state.nodes.len().max(1)).max(2),
    })
}
