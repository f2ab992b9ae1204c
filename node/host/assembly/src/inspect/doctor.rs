//! `ctl doctor`: what could be wrong, looked at from this node.

pub(crate) mod ports;

use std::time::Duration;

use futures_util::future::{join, join_all};
use rung_api::{Finding, NodeState, Severity, store_owner};
use rung_control_plane::queries::links::CutLinks;
use rung_control_plane::queries::losses::FailureDomain;
use rung_control_plane::queries::operators::isolation_finding;
use rung_control_plane::{State, View};
use rung_host::cluster::clocks;
use rung_host::machine::clock::now_ms;
use rung_host::machine::listening::{self, Kernel};
use rung_host::machine::timing::Timing;
use rung_host::{Host, finding};
use rung_proto::Role;

use crate::node::Node;

const MEMORY_SHARE: f64 = 0.05;
const CERTIFICATE_DAYS: u64 = 3;

/// Every check, the worst first.
pub async fn examine(running: &Node, view: &View) -> Vec<Finding> {
    let node = &running.host;
    let state = node.control.state();
    let live = join_all(running.roles.iter().map(|role| role.live_findings()));
    let (mut findings, live) = join(clocks::findings(&node.cluster(), &state, view), live).await;
    findings.extend(live.into_iter().flatten());
    let (known, ports) = (without_requests(running, view), ports::closed(running, &state, view));
    let mut warnings = running.status_without_ports(view).warnings;
    let is_cause = |it: &&Finding| matches!(it.check.as_str(), "links" | "storage");
    warnings.retain(|warning| known.iter().filter(is_cause).all(|it| it.message != *warning));
    findings.extend(known);
    findings.extend(ports::conflicts(running, &state, &ports).await);
    for warning in warnings {
        findings.push(finding(Severity::Warning, "redundancy", warning, "`ctl status`"));
    }
    let lost = FailureDomain::ALL.into_iter().filter_map(|it| it.lost_tolerance(&state, view));
    for lost in lost.filter(|it| !it.is_transient) {
        let next = format!("`ctl can-lose {}`, then `ctl rebalance` or `ctl move`", lost.name);
        findings.push(finding(Severity::Warning, "tolerance", lost.summary, &next));
    }
    if let Some(split) = rung_control_plane::queries::losses::split_majorities(&state, view) {
        let next = "add a node in a third data center, or `ctl move` the majorities into one";
        findings.push(finding(Severity::Warning, "tolerance", split, next));
    }
    if findings.iter().all(|finding| finding.severity == Severity::Ok) {
        let noun = if state.nodes.len() == 1 { "node" } else { "nodes" };
        let message = format!("{} {noun}, no problems found", state.nodes.len());
        findings.push(finding(Severity::Ok, "cluster", message, ""));
    }
    rank(&mut findings, &ports);
    findings
}

/// Marks the problems as present failures, and sorts the worst first.
pub(super) fn rank(findings: &mut [Finding], ports: &[Finding]) {
    findings.sort_by_cached_key(|it| {
        let check = if ports.contains(it) { "ports" } else { it.check.as_str() };
        (std::cmp::Reverse(it.severity), causal_order(check))
    });
    for finding in findings {
        finding.failing |= finding.severity == Severity::Problem;
    }
}

