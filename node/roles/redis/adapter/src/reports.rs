//! Findings for `ctl doctor`, and metrics.

use rung_admin::prometheus::{counter, gauge};
use rung_api::soft::RedisStatus;
use rung_api::{Finding, RedisInfo, Severity};
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::finding;

pub const CHECK: &str = "redis";
const WARN_MEMORY_PERCENT: u64 = 90;

pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut findings: Vec<_> =
        crate::requests::list(state, view).iter().filter_map(memory).collect();
    for (node, soft) in view.soft.iter().filter(|(node, _)| view.is_up(**node)) {
        for RedisStatus { app, problem, .. } in &soft.redis {
            let Some(problem) = problem else { continue };
            let message = format!("the Redis of {app} on {}: {problem}", state.node_name(*node));
            let finding = finding(Severity::Problem, CHECK, message, "`ctl logs redis`");
            findings.push(
                finding.of_store(&StoreKind::Redis.name_for(app)).on_node(&state.node_name(*node)),
            );
        }
    }
    findings
}

fn memory(RedisInfo { app, limit, usage, .. }: &RedisInfo) -> Option<Finding> {
    let bytes = usage.as_ref()?.bytes;
    let (severity, what) = match bytes.saturating_mul(100).checked_div(*limit)? {
        _ if bytes > *limit => (Severity::Problem, "is full, and refuses new data".to_owned()),
        ..WARN_MEMORY_PERCENT => return None,
        percent => (Severity::Warning, format!("uses {percent}% of its memory")),
    };
    let next = "delete keys, or raise `[redis] memory` and deploy";
    let message = format!("the Redis of {app} {what}");
    Some(finding(severity, CHECK, message, next).of_store(&StoreKind::Redis.name_for(app)))
}

pub fn metrics(replicas: &[RedisStatus], out: &mut String) {
    type Value = fn(&RedisStatus) -> u64;
    let families: [(&str, &str, Value); 6] = [
        ("rung_redis_primary", "Whether this replica is the primary.", |it| it.primary.into()),
        ("rung_redis_keys", "Keys in this replica.", |it| it.keys),
        ("rung_redis_memory_bytes", "Memory that the keys use.", |it| it.bytes),
        ("rung_redis_log_bytes", "Size of the snapshot and the log.", |it| it.log_bytes),
        ("rung_redis_clients", "Clients of this replica.", |it| it.clients),
        ("rung_redis_commands_total", "Commands since it became the primary.", |it| it.commands),
    ];
    for (name, help, value) in families.into_iter().filter(|_| !replicas.is_empty()) {
        let begin = if name.ends_with("_total") { counter } else { gauge };
        replicas.iter().fold(begin(out, name, help), |family, replica| {
            family.count(&[("app", &replica.app)], value(replica))
        });
    }
}
