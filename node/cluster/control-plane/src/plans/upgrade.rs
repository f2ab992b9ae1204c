//! The plan of `ctl upgrade`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use rung_api::{Binary, UpgradeRequest};
use rung_proto::{Code, Failure, GroupId, NodeId};

use super::{Planned, STEP_MS, drain_step_ms, find_node, node_subject};
use crate::queries::view::View;
use crate::queries::{losses, upgrade};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::upgrade::{Baseline, KIND, UpgradeTask};
use crate::state::{NodeRecord, State};

const STAGE_MS: u64 = 900_000;
const HEALTH_TIMEOUTS_MS: RangeInclusive<u64> = 10_000..=86_400_000;

pub(super) fn plan(
    request: &UpgradeRequest,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    validate(request)?;
    if let Some(running) = upgrade::running(state) {
        let id = running.id;
        return Err(Failure::new(Code::OperationRunning, "an upgrade is in progress")
            .because(&running.summary)
            .next(format!("follow it with `ctl op watch {id}`, or run `ctl op cancel {id}`")));
    }
    let nodes = targets(request, state, view)?;
    if nodes.is_empty() {
        return Ok(None);
    }
    for node in &nodes {
        check_node(node, request, state, view)?;
    }
    let binary = request.binary.clone();
    let stage = UpgradeTask::Stage { binary, nodes: nodes.iter().map(|node| node.id).collect() };
    let mut steps = vec![step("distribute and check the binary".to_owned(), stage, STAGE_MS)];
    steps.extend(nodes.iter().flat_map(|node| node_steps(node, request, state, view)));
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    let subjects = names.iter().map(|name| node_subject(name));
    let recover = "restore the interrupted node; upgraded nodes keep the new binary".to_owned();
    let id = Binary::short_id(&request.binary.sha256);
    Ok(Some(NewOperation {
        kind: KIND.to_owned(),
        summary: format!("upgrade {} to the binary {id}", names.join(", ")),
        result: format!("the binary {id} is running on {}", names.join(", ")),
        subjects: subjects.chain([KIND.to_owned()]).collect(),
        initial: Vec::new(),
        steps,
        compensation: vec![step(recover, UpgradeTask::Recover, STEP_MS)],
    }))
}

fn validate(request: &UpgradeRequest) -> Result<(), Failure> {
    let Binary { sha256, size, .. } = &request.binary;
    let is_hex = sha256.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let problem = if sha256.len() != 64 || !is_hex {
        "the checksum must have 64 lowercase hexadecimal digits"
    } else if *size > Binary::MAX_BYTES || request.binary.architecture.len() > 32 {
        "the binary is too large"
    } else if !HEALTH_TIMEOUTS_MS.contains(&request.health_timeout_ms) {
        "the health timeout must be between 10 s and 24 h"
    } else {
        return Ok(());
    };
    Err(Failure::new(Code::Usage, problem))
}

/// The requested nodes that do not run the binary yet. The least important come first.
fn targets<'a>(
    request: &UpgradeRequest,
    state: &'a State,
    view: &View,
) -> Result<Vec<&'a NodeRecord>, Failure> {
    for name in &request.nodes {
        find_node(name, state)?;
    }
    let is_target = |node: &&NodeRecord| {
        let running = view.soft.get(&node.id).and_then(|soft| soft.upgrade.running.as_ref());
        (request.nodes.is_empty() || request.nodes.contains(&node.name))
            && running != Some(&request.binary.sha256)
    };
    let mut nodes: Vec<&NodeRecord> = state.nodes.values().filter(is_target).collect();
    nodes.sort_by_cached_key(|node| {
        let is_leader = view.leader == Some(node.id);
        let primaries = primaries(node.id, state, view).len();
        (is_leader, view.voters.contains(&node.id), primaries, std::cmp::Reverse(node.joined))
    });
    Ok(nodes)
}

fn check_node(
    node: &NodeRecord,
    request: &UpgradeRequest,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let (name, architecture) = (&node.name, &request.binary.architecture);
    if !view.is_up(node.id) {
        return Err(Failure::new(Code::Precondition, format!("{name} is down"))
            .next("start it, remove it, or select the other nodes with --node"));
    }
    if let Some(platform) = view.platform(node.id)
        && platform.split('-').next() != Some(architecture.as_str())
    {
        return Err(Failure::new(Code::Precondition, format!("the binary cannot run on {name}"))
            .because(format!("it is built for {architecture}, and the node is {platform}"))
            .next("use a build for that architecture, or select other nodes with --node"));
    }
    let outages = losses::restart_outages(node.id, losses::Moment::CaughtUp, state, view);
    if outages.is_empty() || request.allow_downtime {
        return Ok(());
    }
    Err(Failure::new(Code::Precondition, format!("restarting {name} would interrupt service"))
        .because(outages.join("; "))
        .next("add nodes or replicas, or accept a short outage with --allow-downtime"))
}

fn node_steps(
    record: &NodeRecord,
    request: &UpgradeRequest,
    state: &State,
    view: &View,
) -> Vec<StepRecord> {
    let (node, name) = (record.id, &record.name);
    let evacuate = UpgradeTask::Evacuate { node, allow_downtime: request.allow_downtime };
    let restart = UpgradeTask::Restart { node, baseline: baseline(node, state, view) };
    let mut steps = vec![
        step(
            format!("move primaries, processes, cache keys and traffic off {name}"),
            evacuate,
            drain_step_ms(state),
        ),
        step(
            format!("restart {name} and wait until it is healthy"),
            restart,
            request.health_timeout_ms,
        ),
        step(format!("keep the new binary on {name}"), UpgradeTask::Confirm { node }, STEP_MS),
    ];
    let mut groups = primaries(node, state, view);
    groups.retain(|group| upgrade::successor(*group, node, state, view).is_some());
    if !groups.is_empty() {
        let task = UpgradeTask::ReturnPrimaries { node, groups };
        steps.push(step(format!("move primaries back to {name}"), task, STEP_MS));
    }
    steps
}

fn step(name: String, task: UpgradeTask, budget_ms: u64) -> StepRecord {
    StepRecord::new(name, Work::Upgrade(Box::new(task)), budget_ms)
}

fn primaries(node: NodeId, state: &State, view: &View) -> Vec<GroupId> {
    let shards = state.databases.values().flat_map(|store| store.shards.values());
    let is_led = |group: &GroupId| view.primary(*group).is_some_and(|(it, _)| it == node);
    shards.map(|shard| shard.group).filter(is_led).collect()
}

fn baseline(node: NodeId, state: &State, view: &View) -> Baseline {
    let unhealthy =
        state.instances.values().filter(|it| !it.drain && !view.is_healthy(it.node, it.id));
    let unhealthy_apps: BTreeSet<String> = unhealthy.map(|it| it.app.clone()).collect();
    let broken = view.soft.get(&node).into_iter().flat_map(|soft| &soft.broken_roles);
    Baseline {
        unhealthy_apps: unhealthy_apps.into_iter().collect(),
        broken_roles: broken.map(|(role, _)| *role).collect(),
        replicas: upgrade::healthy_replicas(node, view),
    }
}
