//! The conditions that end each step of an upgrade.

use rung_api::soft::CopyState;
use rung_api::{NodeState, StepState, UpgradePhase};
use rung_proto::{Code, Failure, GroupId, NodeId, OperationId, Role};

use crate::decisions::scheduler::processes::Layout;
use crate::queries::losses;
use crate::queries::progress::Progress;
use crate::queries::roles::{self, has_role};
use crate::queries::upgrade::{healthy_replicas, phase, successor, task};
use crate::queries::view::View;
use crate::state::operation::{OperationRecord, StepRecord};
use crate::state::rules::rules;
use crate::state::upgrade::{Baseline, UpgradeTask};
use crate::state::{State, name_servers};

/// The TTL of load balancers' addresses, plus time for the name servers to follow the state.
const DNS_EXPIRY_MS: u64 = 5_500;
/// After this time, primaries that have not returned stay where they are.
const RETURN_MS: u64 = 30_000;
const RESUME: &str = "fix the cause and run `ctl upgrade` again; it skips upgraded nodes";

pub(crate) fn progress(
    operation: &OperationRecord,
    step: &StepRecord,
    task: &UpgradeTask,
    state: &State,
    view: &View,
) -> Progress {
    let elapsed_ms = view.now_ms.saturating_sub(step.started_ms);
    let check = Check { operation: operation.id, elapsed_ms, state, view };
    match task {
        UpgradeTask::Stage { nodes, .. } => check.staged(nodes),
        UpgradeTask::Evacuate { node, allow_downtime } => check.evacuated(*node, *allow_downtime),
        UpgradeTask::Restart { node, baseline } => check.restarted(*node, baseline),
        UpgradeTask::Confirm { node } => check.confirmed(*node),
        UpgradeTask::ReturnPrimaries { node, groups } => check.returned(*node, groups),
        UpgradeTask::Recover => check.recovered(operation),
    }
}

/// The failure of a step that exceeded its time limit while it waited for `note`.
pub(crate) fn explain_timeout(step: &StepRecord, note: &str, state: &State) -> Failure {
    let seconds = step.budget_ms / 1000;
    let what = match task(step) {
        Some(UpgradeTask::Restart { node, .. }) => {
            let name = state.node_name(*node);
            format!("{name} did not become healthy within {seconds} s on the new binary")
        }
        _ => format!("the upgrade stopped after {seconds} s at the step {:?}", step.name),
    };
    Failure::new(Code::Unreachable, what).because(note).next(RESUME)
}

fn waiting_for(obstacle: Option<String>) -> Progress {
    obstacle.map_or(Progress::Reached, Progress::Waiting)
}

struct Check<'a> {
    operation: OperationId,
    /// Since the step began.
    elapsed_ms: u64,
    state: &'a State,
    view: &'a View,
}

