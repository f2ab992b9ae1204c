//! The role `worker` on a node: a place for the workers of apps.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use rung_admin::{Answer, RoleRequest, Verb};
use rung_api::Finding;
use rung_control_plane::decisions::formats;
use rung_control_plane::queries::backlogs;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::handle::role::{json, unknown_request};
use rung_host::{Host, NodeRole};
use rung_proto::{Code, Failure, Role};

/// It runs nothing itself: the role `web` starts and ends the processes of both roles.
pub struct WorkerRole {
    host: Arc<Host>,
}

impl NodeRole for WorkerRole {
    fn role(&self) -> Role {
        Role::Worker
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        backlogs::findings(state, view)
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        match request.parts() {
            (Verb::Get, path) if path == ["scaling"] => self.scaling().boxed(),
            _ => std::future::ready(Err(unknown_request(self.role(), &request))).boxed(),
        }
    }
}

impl WorkerRole {
    pub fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host) })
    }

    /// Why there are as many processes of each kind as there are: who chooses that knows.
    async fn scaling(&self) -> Result<Bytes, Failure> {
        let state = self.host.control.state();
        if state.format < Role::Worker.format() {
            let waited_for = formats::waited_for(&state, &self.host.view());
            return Err(rung_control_plane::state::formats::not_yet(
                "process autoscaling",
                &waited_for,
            ));
        }
        match self.host.ask_leader(&LeaderRequest::Scaling).await? {
            LeaderAnswer::Scaling(groups) => json(&groups),
            _ => Err(Failure::new(Code::Internal, "unexpected response from the leader")),
        }
    }
}
