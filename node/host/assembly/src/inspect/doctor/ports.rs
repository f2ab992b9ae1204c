//! Ports that are closed, or that will be when a role needs them.

use rung_api::{Finding, Severity};
use rung_control_plane::state::Pin;
use rung_control_plane::state::rules::rules;
use rung_control_plane::{State, View};
use rung_host::{PortOwner, finding};
use rung_proto::Role;

use crate::node::Node;

pub(crate) fn closed_here(node: &Node) -> Vec<(Role, Finding)> {
    let roles = node.roles.iter();
    roles.flat_map(|role| role.closed_ports().into_iter().map(|it| (role.role(), it))).collect()
}

/// The ports that the live nodes have failed to open.
pub(crate) fn closed(node: &Node, state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, soft) in view.soft.iter().filter(|(id, _)| view.is_up(**id)) {
        let closed =
            if *id == node.host.id { closed_here(node) } else { soft.closed_ports.clone() };
        for (role, port) in closed {
            let name = state.node_name(*id);
            let message = format!("{role} on {name}: {}", port.message);
            findings.push(Finding { message, ..port }.on_node(&name));
        }
    }
    findings
}

/// The ports of this node that another program uses, except those in `closed`.
pub(super) async fn conflicts(node: &Node, state: &State, closed: &[Finding]) -> Vec<Finding> {
    let (name, mut wanted) = (node.host.name(), Vec::new());
    for role in node.roles.iter() {
        let kind = role.role();
        if !rules(kind).faces_clients || state.pin(node.host.id, kind) != Some(Pin::Exclude) {
            wanted.extend(role.addresses().into_iter().map(|address| (kind, address)));
        }
    }
    wanted.retain(|(_, address)| {
        let is_about = |it: &Finding| {
            it.message.split(' ').any(|it| it.trim_end_matches(':') == address.to_string())
        };
        !closed.iter().any(|it| it.node.as_deref() == Some(name) && is_about(it))
    });
    let found = tokio::task::spawn_blocking(move || PortOwner::neighbors(wanted)).await;
    let found = found.unwrap_or_default().into_iter().map(|(role, address, owner)| {
        let message = format!("{role} on {name} will need {address}, which is in use by {owner}");
        let next = "stop that program, or move it to another port, before you use the role";
        finding(Severity::Warning, "ports", message, next).on_node(name)
    });
    found.collect()
}
