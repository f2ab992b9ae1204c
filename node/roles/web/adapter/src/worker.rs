//! The role `worker` on a node: a place for the workers of apps.

use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::endpoints::WorkerApi;
use rung_api::{Finding, Scaling};
use rung_control_plane::queries::backlogs;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::handle::role::{endpoint, respond};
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
        Box::pin(async move {
            let WorkerApi::ListScaling(it) = endpoint(self.role(), &request)?;
            respond(&it, &self.scaling().await?)
        })
    }
}

impl WorkerRole {
    pub fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host) })
    }

    /// Why there are as many processes of each kind as there are: who chooses that knows.
    async fn scaling(&self) -> Result<Vec<Scaling>, Failure> {
        match self.host.ask_leader(&LeaderRequest::Scaling).await? {
            LeaderAnswer::Scaling(groups) => Ok(groups),
            _ => Err(Failure::new(Code::Internal, "unexpected response from the leader")),
        }
    }
}