/// The checks that need only what this node already knows, so that the status can afford them.
pub(super) fn without_requests(running: &Node, view: &View) -> Vec<Finding> {
    let (node, mut findings) = (&running.host, Vec::new());
    let state = node.control.state();
    for outage in CutLinks::of(view).outages(&state) {
        let next = "both nodes are up; check the route and the firewall between their mesh ports";
        findings.push(finding(Severity::Problem, "links", outage.summary, next));
    }
    for fault in rung_control_plane::queries::storage::faults(&state, view) {
        findings.push(fault.finding.clone().on_node(&state.node_name(fault.node)));
    }
    for record in state.nodes.values() {
        let name = &record.name;
        let seen = view.members.get(&record.id).map(|member| member.state);
        if seen != Some(NodeState::Alive) {
            let word =
                seen.map_or("unknown".to_owned(), |state| format!("{state:?}").to_lowercase());
            let next = "start it, or run `ctl node rm` if it is permanently lost";
            let message = format!("{name} is {word}");
            findings.push(finding(Severity::Problem, "nodes", message, next).on_node(name));
        }
        let Some(soft) = view.soft.get(&record.id) else { continue };
        for (role, why) in &soft.broken_roles {
            let next =
                if *role == Role::Control { "`ctl explain data-corrupt`" } else { "`ctl logs`" };
            let message = format!("{role} is not running on {name}: {why}");
            findings.push(finding(Severity::Problem, "roles", message, next).on_node(name));
        }
        findings.extend(machine(name, &soft.host).into_iter().map(|it| it.on_node(name)));
        for limit in soft.limits.iter().filter(|_| view.is_up(record.id)) {
            let next = limit.remedy(name);
            let severity = limit.finding.as_ref().map_or(Severity::Warning, |it| it.severity);
            let found = finding(severity, "limits", limit.describe(name), &next);
            // The limits of one app or database are named `app-memory:APP` and so on.
            let app = limit.name.split_once(':').map(|(_, owner)| store_owner(owner).to_owned());
            findings.push(Finding { app, ..found }.on_node(name).failing_if(limit.is_reached));
        }
    }
    findings.extend(ports::closed(running, &state, view));
    findings.extend(control(&state, view));
    findings.extend(lost_data_centers(&state, view));
    findings.extend(rung_control_plane::queries::regions::findings(&state, view));
    for shortage in rung_control_plane::decisions::scheduler::shortages(&state, view) {
        let next =
            "free disk space (for Redis, memory) on a node without that replica, or add a node";
        findings.push(finding(Severity::Problem, "placement", shortage, next));
    }
    findings.extend(isolation_finding(&state, view));
    findings.extend(rung_control_plane::queries::sandbox::finding(&state, view));
    findings.extend(rung_control_plane::queries::containers::finding(&state, view));
    findings.extend(rung_control_plane::state::store_variables::findings(&state));
    findings.extend(running.roles.iter().flat_map(|role| role.findings(&state, view)));
    findings.extend(running.subsystems.iter().flat_map(|it| it.findings(&state, view)));
    let timing = node.settings.timing();
    for link in node.mesh.peers() {
        let peer = state.node_name(link.node);
        findings.extend(link.rtt.and_then(|rtt| distance(node.name(), &peer, rtt, timing)));
    }
    findings.extend(listening::findings(&node.settings, &Kernel));
    findings.push(certificate(node).on_node(node.name()));
    findings
}

/// Sorts causes before their effects: a full disk stops a database, which crashes a worker.
fn causal_order(check: &str) -> u8 {
    match check {
        "storage" | "nodes" => 0,
        "control" | "links" | "clock" | "certificate" | "disk" | "memory" => 1,
        "ports" | "addresses" | "limits" => 2,
        "roles" => 3,
        "databases" | "shards" | "queues" | "redis" | "files" | "cache" => 4,
        "processes" | "sessions" | "statements" => 5,
        "errors" | "backlog" | "cron" => 6,
        "tolerance" | "redundancy" => 8,
        _ => 7,
    }
}

/// Data centers whose nodes are all down, and that the cluster has not failed over from.
fn lost_data_centers(state: &State, view: &View) -> Vec<Finding> {
    let is_lost = |dc: &String| {
        let nodes = || state.nodes.values().filter(|node| node.dc == *dc);
        nodes().all(|node| view.is_gone(node.id, 0)) && nodes().any(|node| !node.draining)
    };
    let lost = |dc: String| {
        let next = format!("start its nodes; if they stay down, run `ctl failover {dc}`");
        finding(Severity::Problem, "nodes", format!("the data center {dc} is down"), &next)
    };
    state.data_centers().into_iter().filter(is_lost).map(lost).collect()
}

