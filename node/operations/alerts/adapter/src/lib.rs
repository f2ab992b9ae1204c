//! Runs alert rules and deliveries on a node.
//!
//! The control leader evaluates the rules and sends the notifications. Every node holds the
//! receivers' endpoints in memory, so that it can report the loss of the control quorum.

mod delivery;
mod endpoints;
mod evaluation;
mod heartbeat;
mod quorum;
mod requests;

use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::Finding;
use rung_control_plane::state::command::AlertCommand;
use rung_control_plane::{State, View};
use rung_history::Recorder;
use rung_host::cluster::protocol::LeaderRequest;
use rung_host::{Host, Subsystem};
use rung_outbound::Environment;
use rung_proto::Failure;
use rung_runtime::ChildSpec;

use crate::endpoints::Endpoints;

/// The alerts of a node.
pub struct Alerting {
    host: Arc<Host>,
    history: Recorder,
    endpoints: Endpoints,
    environment: Environment,
}

impl Alerting {
    pub fn new(host: &Arc<Host>, history: &Recorder) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            history: history.clone(),
            endpoints: Endpoints::default(),
            environment: Environment::of_process(),
        })
    }

    /// Commits a command through the leader, which may have changed since it became due.
    async fn submit(&self, command: AlertCommand) -> Result<(), Failure> {
        self.host.ask_leader(&LeaderRequest::RecordAlert(command)).await.map(drop)
    }
}

impl Subsystem for Alerting {
    fn actors(self: Arc<Self>) -> Vec<ChildSpec> {
        let specs = [evaluation::spec(&self), delivery::spec(&self), quorum::spec(&self)];
        specs.into_iter().map(ChildSpec::never_give_up).collect()
    }

    fn request(&self, request: &RoleRequest) -> Option<Answer<'_, Bytes>> {
        let endpoint = request.find(rung_proto::Role::Control)?;
        Some(Box::pin(requests::answer(self, endpoint)))
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        [rung_alerts::outages(state, view), rung_alerts::findings(state, view.now_ms)].concat()
    }
}
