//! `/metrics` of a node without its roles: the machine, the mesh, the log, control.

use rung_admin::prometheus::{Buckets, counter, gauge, histogram};
use rung_control_plane::View;
use rung_host::Host;

/// Appends everything in the Prometheus text format.
pub fn render(node: &Host, view: &View, out: &mut String) {
    host(node, out);
    cluster(node, view, out);
    log(node, out);
    mesh(node, out);
}

fn host(node: &Host, out: &mut String) {
    let host = node.soft.mine().host;
    gauge(out, "rung_host_cpu_busy", "CPU utilization across all cores, 0 to 1.")
        .value(&[], host.cpu);
    gauge(out, "rung_host_cores", "Number of CPU cores.").count(&[], u64::from(host.cores));
    gauge(out, "rung_host_memory_bytes", "Memory of the machine.")
        .count(&[("state", "total")], host.memory_total)
        .count(&[("state", "available")], host.memory_available);
    gauge(out, "rung_host_disk_bytes", "Disk space on the file system of the data directory.")
        .count(&[("state", "total")], host.disk_total)
        .count(&[("state", "available")], host.disk_available);
    counter(
        out,
        "rung_host_network_bytes_total",
        "Network traffic on all interfaces except loopback.",
    )
    .count(&[("direction", "received")], host.network_received)
    .count(&[("direction", "sent")], host.network_sent);
    gauge(out, "rung_process_resident_bytes", "Memory of rungd itself.")
        .count(&[], host.process_memory);
    gauge(out, "rung_process_scheduling_delay_seconds", "Expected wait of a core task for a CPU.")
        .value(&[], rung_sched::scheduling_delay().as_secs_f64());
}

fn cluster(node: &Host, view: &View, out: &mut String) {
    let state = node.control.state();
    gauge(out, "rung_control_index", "Index of the last control log entry applied on this node.")
        .count(&[], state.index);
    gauge(out, "rung_control_voters", "Voters of the control group.")
        .count(&[], view.voters.len() as u64);
    let leads = view.leader == Some(node.id);
    gauge(out, "rung_control_leader", "Whether this node leads the control group.")
        .count(&[], u64::from(leads));
    let mut members = gauge(out, "rung_members", "Nodes by membership state.");
    for word in ["Alive", "Suspect", "Down", "Left"] {
        let count = view.members.values().filter(|m| format!("{:?}", m.state) == word).count();
        members = members.count(&[("state", &word.to_lowercase())], count as u64);
    }
    let counters = node.membership.counters();
    counter(out, "rung_membership_suspicions_total", "Suspicions that this node raised.")
        .count(&[], counters.suspicions);
    counter(out, "rung_membership_declared_down_total", "Members this node declared down.")
        .count(&[], counters.declared_down);
    actors(node, out);
}

fn actors(node: &Host, out: &mut String) {
    let actors = node.actors.status();
    let with_inbox = || actors.iter().filter(|actor| actor.capacity > 0);
    let mut depth = gauge(out, "rung_actor_inbox_depth", "Messages waiting for an actor.");
    for actor in with_inbox() {
        depth = depth.count(&[("actor", label(actor))], actor.depth);
    }
    let mut capacity = gauge(out, "rung_actor_inbox_capacity", "Capacity of an actor's inbox.");
    for actor in with_inbox() {
        capacity = capacity.count(&[("actor", label(actor))], actor.capacity);
    }
    let mut handled =
        counter(out, "rung_actor_handled_total", "Messages that an actor has received.");
    for actor in actors.iter().filter(|actor| actor.capacity > 0 || actor.handled > 0) {
        handled = handled.count(&[("actor", label(actor))], actor.handled);
    }
    let mut restarts = counter(out, "rung_actor_restarts_total", "Restarts of an actor.");
    for actor in &actors {
        restarts = restarts.count(&[("actor", label(actor))], u64::from(actor.restarts));
    }
    counter(out, "rung_panics_total", "Panics in any actor, task or thread.")
        .count(&[], rung_runtime::panic_count());
}

/// Names are unique down to the children of roles. Deeper actors are labelled by their path.
fn label(actor: &rung_proto::ActorStatus) -> &str {
    if actor.path.matches('/').count() < 2 { &actor.name } else { &actor.path }
}

fn log(node: &Host, out: &mut String) {
    let stats = node.wal.stats();
    gauge(out, "rung_log_disk_bytes", "Total size of all log segment files.")
        .count(&[], stats.disk_bytes);
    gauge(out, "rung_log_live_bytes", "Size of the live data in the log segments.")
        .count(&[], stats.live_bytes);
    counter(out, "rung_log_entries_total", "Entries written.").count(&[], stats.entries);
    counter(out, "rung_log_batches_total", "Batches written, each with one sync.")
        .count(&[], stats.batches);
    let bounds: Vec<f64> =
        (0..stats.syncs.buckets.len() - 1).map(|power| (1u64 << power) as f64 / 1e6).collect();
    let buckets = Buckets {
        bounds: &bounds,
        counts: &stats.syncs.buckets,
        sum: stats.syncs.sum_micros as f64 / 1e6,
    };
    histogram(out, "rung_log_sync_seconds", "Duration of log syncs.").buckets(&[], buckets);
    counter(out, "rung_log_refused_full_total", "Writes refused because the disk was full.")
        .count(&[], stats.refused_full);
    let help = "Raft requests sent and responses received, except shared heartbeats.";
    let mut messages = counter(out, "rung_raft_messages_total", help);
    for group in node.consensus.groups() {
        let (name, id) = (&group.config().name, group.id().to_string());
        for (kind, count) in group.message_counts().filter(|(_, count)| *count > 0) {
            messages = messages.count(&[("store", name), ("group", &id), ("kind", kind)], count);
        }
    }
}

fn mesh(node: &Host, out: &mut String) {
    let state = node.control.state();
    let links = node.mesh.peers();
    let named: Vec<(String, _)> =
        links.iter().map(|link| (state.node_name(link.node), link)).collect();
    let mut sent = counter(out, "rung_mesh_sent_bytes_total", "Bytes sent to a peer.");
    for (name, link) in &named {
        sent = sent.count(&[("peer", name)], link.bytes_sent);
    }
    let mut received =
        counter(out, "rung_mesh_received_bytes_total", "Bytes received from a peer.");
    for (name, link) in &named {
        received = received.count(&[("peer", name)], link.bytes_received);
    }
    let mut rtt = gauge(out, "rung_mesh_rtt_seconds", "Round-trip time to a peer.");
    for (name, link) in &named {
        if let Some(time) = link.rtt {
            rtt = rtt.value(&[("peer", name)], time.as_secs_f64());
        }
    }
}
