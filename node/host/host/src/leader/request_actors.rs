//! The actors that answer requests of other nodes, and of this one: what only the
//! leader of the control group does, and the variables of apps.
//!
//! Their inboxes bound what a storm of requests can take. What finds no place is
//! refused before anything was done, so that it can be repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_proto::{Code, Failure, NodeId, Role};
use rung_runtime::{
    ActorRouter, ChildSpec, Inbox, RemoteError, Request, RouteTaken, Serving, request_server,
};
use rung_transport::{CallError, PeerIdentity};
use tokio::time::timeout;

use crate::cluster::control::{ASK, PROPOSE};
use crate::cluster::protocol::{EnvAnswer, EnvRequest, LeaderReply, LeaderRequest, actor};
use crate::leader::requests::LeaderRequests;

/// Requests of each kind that wait; more are refused.
const WAITING: usize = 64;
/// Each may wait for a quorum, so they are worked on beside each other. What they
/// propose is written to the log together.
const LEADER: Serving =
    Serving { at_once: 16, least_time: PROPOSE, finish: Duration::from_secs(2) };
/// Answered from memory, without waiting.
const APP_ENV: Serving =
    Serving { at_once: 4, least_time: Duration::ZERO, finish: Duration::from_secs(1) };

/// The ways in.
pub struct RequestActors {
    leader: Inbox<Request<LeaderRequest, LeaderReply>>,
    app_env: Inbox<Request<EnvRequest, EnvAnswer>>,
}

impl Default for RequestActors {
    /// Inboxes that nobody reads before their [`specs`] are started.
    fn default() -> Self {
        Self { leader: Inbox::new(WAITING), app_env: Inbox::new(WAITING) }
    }
}

impl RequestActors {
    /// Lets other nodes reach the actors.
    ///
    /// # Errors
    /// When there is one of that name already.
    pub fn route(&self, router: &ActorRouter) -> Result<(), RouteTaken> {
        router.route(Some(actor::ROLE), actor::LEADER_REQUESTS, self.leader.clone())?;
        router.route(Some(actor::ROLE), actor::APP_ENV, self.app_env.clone())
    }

    /// Asks this node's own leader actor, on the same terms as other nodes.
    ///
    /// # Errors
    /// As a call from another node.
    pub async fn ask_leader_here(
        &self,
        me: PeerIdentity,
        request: LeaderRequest,
    ) -> Result<LeaderReply, RemoteError> {
        match timeout(ASK, self.leader.ask(request, me, Instant::now() + ASK)).await {
            Ok(answer) => answer.map_err(RemoteError::Refused),
            Err(_) => Err(RemoteError::Mesh(CallError::Deadline)),
        }
    }
}

pub fn specs(me: NodeId, inboxes: &RequestActors, requests: &LeaderRequests) -> Vec<ChildSpec> {
    let (here, there) = (Arc::new(requests.clone()), requests.clone());
    vec![
        request_server(actor::LEADER_REQUESTS, &inboxes.leader, LEADER, move |request, from| {
            serve_leader(me, Arc::clone(&here), request, from)
        }),
        request_server(actor::APP_ENV, &inboxes.app_env, APP_ENV, move |request, from| {
            std::future::ready(app_env(&there, &request, &from))
        }),
    ]
}

async fn serve_leader(
    me: NodeId,
    requests: Arc<LeaderRequests>,
    mut request: LeaderRequest,
    from: PeerIdentity,
) -> Result<LeaderReply, Failure> {
    let from = from.node;
    if let LeaderRequest::Change(change) | LeaderRequest::KeyedChange { request: change, .. } =
        &mut request
        && from != me
    {
        let via = requests.control.state().node_name(from);
        change.requested_by = format!("{} via {via}", change.requested_by);
    }
    // A renewal or an admission may be forwarded by a seed: it proves itself by
    // its key or token. A start is told by the node that started, and a server's
    // certificate is for who asks.
    if let LeaderRequest::Started { node: about, .. }
    | LeaderRequest::CertifyServer { node: about, .. } = &request
        && *about != from
    {
        return Err(speaks_for(from, *about));
    }
    let state = requests.control.state();
    let serves_tls = state.owns(from, Role::Lb) || state.owns(from, Role::Cdn);
    if matches!(request, LeaderRequest::CertificateKey { .. }) && !serves_tls {
        let why = "only load balancers and edges may request private keys";
        return Err(Failure::new(Code::IdentityRefused, why));
    }
    if matches!(request, LeaderRequest::TsigSecrets) && !state.owns(from, Role::Dns) {
        let why = "only name servers may request TSIG secrets";
        return Err(Failure::new(Code::IdentityRefused, why));
    }
    Ok(requests.serve(request).await)
}

