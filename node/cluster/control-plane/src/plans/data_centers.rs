//! Plans for whole data centers: everything leaves one, and may come back.

use std::collections::BTreeMap;

use rung_api::Consent;
use rung_proto::{Code, Failure, Prefix, Role};

use super::{Planned, STEP_MS, drain_step_ms, no_candidate, node_subject, recovery};
use crate::queries::progress;
use crate::queries::roles::{self, has_role};
use crate::queries::view::View;
use crate::queries::volumes;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{NodeRecord, State, words};

/// Networks that can be near to data centers. They are in the state of every node.
const MOST_NETWORKS: usize = 10_000;

pub(super) fn nodes_in<'a>(dc: &str, state: &'a State) -> Result<Vec<&'a NodeRecord>, Failure> {
    let nodes: Vec<&NodeRecord> = state.nodes.values().filter(|node| node.dc == dc).collect();
    if nodes.is_empty() {
        let known = state.data_centers().join(", ");
        return Err(Failure::new(Code::NotFound, format!("there is no data center {dc}"))
            .because(format!("the data centers are {known}")));
    }
    Ok(nodes)
}

/// Refuses when nothing elsewhere could take over what a data center has.
fn refuse_last(dc: &str, nodes: &[&NodeRecord], state: &State, view: &View) -> Result<(), Failure> {
    let has = |role: &Role| nodes.iter().any(|node| has_role(node.id, *role, state, view));
    for role in Role::ALL.into_iter().filter(has) {
        if !roles::candidates(role, state, view).iter().any(|other| other.dc != dc) {
            let what = format!("no node outside {dc} can take over the {role} role");
            return Err(Failure::new(Code::NoCandidate, what)
                .because(no_candidate(role, state, view).why)
                .next("add a node in another data center first"));
        }
    }
    Ok(())
}

pub(super) fn drain(dc: &str, state: &State, view: &View) -> Result<Planned, Failure> {
    let nodes = nodes_in(dc, state)?;
    let is_done = |node: &&NodeRecord| node.draining && progress::is_empty(node.id, state, view);
    if nodes.iter().all(is_done) {
        return Ok(None);
    }
    refuse_last(dc, &nodes, state, view)?;
    // All of them at once: what leaves one of them must not go to the next.
    let leave = |node: &&NodeRecord| Command::SetDraining { node: node.id, on: true };
    let wait = |node: &&NodeRecord| {
        let what = format!("wait for {} to be empty", node.name);
        StepRecord::new(what, Work::NodeEmpty { node: node.id }, drain_step_ms(state))
    };
    let recoveries =
        nodes.iter().flat_map(|node| super::volumes::recovery_steps(node, state, view));
    Ok(Some(NewOperation {
        kind: "dc-drain".to_owned(),
        summary: format!("drain the data center {dc}"),
        result: format!("{dc} is drained"),
        subjects: nodes.iter().map(|node| node_subject(&node.name)).collect(),
        initial: nodes.iter().map(leave).collect(),
        steps: nodes.iter().map(wait).chain(recoveries).collect(),
        compensation: Vec::new(),
    }))
}

/// A drain, before which every store that has lost a majority begins a new generation. One
/// of which no copy is left stays as it is, for whoever has a backup.
pub(super) fn fail_over(
    dc: &str,
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let drain = drain(dc, state, view)?;
    let recovery = recovery::recover_surviving(consent, state, view)?;
    let mut planned = recovery.into_iter().chain(drain).reduce(recovery::joined);
    if let Some(operation) = &mut planned {
        volumes::FAILOVER.clone_into(&mut operation.kind);
        operation.summary = format!("fail over from {dc}");
        operation.result = format!("the cluster has failed over from {dc}");
        for outage in state.volumes.values().filter_map(|it| volumes::outage(it, state, view)) {
            operation.result += &format!("; warning: {}: {}", outage.what, outage.why);
        }
    }
    Ok(planned)
}

/// Shares new clients out. Without shares each is sent to the nearest data center again.
pub(super) fn split(shares: &BTreeMap<String, u32>, state: &State) -> Result<Planned, Failure> {
    for dc in shares.keys() {
        nodes_in(dc, state)?;
    }
    if !shares.is_empty() && shares.values().all(|share| *share == 0) {
        return Err(Failure::new(
            Code::Usage,
            "at least one data center must have a weight above 0",
        ));
    }
    if *shares == state.shares {
        return Ok(None);
    }
    let told = shares.iter().map(|(dc, share)| format!("{dc}={share}")).collect::<Vec<_>>();
    Ok(Some(NewOperation {
        kind: "dc-split".to_owned(),
        summary: match told.is_empty() {
            true => "send new clients to the nearest data center".to_owned(),
            false => format!("distribute new clients by weight: {}", told.join(" ")),
        },
        result: match told.is_empty() {
            true => "new clients are routed to the nearest data center".to_owned(),
            false => format!("new clients are distributed by weight: {}", told.join(" ")),
        },
        subjects: vec!["traffic".to_owned()],
        initial: vec![Command::SetShares { shares: shares.clone() }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

/// Says which clients are near to a data center.
pub(super) fn set_near(dc: &str, networks: &[Prefix], state: &State) -> Result<Planned, Failure> {
    nodes_in(dc, state)?;
    let mut networks = networks.to_vec();
    networks.sort_unstable();
    networks.dedup();
    let others = state.near.iter().filter(|(name, _)| *name != dc);
    let others: Vec<_> =
        others.flat_map(|(name, near)| near.iter().map(move |it| (it, name))).collect();
    if let Some((network, other)) = others.iter().find(|(it, _)| networks.binary_search(it).is_ok())
    {
        let what = format!("{network} is already routed to {other}");
        return Err(Failure::new(Code::Precondition, what)
            .next("remove the network from that data center first"));
    }
    if others.len() + networks.len() > MOST_NETWORKS {
        let what = format!("the limit is {MOST_NETWORKS} networks across all data centers");
        return Err(
            Failure::new(Code::Usage, what).next("merge adjacent networks into larger ones")
        );
    }
    if state.near.get(dc).map(Vec::as_slice).unwrap_or_default() == networks {
        return Ok(None);
    }
    Ok(Some(NewOperation {
        kind: "dc-near".to_owned(),
        summary: format!("route {} to {dc}", words::count(networks.len() as u64, "client network")),
        result: format!("{dc} has {}", words::count(networks.len() as u64, "client network")),
        subjects: vec!["traffic".to_owned()],
        initial: vec![Command::SetNear { dc: dc.to_owned(), networks }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

pub(super) fn undrain(dc: &str, state: &State) -> Result<Planned, Failure> {
    let mut nodes = nodes_in(dc, state)?;
    nodes.retain(|node| node.draining);
    if nodes.is_empty() {
        return Ok(None);
    }
    let back = |node: &&NodeRecord| Command::SetDraining { node: node.id, on: false };
    let commands = nodes.iter().map(back).collect();
    let new = NewOperation {
        kind: "dc-undrain".to_owned(),
        summary: format!("undrain the data center {dc}"),
        result: format!("{dc} accepts roles and instances again"),
        subjects: nodes.iter().map(|node| node_subject(&node.name)).collect(),
        initial: Vec::new(),
        steps: vec![StepRecord::new(
            format!("allow placement in {dc}"),
            Work::Apply(commands),
            STEP_MS,
        )],
        compensation: Vec::new(),
    };
    Ok(Some(super::nodes::canceling_drains(new, state)))
}
