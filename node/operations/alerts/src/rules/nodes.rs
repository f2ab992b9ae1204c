//! Rules about nodes: `node-down`, `link-down`, `disk-filling`, `limit-reached`, `storage-fault`,
//! and the end of `quorum-lost`.

use rung_api::{AlertRule, NodeState};
use rung_control_plane::queries::links::CutLinks;
use rung_control_plane::queries::losses::FailureDomain;
use rung_control_plane::state::NodeRecord;
use rung_control_plane::{State, View};

use super::{Breach, Verdict, Verdicts};

/// How many percentage points below the threshold `disk-filling` resolves.
const DISK_HYSTERESIS: u64 = 2;

pub(super) fn down(state: &State, view: &View) -> Verdicts {
    // A node that gossip has not reported yet, such as one that is joining, is listed as down
    // since the leader started.
    let leader = view.leader.and_then(|leader| view.members.get(&leader));
    let is_observed = |since_ms: &u64| leader.is_none_or(|leader| leader.since_ms != *since_ms);
    let judge = |node: &NodeRecord| {
        let (name, member) = (&node.name, view.members.get(&node.id)?);
        let verdict = match member.state {
            NodeState::Alive => Verdict::Clear(format!("{name} is up")),
            NodeState::Suspect => return None,
            // A drained node is stopped on purpose.
            NodeState::Down | NodeState::Left if node.draining => return None,
            NodeState::Down | NodeState::Left => Verdict::Breached(Breach {
                summary: format!("{name} in {} is down", node.dc),
                since_ms: Some(member.since_ms).filter(is_observed),
                node: Some(name.clone()),
                ..Breach::default()
            }),
        };
        Some((name.clone(), verdict))
    };
    state.nodes.values().filter_map(judge).collect()
}

pub(super) fn links(state: &State, view: &View) -> Verdicts {
    let firing = state.firing_alerts().filter(|alert| alert.rule == AlertRule::LinkDown);
    let clear = || Verdict::Clear("the nodes that are up can reach each other".to_owned());
    let mut verdicts: Verdicts = firing.map(|alert| (alert.subject.clone(), clear())).collect();
    for outage in CutLinks::of(view).outages(state) {
        let breach = Breach { summary: outage.summary, ..Breach::default() };
        verdicts.insert(outage.subject, Verdict::Breached(breach));
    }
    verdicts
}

pub(super) fn storage(state: &State, view: &View) -> Verdicts {
    let mut verdicts = Verdicts::new();
    for alert in state.firing_alerts().filter(|alert| alert.rule == AlertRule::StorageFault) {
        let node = alert.node.as_ref().and_then(|name| state.node_named(name));
        if let Some(node) = node.filter(|node| view.is_up(node.id)) {
            let reason = format!("{} no longer reports the fault", node.name);
            verdicts.insert(alert.subject.clone(), Verdict::Clear(reason));
        }
    }
    for fault in rung_control_plane::queries::storage::faults(state, view) {
        let (name, summary) = (state.node_name(fault.node), fault.finding.message.clone());
        let breach = Breach { summary, node: Some(name.clone()), ..Breach::default() };
        verdicts.insert(format!("{name}/{}", fault.kind), Verdict::Breached(breach));
    }
    verdicts
}

/// Rules are evaluated only with a quorum.
pub(super) fn quorum_restored(state: &State) -> Verdicts {
    let alerts = state.firing_alerts().filter(|alert| alert.rule == AlertRule::QuorumLost);
    let clear = || Verdict::Clear("a quorum of control voters is reachable again".to_owned());
    alerts.map(|alert| (alert.subject.clone(), clear())).collect()
}

/// A change in progress counts too: if it outlasts the rule's delay, it has stalled.
pub(super) fn tolerance(state: &State, view: &View) -> Verdicts {
    let judge = |domain: FailureDomain| {
        let noun = domain.noun();
        let verdict = match domain.lost_tolerance(state, view) {
            Some(lost) => Verdict::Breached(Breach { summary: lost.summary, ..Breach::default() }),
            None => Verdict::Clear(format!("no avoidable dependency on one {noun} remains")),
        };
        (noun.replace(' ', "-"), verdict)
    };
    FailureDomain::ALL.map(judge).into()
}

pub(super) fn disks(state: &State, view: &View, max_percent: u64) -> Verdicts {
    let judge = |node: &NodeRecord| {
        let (name, host) = (&node.name, view.soft.get(&node.id)?.host);
        let used = host.disk_total.saturating_sub(host.disk_available);
        let percent = used.saturating_mul(100).checked_div(host.disk_total)?;
        let free_gb = host.disk_available as f64 / 1e9;
        let summary = format!("the disk of {name} is {percent}% full ({free_gb:.1} GB free)");
        let verdict = if percent >= max_percent {
            Verdict::Breached(Breach { summary, node: Some(name.clone()), ..Breach::default() })
        } else if percent + DISK_HYSTERESIS < max_percent {
            Verdict::Clear(summary)
        } else {
            return None;
        };
        Some((name.clone(), verdict))
    };
    state.nodes.values().filter(|node| view.is_up(node.id)).filter_map(judge).collect()
}

/// A node publishes only the limits that need attention, so an absent one is clear.
pub(super) fn limits(state: &State, view: &View) -> Verdicts {
    let mut verdicts = Verdicts::new();
    for node in state.nodes.values().filter(|node| view.is_up(node.id)) {
        let Some(soft) = view.soft.get(&node.id) else { continue };
        let firing = state.firing_alerts().filter(|alert| alert.rule == AlertRule::LimitReached);
        for alert in firing.filter(|alert| alert.node.as_ref() == Some(&node.name)) {
            let reason = format!("{} is below the limit again", node.name);
            verdicts.insert(alert.subject.clone(), Verdict::Clear(reason));
        }
        for limit in &soft.limits {
            let next = limit.finding.as_ref().map(|finding| finding.next.clone());
            let next = next.unwrap_or_else(|| format!("raise {}", limit.option));
            let summary = format!("{}; {next}", limit.describe(&node.name));
            let breach = Breach { summary, node: Some(node.name.clone()), ..Breach::default() };
            verdicts.insert(format!("{}/{}", node.name, limit.name), Verdict::Breached(breach));
        }
    }
    verdicts
}