fn speaks_for(from: NodeId, about: NodeId) -> Failure {
    Failure::new(
        Code::IdentityRefused,
        format!("node {from} may not send requests on behalf of node {about}"),
    )
}

/// Gives an app's variables to a node that runs it, and to no other.
fn app_env(
    requests: &LeaderRequests,
    request: &EnvRequest,
    from: &PeerIdentity,
) -> Result<EnvAnswer, Failure> {
    let state = requests.control.state();
    let runs_it = state.instances_of(&request.app).any(|instance| instance.node == from.node)
        || state.active_runs_of(&request.app).any(|run| run.node == Some(from.node));
    if !runs_it {
        let why = "the node runs no instance of that app";
        return Err(Failure::new(Code::Precondition, why));
    }
    requests.env_answer(request)
}

#[cfg(test)]
mod tests {
    use rung_proto::{ClusterId, Incarnation};
    use rung_runtime::{Actor, Actors, Context, Supervisor, TaskResult};

    use super::*;

    /// Never takes a request.
    struct Stalled;

    impl Actor for Stalled {
        type Message = Request<LeaderRequest, LeaderReply>;

        async fn started(&mut self, _: &Context<Self::Message>) -> TaskResult {
            std::future::pending().await
        }

        async fn handle(&mut self, _: Self::Message, _: &Context<Self::Message>) -> TaskResult {
            unreachable!("it never starts")
        }
    }

    fn me() -> PeerIdentity {
        PeerIdentity { cluster: ClusterId(1), node: NodeId(1), dc: "east".into() }
    }

    #[tokio::test]
    async fn this_node_asks_its_own_leader_actor_on_the_terms_of_the_others() {
        let requests = RequestActors::default();
        requests.route(&ActorRouter::new(Incarnation(1))).expect("two actors of two names");
        let asleep = requests.ask_leader_here(me(), LeaderRequest::Members).await.unwrap_err();
        assert!(!asleep.outcome_unknown() && !asleep.is_overloaded(), "{asleep}");

        let actors = Actors::new();
        let stalled =
            ChildSpec::actor_with_inbox(actor::LEADER_REQUESTS, &requests.leader, |_| Stalled);
        let stalled = Supervisor::root(Arc::clone(&actors)).spawn(stalled.role(actor::ROLE), drop);
        let waiting: Vec<_> = (0..WAITING)
            .map(|_| requests.leader.ask(LeaderRequest::Members, me(), Instant::now() + ASK))
            .collect();
        while actors.status().is_empty() {
            tokio::task::yield_now().await;
        }
        let status = actors.status();
        let status = status.iter().find(|actor| actor.name == actor::LEADER_REQUESTS).unwrap();
        assert_eq!((status.depth, status.capacity), (WAITING as u64, WAITING as u64));
        assert_eq!(status.role, Some(actor::ROLE));
        let refused = requests.ask_leader_here(me(), LeaderRequest::Members).await.unwrap_err();
        assert!(refused.is_overloaded() && !refused.outcome_unknown(), "{refused}");

        // What dies with the actor may have been done.
        stalled.stop(Duration::ZERO).await;
        for waiting in waiting {
            let ended = RemoteError::Refused(waiting.await.unwrap_err());
            assert!(ended.outcome_unknown(), "{ended}");
        }
    }
}
