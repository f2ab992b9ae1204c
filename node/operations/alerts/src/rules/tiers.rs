//! The rules `store-down` and `role-down`.

use rung_api::soft::CopyState;
use rung_control_plane::queries::roles::owners;
use rung_control_plane::state::rules::rules;
use rung_control_plane::state::{DatabaseRecord, Pin, ShardRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_proto::Role;

use super::{Breach, Verdict, Verdicts};

pub(super) fn stores(state: &State, view: &View) -> Verdicts {
    let judge = |store: &DatabaseRecord| {
        let name = &store.name;
        let failure = store.shards.values().find_map(|it| shard_failure(it, state, view));
        let verdict = match failure.or_else(|| redis_failure(store, state, view)) {
            None => Verdict::Clear(format!("the store {name} accepts writes")),
            Some(_) if store.postgres.paused || state.is_incomplete_restore(store) => return None,
            Some(failure) => Verdict::Breached(Breach {
                summary: format!("the store {name} {failure}"),
                app: state.apps.get(store.owner()).map(|app| app.name.clone()),
                ..Breach::default()
            }),
        };
        Some((name.clone(), verdict))
    };
    state.databases.values().filter(|store| !store.is_inactive()).filter_map(judge).collect()
}

/// A replica on a node that is down is left to `node-down`.
fn shard_failure(shard: &ShardRecord, state: &State, view: &View) -> Option<String> {
    let stopped = view.replicas(shard.group).find(|(node, replica)| {
        matches!(replica.state, CopyState::Stopped | CopyState::Broken) && view.is_up(*node)
    });
    let (what, culprit) = match view.primary(shard.group) {
        Some((_, primary)) if primary.state == CopyState::Serving && primary.problem.is_none() => {
            ("has a failed replica", Some(stopped?))
        }
        primary => ("cannot accept writes", primary.or(stopped)),
    };
    let cause = culprit.and_then(|(node, replica)| {
        Some(format!("on {}, {}", state.node_name(node), replica.problem.as_ref()?))
    });
    Some(format!("{what}: {}", cause.as_deref().unwrap_or("it has no primary")))
}

/// A keyspace can fail although its log is writable.
fn redis_failure(store: &DatabaseRecord, state: &State, view: &View) -> Option<String> {
    let app = state.apps.get(store.owner()).filter(|_| store.kind == StoreKind::Redis)?;
    let limit = app.manifest()?.redis?.memory_bytes;
    view.soft.iter().filter(|(node, _)| view.is_up(**node)).find_map(|(node, soft)| {
        let replica = soft.redis.iter().find(|replica| replica.app == app.name)?;
        match &replica.problem {
            Some(problem) => Some(format!("is failing on {}: {problem}", state.node_name(*node))),
            None => (replica.bytes > limit).then(|| "is full, and refuses new data".to_owned()),
        }
    })
}

/// The subject is the role, so that one alert follows a role that fails on each node in turn.
pub(super) fn roles(state: &State, view: &View) -> Verdicts {
    let judge = |role: Role| {
        let mut up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
        let failure = up.find_map(|(node, soft)| {
            let closed = soft.closed_ports.iter().map(|(role, finding)| (role, &finding.message));
            let broken = soft.broken_roles.iter().map(|(role, why)| (role, why));
            let (_, why) = closed.chain(broken).find(|(failed, _)| **failed == role)?;
            let node = state.node_name(*node);
            Some((format!("{role} is failing on {node}: {why}"), Some(node)))
        });
        let verdict = match failure.or_else(|| Some((unserved(role, state, view)?, None))) {
            Some((summary, node)) => {
                Verdict::Breached(Breach { summary, node, ..Breach::default() })
            }
            None => Verdict::Clear(format!("{role} is no longer failing")),
        };
        (role.to_string(), verdict)
    };
    Role::ALL.map(judge).into()
}

/// Describes a role that is needed and runs nowhere. Stores and processes have their own rules.
pub(crate) fn unserved(role: Role, state: &State, view: &View) -> Option<String> {
    let is_needed = match role {
        Role::Cache => state.apps.values().any(|app| app.cache().is_some()),
        // A cluster behind an external DNS or proxy may exclude the role from every node.
        _ => {
            rules(role).faces_clients
                && state.pool_size(role) > 0
                && state.nodes.keys().any(|node| state.pin(*node, role) != Some(Pin::Exclude))
        }
    };
    let serves = |node| view.is_up(node) && view.serves(node, role);
    (is_needed && !owners(role, state, view).into_iter().any(serves))
        .then(|| format!("no running node serves the role {role}"))
}
