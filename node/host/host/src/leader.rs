//! The leader's actor: reconciles the control state with what it observes, and moves voters.
//!
//! It runs on every node and acts only where the control replica leads. It never decides that it
//! leads: the proposal of a deposed leader is not committed, and only commits have an effect.

mod primaries;
pub mod request_actors;
pub mod requests;
pub mod scaling;
mod voters;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rung_api::NodeState;
use rung_consensus::Group;
use rung_control_plane::reconcile::{Action, is_quiet, reconcile};
use rung_control_plane::{Command, View};
use rung_proto::Code;
use rung_proto::format::{FORMAT, OLDEST_LIVE};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use self::primaries::PrimaryEvents;
use crate::cluster::clocks;
use crate::cluster::control::{Control, ProposeFailure};
use crate::cluster::observe::{self, Cluster};

/// The longest time between two passes. Time budgets expire without any change of state.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same while the cluster is healthy and has no work.
const QUIET_INTERVAL_MS: u64 = 3000;
/// Changes come in bursts; one pass serves them all.
const DEBOUNCE: Duration = Duration::from_millis(20);

pub fn spec(cluster: &Arc<Cluster>) -> ChildSpec {
    let cluster = Arc::clone(cluster);
    ChildSpec::actor("leader", move |cx| {
        cx.watch(cluster.control.watch_state(), || Message::Changed);
        cx.watch(cluster.control.watch_leadership(), || Message::Changed);
        cx.watch(cluster.membership.watch(), || Message::Changed);
        cx.watch(cluster.soft.watch_mine(), || Message::Changed);
        cx.watch(cluster.soft.watch_others(), || Message::Changed);
        cx.notify(Message::Reconcile);
        let timer = cx.timer(|| Message::Reconcile);
        Leader {
            cluster: Arc::clone(&cluster),
            timer,
            changing_voters: false,
            primaries: PrimaryEvents::default(),
        }
    })
}

enum Message {
    Changed,
    Reconcile,
    VoterChangeEnded,
}

struct Leader {
    cluster: Arc<Cluster>,
    timer: Timer,
    changing_voters: bool,
    primaries: PrimaryEvents,
}

impl Actor for Leader {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Changed => self.timer.set_at_most(DEBOUNCE),
            Message::VoterChangeEnded => self.changing_voters = false,
            Message::Reconcile => {
                self.primaries.observe(&self.cluster);
                let is_quiet = match self.cluster.control.led_group() {
                    Some(group) => self.reconcile(&group, cx).await,
                    None => false,
                };
                self.timer.set_tick(if is_quiet {
                    Duration::from_millis(QUIET_INTERVAL_MS)
                } else {
                    INTERVAL
                });
            }
        }
        Ok(())
    }
}

impl Leader {
    /// Returns whether the next pass can wait longer.
    async fn reconcile(&mut self, group: &Group, cx: &Context<Message>) -> bool {
        let (me, control) = (self.cluster.id, &self.cluster.control);
        let state = control.state();
        if state.nodes.is_empty() {
            return false;
        }
        let (members, leadership) = (self.cluster.membership.view(), control.leadership());
        let mut view = observe::view(&state, &members, &self.cluster.soft, &leadership);
        view.voters_changing = group.status().borrow().changing;
        // The node that created the generation may have died before it was logged.
        let generation = control.generation();
        if generation > state.generation {
            propose(control, Command::BeginGeneration { generation, node: me }, None).await;
            return false;
        }
        // The mesh refuses the releases that wrote such a state, so no node needs to be waited for.
        // The index guards against a state that is still being replayed.
        if state.format < OLDEST_LIVE {
            propose(control, Command::SetFormat { format: FORMAT }, Some(state.index)).await;
            return false;
        }
        let mut placements = Vec::new();
        let mut rest = Vec::new();
        for action in reconcile(me, &state, &view) {
            match action {
                Action::Propose(command @ Command::AdvanceOperation { .. }) => {
                    rest.push(Action::Propose(command))
                }
                // The stored times may be right, and the leader's clock behind.
                Action::Propose(Command::CorrectClock { .. })
                    if !clocks::is_confirmed(&self.cluster, &state, &view).await => {}
                Action::Propose(command) => placements.push(command),
                other => rest.push(other),
            }
        }
        placements.extend(self.liveness_notes(&view));
        placements.extend(self.primaries.notes(&state));
        if placements.is_empty() && rest.is_empty() {
            return is_quiet(&state, &view, view.now_ms + QUIET_INTERVAL_MS);
        }
        // They were computed from one state, so they are refused together if it has changed.
        match placements.len() {
            0 => {}
            1 => propose(control, placements.remove(0), Some(state.index)).await,
            _ => propose(control, Command::All(placements), Some(state.index)).await,
        }
        for action in rest {
            match action {
                Action::Propose(command) => propose(control, command, None).await,
                // One at a time, beside the passes: a new voter may take long to catch up.
                Action::ChangeVoters(_) | Action::TransferLeadership(_) if self.changing_voters => {
                }
                Action::ChangeVoters(voters) => {
                    self.changing_voters = true;
                    let change = voters::change(control.clone(), group.clone(), voters);
                    cx.pipe(change.map(|()| Message::VoterChangeEnded));
                }
                Action::TransferLeadership(to) => {
                    tracing::info!(%to, "transferring the control group's leadership");
                    if let Err(error) = group.transfer_leader(to, voters::CHANGE_TIMEOUT).await {
                        tracing::warn!(%error, %to, "the leadership transfer failed");
                    }
                }
            }
        }
        false
    }

    /// Events for nodes whose liveness differs from what the last event about
    /// it said.
    fn liveness_notes(&self, view: &View) -> Vec<Command> {
        let state = self.cluster.control.state();
        let mut notes = Vec::new();
        for node in state.nodes.values() {
            let Some(liveness) = view.members.get(&node.id) else { continue };
            let kind = match liveness.state {
                NodeState::Alive => "node-up",
                NodeState::Suspect => continue,
                NodeState::Down => "node-down",
                NodeState::Left => "node-left",
            };
            let said = state.events.iter().rev().find(|event| {
                event.node.as_deref() == Some(node.name.as_str())
                    && matches!(
                        event.kind.as_str(),
                        "node-up" | "node-down" | "node-left" | "node-joined"
                    )
            });
            let said = said.map_or("node-joined", |event| event.kind.as_str());
            if said == kind || (said == "node-joined" && kind == "node-up") {
                continue;
            }
            let word = kind.trim_start_matches("node-");
            notes.push(Command::Note {
                kind: kind.to_owned(),
                message: format!("{} is {word}", node.name),
                node: Some(node.name.clone()),
                app: None,
            });
        }
        notes
    }
}

/// Proposes a change that the next pass computes again if it is not committed.
pub async fn propose(control: &Control, command: Command, if_index: Option<u64>) {
    match control.propose(command, "", if_index).await {
        Ok(_) | Err(ProposeFailure::NotLeader(_)) => {}
        Err(ProposeFailure::Refused(failure)) if failure.code == Code::IndexChanged => {}
        Err(ProposeFailure::Refused(failure)) => {
            tracing::warn!(%failure, "a change proposed by the leader failed");
        }
    }
}
