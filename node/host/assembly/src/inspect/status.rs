//! The state and what is observed, as `ctl status` shows it.

use std::collections::BTreeMap;

use rung_api::{Cluster, ControlRole, Node, NodeState, Operation, RoleCount, Status, VERSION};
use rung_control_plane::decisions::formats;
use rung_control_plane::queries::links::CutLinks;
use rung_control_plane::queries::roles::{has_role, owners};
use rung_control_plane::state::rules::{Owners, rules};
use rung_control_plane::state::{NodeRecord, Pin};
use rung_control_plane::{State, View};
use rung_host::leader::requests::TWO_NODES;
use rung_proto::{NodeId, Role};

const FINISHED_OPERATIONS: usize = 10;

impl crate::node::Node {
    /// What `ctl status` shows. It waits for no other node.
    pub fn status(&self, view: &View) -> Status {
        let mut status = self.status_without_ports(view);
        status.failures.extend(crate::inspect::doctor::without_requests(self, view));
        crate::inspect::doctor::rank(&mut status.failures, &[]);
        status.failures.retain(|it| it.failing);
        let closed = crate::inspect::doctor::ports::closed(self, &self.host.control.state(), view);
        status.warnings.splice(..0, closed.into_iter().map(|it| it.message));
        status
    }

    /// For `ctl doctor`, in which a closed port is a problem instead of a warning.
    pub(crate) fn status_without_ports(&self, view: &View) -> Status {
        let state = self.host.control.state();
        let mut status = status(self.host.id, &state, view);
        for role in self.roles.iter() {
            role.status(&state, view, &mut status);
        }
        self.subsystems.iter().for_each(|it| it.status(&mut status));
        status
    }
}

/// The status without what roles add to it, as seen from node `me`.
pub fn status(me: NodeId, state: &State, view: &View) -> Status {
    let mut nodes: Vec<&NodeRecord> = state.nodes.values().collect();
    nodes.sort_by_key(|node| (node.joined, node.id));
    Status {
        version: VERSION,
        cluster: cluster(me, state, view),
        nodes: nodes.into_iter().map(|record| node(record, state, view)).collect(),
        apps: Vec::new(),
        db: Vec::new(),
        operations: operations(state),
        alerts: state.alert_status(view.now_ms),
        warnings: warnings(state, view),
        failures: Vec::new(),
    }
}

/// The control leader, unless it is down or has lost its majority. Raft reports it in both cases.
fn leader(view: &View) -> Option<NodeId> {
    let voters_up = view.voters.iter().filter(|voter| view.is_up(**voter)).count();
    view.leader.filter(|leader| view.is_up(*leader) && voters_up * 2 > view.voters.len())
}

fn cluster(me: NodeId, state: &State, view: &View) -> Cluster {
    let count = |want: usize, have: usize| RoleCount {
        want: u32::try_from(want).unwrap_or(u32::MAX),
        have: u32::try_from(have).unwrap_or(u32::MAX),
    };
    let mut roles = BTreeMap::new();
    for role in Role::ALL {
        let have = owners(role, state, view).len();
        let want = match rules(role).owners {
            Owners::Processes { .. } => have,
            Owners::Voters | Owners::Asked => state.pool_size(role),
        };
        roles.insert(role, count(want.min(state.nodes.len()), have));
    }
    let round_trips = rung_control_plane::queries::regions::round_trips(state, view).into_iter();
    let round_trips = round_trips.map(|(between, micros)| {
        let distant = !state.scheduling.regions.are_near(&between.0, &between.1);
        rung_api::RoundTrip { between, micros, distant }
    });
    Cluster {
        name: state.cluster.name.clone(),
        id: state.cluster.id,
        index: state.index,
        answered_by: state.node_name(me),
        leader: leader(view).map(|leader| state.node_name(leader)),
        roles,
        shares: state.shares.clone(),
        round_trips: round_trips.collect(),
        platforms: rung_control_plane::decisions::runs::platforms(state, view)
            .into_iter()
            .collect(),
    }
}

fn node(record: &NodeRecord, state: &State, view: &View) -> Node {
    let votes = view.voters.contains(&record.id);
    let has = |role: &Role| has_role(record.id, *role, state, view);
    let roles = Role::ALL.into_iter().filter(has).collect();
    let pinned = record.pins.iter().filter(|(_, pin)| **pin == Pin::Include);
    Node {
        name: record.name.clone(),
        id: record.id,
        dc: record.dc.clone(),
        address: record.mesh.to_string(),
        public: record.advertised(),
        // A member that was never heard of, or is forgotten, is down to us.
        state: view.members.get(&record.id).map_or(NodeState::Down, |member| member.state),
        roles,
        control: match (leader(view) == Some(record.id), votes) {
            (true, _) => ControlRole::Leader,
            (false, true) => ControlRole::Voter,
            (false, false) => ControlRole::Follower,
        },
        pinned: pinned.map(|(role, _)| *role).collect(),
        cordoned: record.cordoned,
        draining: record.draining,
        incarnation: record.incarnation.0,
        version: record.version.clone(),
    }
}

/// Those that run, and the last few that finished.
fn operations(state: &State) -> Vec<Operation> {
    let finished = state.operations.values().filter(|operation| operation.state.is_finished());
    let skip = finished.count().saturating_sub(FINISHED_OPERATIONS);
    let mut seen = 0;
    state
        .operations
        .values()
        .filter(|operation| {
            if operation.state.is_finished() {
                seen += 1;
                return seen > skip;
            }
            true
        })
        .map(rung_control_plane::state::operation::OperationRecord::to_api)
        .collect()
}

/// Single points of failure and what is not as wanted.
fn warnings(state: &State, view: &View) -> Vec<String> {
    let faults = rung_control_plane::queries::storage::faults(state, view).into_iter();
    let mut warnings = Vec::from_iter(faults.map(|fault| fault.finding.message.clone()));
    let up = |node: &&NodeId| view.is_up(**node);
    let voters_up = view.voters.iter().filter(up).count();
    if leader(view).is_none() {
        warnings.push("the control group has no leader: nothing can be changed".to_owned());
    }
    match view.voters.len() {
        0 => {}
        2 if state.nodes.len() == 2 => warnings.push(TWO_NODES.to_owned()),
        1 => warnings.push("one control voter: if it is lost, nothing can be changed".to_owned()),
        2 => warnings.push(
            "two control voters: if either is lost, nothing can be changed; add a node".to_owned(),
        ),
        count if voters_up * 2 <= count => {
            warnings.push(format!("control voters up: {voters_up} of {count}, no majority"));
        }
        count if voters_up < count => {
            warnings.push(format!("{voters_up} of {count} control voters are up"));
        }
        _ => {}
    }
    warnings.extend(CutLinks::of(view).outages(state).into_iter().map(|outage| outage.summary));
    warnings.extend(rung_control_plane::queries::restore::warnings(state));
    warnings.extend(rung_control_plane::queries::passwords::warnings(state));
    let waited_for = formats::waited_for(state, view);
    if !waited_for.is_empty() {
        warnings.push(format!(
            "the new features of {} are disabled until every node runs it: {}",
            env!("CARGO_PKG_VERSION"),
            waited_for.join("; ")
        ));
    }
    for role in Role::ALL {
        let least = rules(role).warn_below;
        match owners(role, state, view).iter().filter(up).count() {
            have if have >= least => {}
            0 => warnings.push(format!("no running node has the role {role}")),
            1 => warnings.push(format!("one node has {role}: a single point of failure")),
            have => warnings.push(format!("{have} nodes have {role}; {least} are recommended")),
        }
    }
    warnings
}
