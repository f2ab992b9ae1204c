//! A control state with a simulated clock, on which the evaluator runs.

mod delivery;
mod error_rate;
mod lifecycle;
mod quorum;
mod rules;
mod servers;
mod settings;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rung_api::soft::NodeSoftState;
use rung_api::{Alert, AlertChange, AlertEndpoint, Change, History, NodeState};
use rung_control_plane::plans::Prepared;
use rung_control_plane::queries::view::Liveness;
use rung_control_plane::state::command::AlertCommand;
use rung_control_plane::state::sealed::ClusterKey;
use rung_control_plane::state::{AppRecord, NodeRecord};
use rung_control_plane::{Command, Machine, Proposal, State, View, plan};
use rung_proto::{Failure, Incarnation, NodeId};

use crate::{Evaluator, Inputs, Notification, due};

/// 2027-01-15T08:00:00Z.
const START_MS: u64 = 1_800_000_000_000;
const TICK_S: u64 = 5;

/// Three voters, the app `shop` and the receiver `chat`.
struct World {
    machine: Machine,
    view: View,
    traffic: BTreeMap<String, History>,
    evaluator: Evaluator,
}

impl World {
    fn new() -> Self {
        let mut state = State { format: rung_proto::format::FORMAT, ..State::default() };
        state.cluster.name = "prod".to_owned();
        // The nodes of this world serve nothing, so wanted roles would raise `role-down`.
        state.roles.values_mut().for_each(|role| role.want = 0);
        state.apps.insert("shop".into(), AppRecord { name: "shop".into(), ..AppRecord::default() });
        let mut world = Self {
            machine: Machine { state, ..Machine::default() },
            view: View { now_ms: START_MS, leader: Some(NodeId(1)), ..View::default() },
            traffic: BTreeMap::new(),
            evaluator: Evaluator::default(),
        };
        for number in 1..=3 {
            world.add_node(number);
            world.view.voters.insert(NodeId(number));
        }
        world.add_receiver("chat");
        world.view.members.insert(NodeId(1), Liveness { state: NodeState::Alive, since_ms: 0 });
        world
    }

    fn add_node(&mut self, number: u64) {
        let (id, address) = (NodeId(number), SocketAddr::from(([127, 0, 0, 1], 1)));
        let record = serde_json::json!({
            "id": id, "name": format!("n{number}"), "dc": "east",
            "mesh": address, "admin": address, "public": address.ip(),
        });
        let record: NodeRecord = serde_json::from_value(record).unwrap();
        self.machine.state.nodes.insert(id, record);
        self.view.soft.insert(id, NodeSoftState::new(id, Incarnation(1)).into());
        self.set(number, NodeState::Alive);
    }

    fn add_receiver(&mut self, name: &str) {
        let endpoint = AlertEndpoint::Webhook { url: "https://hooks.test/s3cret".to_owned() };
        self.change(AlertChange::AddReceiver { name: name.into(), endpoint, replace: false })
            .unwrap();
    }

    fn state(&self) -> &State {
        &self.machine.state
    }

    fn soft(&mut self, node: u64) -> &mut NodeSoftState {
        self.view.soft.get_mut(&NodeId(node)).unwrap()
    }

    fn set(&mut self, node: u64, state: NodeState) {
        self.view.members.insert(NodeId(node), Liveness { state, since_ms: self.view.now_ms });
    }

    fn commit(&mut self, command: Command, by: &str) -> Result<(), Failure> {
        let at_ms = self.view.now_ms;
        let proposal = Proposal { at_ms, if_index: None, by: by.to_owned(), command };
        self.machine.apply(self.machine.state.index + 1, &proposal).0.map(drop)
    }

    fn apply(&mut self, command: AlertCommand) {
        self.commit(Command::Alert(command), "").unwrap();
    }

    fn change(&mut self, change: AlertChange) -> Result<(), Failure> {
        let secret = Some(ClusterKey::from_bytes([1; 32]).seal("test", b""));
        let prepared = Prepared { secret, ..Prepared::default() };
        match plan(&Change::Alert { change }, prepared, self.state(), &self.view)? {
            Some(new) => self.commit(Command::StartOperation(Box::new(new)), "admin"),
            None => Ok(()),
        }
    }

    fn evaluate(&mut self) -> Vec<AlertCommand> {
        let inputs =
            Inputs { state: &self.machine.state, view: &self.view, traffic: &self.traffic };
        self.evaluator.evaluate(inputs)
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds / TICK_S {
            self.view.now_ms += TICK_S * 1000;
            self.evaluate().into_iter().for_each(|command| self.apply(command));
        }
    }

    fn firing(&self) -> Vec<&Alert> {
        self.state().firing_alerts().collect()
    }

    /// Accepts everything that is due for a receiver, and returns the titles.
    fn deliver(&mut self, receiver: &str) -> Vec<String> {
        let mut titles = Vec::new();
        loop {
            let state = self.state();
            let due = due(state.alerts.values(), receiver, &state.alerting, self.view.now_ms);
            let Some(next) = due.first() else { return titles };
            titles.push(Notification::new(&state.cluster, next.alert, next.stage).title());
            let (id, delivered) = (next.alert.id.clone(), next.stage);
            self.apply(AlertCommand::MarkDelivered { id, receiver: receiver.into(), delivered });
        }
    }
}
