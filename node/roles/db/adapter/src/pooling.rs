//! Sizes the pools of PostgreSQL sessions, and reports when sessions run short.

mod actor;
mod budget;

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use rung_api::soft::{LimitStatus, SessionUse};
use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_db::Server;
use rung_host::finding;
use rung_host::machine::limits::Usage;

pub use self::actor::spec;
use self::budget::Budget;

pub const DEFAULT_MAX_CONNECTIONS: usize = 200;

pub fn max_connections(database: &DatabaseRecord) -> usize {
    let setting = database.postgres.settings.get("max_connections");
    setting.and_then(|value| value.parse().ok()).unwrap_or(DEFAULT_MAX_CONNECTIONS)
}

/// This node's pool size for each database whose app enables pooling. The actor `pools` overrides
/// the default sizes.
pub fn sizes(state: &State) -> HashMap<String, usize> {
    let size = |database: &DatabaseRecord| {
        let pool = state.apps.get(&database.name)?.manifest()?.db?.pool?;
        let share = Budget::transactions(max_connections(database)).equal_share(state.nodes.len());
        let size = pool.size.map_or(share, usize::from);
        Some((database.name.clone(), size))
    };
    state.sql_databases().filter_map(size).collect()
}

/// The use of `max_connections` by the database that is closest to it.
pub fn usage(state: &State, server: &Server) -> Option<Usage> {
    let databases = state.sql_databases().filter(|it| it.kind == StoreKind::Postgres);
    let all = databases.map(|it| (server.proxy.postgres_sessions(&it.name), max_connections(it)));
    let (used, max) = all.max_by_key(|(used, max)| used * 1000 / max)?;
    let usage = Usage::new(LimitStatus::POSTGRES, "max_connections", used as u64, max as u64);
    Some(Usage { refused: server.proxy.sessions_refused.load(Ordering::Relaxed), ..usage })
}

/// The sessions of the apps that would open more of them with each added instance.
pub fn autoscaled_sessions(state: &State, server: &Server) -> Vec<SessionUse> {
    let sessions = |database: &DatabaseRecord| {
        let app = state.apps.get(&database.name).filter(|app| app.scale(None).is_some())?;
        let (used, max) =
            (server.proxy.postgres_sessions(&app.name) as u32, max_connections(database) as u32);
        let is_unpooled = app.manifest()?.db?.pool.is_none();
        (is_unpooled && used > 0).then(|| SessionUse { database: app.name.clone(), used, max })
    };
    state.sql_databases().filter_map(sessions).collect()
}

/// This node's pinned clients. They are a warning once they fill the share that is left for them.
pub fn pinned(node: &str, state: &State, server: &Server) -> Vec<Finding> {
    let describe = |database: &DatabaseRecord| {
        let (name, pins) = (&database.name, server.proxy.pinned_clients(&database.name));
        let total = pins.iter().map(|(_, count)| *count).reduce(|all, more| all + more)?;
        let is_many = total * 4 * state.nodes.len().min(3) >= max_connections(database);
        let reasons = Vec::from_iter(pins.iter().map(|(why, count)| format!("{count} with {why}")));
        let message = format!("pinned clients of {name} on {node}: {}", reasons.join(", "));
        let severity = if is_many { Severity::Warning } else { Severity::Ok };
        let next = "release that state after use, or run DISCARD ALL";
        Some(finding(severity, "databases", message, next).of_store(name).on_node(node))
    };
    state.sql_databases().filter_map(describe).collect()
}

/// Warnings about apps that enable replica reads on a database that does not support them.
pub fn unused_replica_reads(state: &State) -> impl Iterator<Item = String> {
    state.sql_databases().filter_map(|database| {
        let name = &database.name;
        state.apps.get(name)?.manifest()?.db.filter(|db| db.replica_reads)?;
        let is_sharded = database.shards.values().any(|shard| shard.citus_major.is_some());
        (is_sharded || database.kind != StoreKind::Postgres).then(|| {
            format!("{name}: [db] reads has no effect, because it needs unsharded PostgreSQL")
        })
    })
}
