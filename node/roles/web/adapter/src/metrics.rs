//! What the processes did, as `/metrics` tells it.

use std::collections::BTreeMap;

use rung_admin::prometheus::{counter, gauge};
use rung_api::soft::{InstanceState, NodeSoftState};
use rung_control_plane::State;
use rung_proto::Role;
use rung_proto::run::Usage;
use rung_web::Metrics;

pub fn render(metrics: &Metrics, out: &mut String) {
    gauge(out, "rung_web_instances", "Instances on this node.")
        .count(&[("state", "all")], metrics.instances)
        .count(&[("state", "healthy")], metrics.instances_healthy);
    counter(out, "rung_web_starts_total", "Processes started.").count(&[], metrics.starts);
    counter(out, "rung_web_crashes_total", "Unexpected process exits.").count(&[], metrics.crashes);
    counter(out, "rung_web_failed_checks_total", "Health checks that failed.")
        .count(&[], metrics.failed_checks);
    counter(out, "rung_web_streams_total", "Streams from load balancers on other nodes.")
        .count(&[("outcome", "accepted")], metrics.streams_accepted)
        .count(&[("outcome", "refused")], metrics.streams_refused)
        .count(&[("outcome", "unreachable")], metrics.streams_unreachable);
}

/// The resource usage of this node's instances, and the number of its workers.
pub fn instances(node: &NodeSoftState, state: &State, out: &mut String) {
    type Value = fn(Usage) -> f64;
    let gauges: [(&str, &str, Value); 2] = [
        ("rung_web_instance_memory_bytes", "Memory of an instance.", |it| it.memory_bytes as f64),
        ("rung_web_instance_cpus", "CPUs that an instance uses.", |it| {
            f64::from(it.millicpus) / 1e3
        }),
    ];
    for (name, help, value) in gauges {
        let mut family = gauge(out, name, help);
        for instance in &node.instances {
            let Some(usage) = instance.usage else { continue };
            let (release, id) = (instance.release.to_string(), instance.id.to_string());
            let labels = [
                ("app", instance.app.as_str()),
                ("process", instance.process.as_deref().unwrap_or("web")),
                ("release", &release),
                ("instance", &id),
            ];
            family = family.value(&labels, value(usage));
        }
    }
    let mut workers: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    // A worker that is scaled to zero has a count too.
    for app in state.apps.values().filter(|_| state.owns(node.node, Role::Worker)) {
        workers.extend(app.workers.keys().map(|name| ((app.name.as_str(), name.as_str()), 0)));
    }
    for instance in node.instances.iter().filter(|it| it.state == InstanceState::Healthy) {
        if let Some(name) = &instance.process {
            *workers.entry((&instance.app, name)).or_default() += 1;
        }
    }
    let mut family = gauge(out, "rung_web_workers", "Healthy workers on this node.");
    for ((app, name), count) in workers {
        family = family.count(&[("app", app), ("process", name)], count);
    }
}