impl Check<'_> {
    fn phase(&self, node: NodeId) -> Option<&UpgradePhase> {
        phase(self.operation, node, self.view).filter(|_| self.view.is_up(node))
    }

    fn failure(&self, node: NodeId) -> Option<Progress> {
        let name = self.state.node_name(node);
        let failure = match self.phase(node)? {
            UpgradePhase::Rejected(why) => {
                Failure::new(Code::Precondition, format!("{name} cannot use the binary"))
                    .because(why)
            }
            UpgradePhase::Restored(why) => {
                Failure::new(Code::Unreachable, format!("{name} restored its previous binary"))
                    .because(why)
            }
            _ => return None,
        };
        Some(Progress::Failed(failure.next(RESUME)))
    }

    fn staged(&self, nodes: &[NodeId]) -> Progress {
        if let Some(failed) = nodes.iter().find_map(|node| self.failure(*node)) {
            return failed;
        }
        let late = nodes.iter().filter(|node| self.phase(**node).is_none());
        let late: Vec<String> = late.map(|node| self.state.node_name(*node)).collect();
        waiting_for((!late.is_empty()).then(|| format!("waiting for {}", late.join(", "))))
    }

    fn evacuated(&self, node: NodeId, allow_downtime: bool) -> Progress {
        match self.phase(node) {
            Some(UpgradePhase::Installed) => Progress::Reached,
            Some(UpgradePhase::Staged) => waiting_for(
                self.node_on_trial()
                    .or_else(|| self.remaining_processes(node))
                    .or_else(|| self.remaining_primary(node))
                    .or_else(|| self.remaining_traffic(node))
                    .or_else(|| self.outage(node).filter(|_| !allow_downtime)),
            ),
            _ => self.failure(node).unwrap_or_else(|| self.not_reporting(node)),
        }
    }

    fn not_reporting(&self, node: NodeId) -> Progress {
        let name = self.state.node_name(node);
        Progress::Waiting(match self.view.is_up(node) {
            true => format!("waiting for {name}"),
            false => format!("{name} is down"),
        })
    }

    fn node_on_trial(&self) -> Option<String> {
        let mut up = self.view.soft.values().filter(|soft| self.view.is_up(soft.node));
        let soft = up.find(|soft| soft.upgrade.is_on_trial())?;
        Some(format!("{} is still changing its binary", self.state.node_name(soft.node)))
    }

    fn remaining_processes(&self, node: NodeId) -> Option<String> {
        let (state, view) = (self.state, self.view);
        let is_leaving = |role| roles::evacuated_node(role, state, view) == Some(node);
        let mut here = state.instances.values().filter(|it| it.node == node);
        let layout = Layout::new(state, view);
        let moving = here.find(|it| {
            let mut groups = layout.groups_of(&it.app).iter();
            is_leaving(it.role())
                && !state.apps.get(&it.app).is_some_and(|app| {
                    app.mounts_volume(it.process.as_deref())
                        || app
                            .own_files(it.process.as_deref())
                            .is_some_and(|files| files.node == node)
                })
                && groups.any(|group| group.process == it.process.as_deref() && group.unplaced == 0)
        });
        if let Some(instance) = moving {
            return Some(format!("moving the processes of {}", instance.app));
        }
        if let Some(run) = state.active_runs().find(|run| run.node == Some(node)) {
            return Some(format!("{} of {} is still running", run.kind, run.app));
        }
        let serves = view.soft.get(&node).is_some_and(|it| it.serving.contains(&Role::Cache));
        (is_leaving(Role::Cache) && (serves || state.owns(node, Role::Cache)))
            .then(|| "moving cache keys".to_owned())
    }

    fn remaining_primary(&self, node: NodeId) -> Option<String> {
        let can_move = |group| successor(group, node, self.state, self.view).is_some();
        let mut stores = self.state.databases.values();
        let store = stores.find(|store| store.shards.values().any(|it| can_move(it.group)))?;
        Some(format!("moving the primary of {}", store.name))
    }

    fn remaining_traffic(&self, node: NodeId) -> Option<String> {
        let is_shared =
            |role: Role| self.state.owns(node, role) && self.state.role(role).owners.len() > 1;
        let is_withdrawn =
            name_servers::has_domains(self.state) && (is_shared(Role::Lb) || is_shared(Role::Cdn));
        (is_withdrawn && self.elapsed_ms < DNS_EXPIRY_MS)
            .then(|| "waiting for cached DNS responses to expire".to_owned())
    }

    fn outage(&self, node: NodeId) -> Option<String> {
        let outages = losses::restart_outages(node, losses::Moment::Now, self.state, self.view);
        outages.first().map(|outage| format!("a restart is not safe yet: {outage}"))
    }

    fn restarted(&self, node: NodeId, baseline: &Baseline) -> Progress {
        match self.phase(node) {
            Some(UpgradePhase::Installed) => Progress::Reached,
            Some(UpgradePhase::Settled) => waiting_for(
                self.unhealthy_role(node, baseline)
                    .or_else(|| self.unhealthy_replica(node, baseline))
                    .or_else(|| self.unhealthy_app(node, baseline)),
            ),
            Some(UpgradePhase::Stopping) => Progress::Waiting("shutting down".to_owned()),
            Some(UpgradePhase::Started) => Progress::Waiting("started".to_owned()),
            _ => self.failure(node).unwrap_or_else(|| self.not_reporting(node)),
        }
    }

    fn unhealthy_role(&self, node: NodeId, baseline: &Baseline) -> Option<String> {
        let (state, view) = (self.state, self.view);
        if view.members.get(&node).is_none_or(|member| member.state != NodeState::Alive) {
            return Some("it does not respond to probes".to_owned());
        }
        let mut roles = Role::ALL.into_iter().filter(|it| !baseline.broken_roles.contains(it));
        roles.find_map(|role| {
            if view.is_broken(node, role) {
                return Some(format!("the {role} role keeps crashing"));
            }
            let is_expected = rules(role).faces_clients && has_role(node, role, state, view);
            (is_expected && !view.serves(node, role))
                .then(|| format!("the {role} role is not listening"))
        })
    }

    fn unhealthy_replica(&self, node: NodeId, baseline: &Baseline) -> Option<String> {
        let healthy = healthy_replicas(node, self.view);
        let is_missing = |group: GroupId| match self.view.primary(group) {
            // Its replica may have moved to another node while it was down.
            Some((_, primary)) => {
                let is_member = primary.voters.contains(&node) || primary.learners.contains(&node);
                primary.state != CopyState::Serving || (is_member && !healthy.contains(&group))
            }
            None => true,
        };
        let store = self.state.databases.values().find(|store| {
            let mut groups = store.shards.values().map(|shard| shard.group);
            groups.any(|group| baseline.replicas.contains(&group) && is_missing(group))
        })?;
        Some(format!("its replica of {} is not serving", store.name))
    }

    fn unhealthy_app(&self, node: NodeId, baseline: &Baseline) -> Option<String> {
        let (state, view) = (self.state, self.view);
        let mut layout = Layout::new(state, view);
        // Includes the processes that are about to return.
        layout.rebalance();
        let is_pending =
            |role: Role| !state.owns(node, role) && layout.owners(role).contains(&node);
        if is_pending(Role::Web) || is_pending(Role::Worker) {
            return Some("its processes have not returned yet".to_owned());
        }
        let dc = &state.nodes.get(&node)?.dc;
        let mut apps = state
            .apps
            .values()
            .filter(|app| app.target(dc).is_some() && !baseline.unhealthy_apps.contains(&app.name));
        let app = apps.find(|app| {
            layout.groups_of(&app.name).iter().any(|group| {
                let (wanted, here) = (layout.counts(group), group.instances.iter());
                let here: Vec<_> = here.filter(|it| it.node == node && !it.drain).collect();
                here.len() < wanted.get(&node).copied().unwrap_or(0) as usize
                    || here.iter().any(|it| !view.is_healthy(node, it.id))
            })
        })?;
        Some(format!("its processes of {} are not healthy", app.name))
    }

    fn confirmed(&self, node: NodeId) -> Progress {
        match self.phase(node) {
            Some(UpgradePhase::Installed) => Progress::Reached,
            _ => self.failure(node).unwrap_or_else(|| self.not_reporting(node)),
        }
    }

    fn returned(&self, node: NodeId, groups: &[GroupId]) -> Progress {
        let is_away = |group: &&GroupId| {
            self.view.copy(node, **group).is_some()
                && self.view.serving_primary(**group) != Some(node)
        };
        let away = groups.iter().filter(is_away).count();
        waiting_for((away > 0 && self.elapsed_ms < RETURN_MS).then(|| format!("{away} left")))
    }

    fn recovered(&self, operation: &OperationRecord) -> Progress {
        let failed = operation.steps.iter().find(|step| step.state == StepState::Failed);
        if let Some(UpgradeTask::Restart { node, .. } | UpgradeTask::Confirm { node }) =
            failed.and_then(task)
            && !(self.view.is_up(*node) && self.view.soft.contains_key(node))
        {
            return self.not_reporting(*node);
        }
        waiting_for(self.node_on_trial())
    }
}