/// A control group that has lost its majority.
fn control(state: &State, view: &View) -> Option<Finding> {
    let lost: Vec<String> = view
        .voters
        .iter()
        .filter(|voter| !view.is_up(**voter))
        .map(|voter| state.node_name(*voter))
        .collect();
    let (noun, verb) = if lost.len() == 1 { ("voter", "is") } else { ("voters", "are") };
    let message =
        format!("nothing can be changed: the control {noun} {} {verb} down", lost.join(" "));
    let next = "start the voters; if they are permanently lost, `ctl recover --all` reports what \
         would be lost";
    let majority_is_lost = lost.len() * 2 >= view.voters.len() && !lost.is_empty();
    majority_is_lost.then(|| finding(Severity::Problem, "control", message, next))
}

/// Free space under which a disk is a problem: a twentieth of it, but a large disk is not
/// full while there is room for hours of logs.
fn needed_disk(total: u64) -> u64 {
    (total / 20).clamp(1 << 30, 8 << 30)
}

fn machine(name: &str, host: &rung_api::soft::HostStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    let share = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
    let free = host.disk_available;
    if host.disk_total > 0 && free < needed_disk(host.disk_total) {
        findings.push(finding(
            Severity::Problem,
            "disk",
            format!("{name} has {} MiB of disk space left", free >> 20),
            "free space on the file system of its data directory",
        ));
    }
    if host.memory_total > 0 && share(host.memory_available, host.memory_total) < MEMORY_SHARE {
        findings.push(finding(
            Severity::Warning,
            "memory",
            format!("{name} has {} MiB of memory left", host.memory_available >> 20),
            "run fewer instances on the node, or add memory",
        ));
    }
    findings
}

/// A peer that is further away than leaders wait for answers.
fn distance(name: &str, peer: &str, rtt: Duration, timing: Timing) -> Option<Finding> {
    (rtt > timing.answer()).then(|| {
        finding(
            Severity::Warning,
            "links",
            format!(
                "a round trip from {name} to {peer} takes {} ms, and leaders time out after {} ms",
                rtt.as_millis(),
                timing.answer().as_millis()
            ),
            "set `rungd --round-trip` on all nodes to the longest round-trip time, up to 400ms",
        )
        .on_node(peer)
    })
}

fn certificate(node: &Host) -> Finding {
    let identity = node.identity();
    let now = now_ms();
    let (from, until) = (identity.not_before_ms(), identity.not_after_ms());
    let left_s = until.saturating_sub(now) / 1000;
    let lifetime = until.saturating_sub(identity.signed_ms());
    if until <= now || from > now {
        return finding(
            Severity::Problem,
            "certificate",
            format!("the certificate of {} is not valid now", node.name()),
            "check this machine's clock",
        );
    }
    // A renewal is due with a third of the life left; at a fifth it has failed.
    if until.saturating_sub(now) < lifetime / 5 && left_s < CERTIFICATE_DAYS * 86_400 {
        return finding(
            Severity::Warning,
            "certificate",
            format!("the certificate of {} expires in {left_s} s and was not renewed", node.name()),
            "`ctl status`: the control group must have a leader",
        );
    }
    let message = format!("the certificate of {} is valid for {} h", node.name(), left_s / 3600);
    finding(Severity::Ok, "certificate", message, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_nearly_full_by_its_size() {
        let host = |total: u64, free: u64| rung_api::soft::HostStatus {
            disk_total: total << 30,
            disk_available: free << 30,
            ..Default::default()
        };
        let told = |total, free| machine("n1", &host(total, free)).len();
        assert_eq!([told(100, 6), told(100, 4)], [0, 1]);
        assert_eq!([told(4000, 9), told(4000, 7)], [0, 1]);
        assert_eq!([told(10, 2), told(10, 0)], [0, 1]);
        assert_eq!(told(0, 0), 0, "not known yet");
    }

    #[test]
    fn a_peer_that_is_too_far_away_is_a_warning() {
        let timing = Timing::new(Duration::from_millis(150));
        let far = |ms| distance("n1", "n2", Duration::from_millis(ms), timing);
        assert_eq!(far(180), None);
        let message = far(310).expect("a finding").message;
        assert!(message.contains("from n1 to n2 takes 310 ms"), "{message}");
    }
}
