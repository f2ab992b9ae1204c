//! What other nodes may call on this one.

use std::future::ready;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use rung_consensus::{ByteStream, MeshNetwork};
use rung_control_plane::state::sealed::ClusterKey;
use rung_host::Host;
use rung_host::cluster::follow;
use rung_host::cluster::protocol::{
    ControlGroupRequest, FetchBundle, JoinRequest, LeaderAnswer, LeaderRequest, STREAM_BUNDLE,
    STREAM_FOLLOW, STREAM_LOG_SEARCH, STREAM_LOGS, STREAM_QUERY, STREAM_SNAPSHOT, decode, service,
};
use rung_host::handle::host::start_failure;
use rung_host::leader::requests::check_clock;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure, encoding};
use rung_runtime::{ActorRouter, service as handler};
use rung_transport::{CallRefusal, IncomingCall, JoinHandler};
use serde::Serialize;
use tokio::sync::Semaphore;

use crate::inspect::{log_search, logs};
use crate::node::{Node, traces};

/// Bundles that peers make this node fetch at once.
const FETCHES: usize = 4;
/// How long a further one waits for its turn.
const FETCH_WAIT: std::time::Duration = std::time::Duration::from_secs(120);

/// What the mesh's handlers find the node by, once it is there.
pub(crate) type HostCell = Arc<OnceLock<Weak<Host>>>;

fn encode<T: Serialize>(value: &T) -> Bytes {
    Bytes::from(encoding::encode(value))
}

/// Registers what every node serves.
///
/// # Errors
/// When two services have one number.
pub fn register(running: &Node) -> Result<(), Failure> {
    let node = &running.host;
    let consensus = node.consensus.clone();
    let raft = handler(move |call| {
        let refused = |refusal: String| Failure::new(Code::Precondition, refusal).into();
        let answer = consensus.handle(call.from.node, call.body);
        async move { answer.await.map_err(|refusal| refused(refusal.to_string())) }
    });
    node.serve_calls(service::RAFT, "raft", raft)?;
    serve(running, service::MEMBERSHIP, "membership", |node, call| async move {
        let answer = node.host.membership.exchange(call.from.node, call.body).await;
        answer.map_err(|error| Failure::new(Code::Usage, error.to_string()).into())
    })?;
    serve(running, service::SOFT_STATE_PATCH, "soft-state-patch", soft_state_patch)?;
    let router = ActorRouter::new(node.incarnation);
    let routed = node.request_actors.route(&router);
    routed.map_err(|error| start_failure("an actor is registered twice", &error))?;
    node.serve_calls(service::ACTORS, "actors", router.service())?;
    let places = Arc::new(Semaphore::new(FETCHES));
    serve(running, service::FETCH_BUNDLE, "fetch-bundle", move |node, call| {
        fetch_bundle(node.host, Arc::clone(&places), call)
    })?;
    serve(running, service::CHAOS, "chaos", |node, call| {
        let done = decode(&call.body).and_then(|it| Ok(node.chaos.apply(&node.host, &it)?));
        ready(done.map(|()| Bytes::new()))
    })?;
    serve(running, service::TRACE, "trace", |node, call| {
        ready(Ok(encode(&traces::answer(&node.host, &node.role_log.traces, &call.body))))
    })?;
    serve(running, service::ACTOR_TREE, "actor-tree", |node, _| {
        ready(Ok(encode(&node.host.actors.status())))
    })?;
    serve(running, service::CLOCK, "clock", |_, _| ready(Ok(encode(&now_ms()))))?;
    register_streams(running)
}

fn serve<F: Future<Output = Result<Bytes, CallRefusal>> + Send + 'static>(
    node: &Node,
    number: u16,
    name: &'static str,
    respond: impl Fn(Node, IncomingCall) -> F + Send + Sync + 'static,
) -> Result<(), Failure> {
    let here = node.clone();
    node.host.serve_calls(number, name, handler(move |call| respond(here.clone(), call)))
}

fn register_streams(running: &Node) -> Result<(), Failure> {
    let node = &running.host;
    let consensus = node.consensus.clone();
    node.serve_streams(STREAM_QUERY, move |peer, header, stream| {
        MeshNetwork::serve_query(&consensus, peer.node, header, stream);
    })?;
    let (consensus, tasks) = (node.consensus.clone(), node.tasks.clone());
    node.serve_streams(STREAM_SNAPSHOT, move |peer, header, stream| {
        let consensus = consensus.clone();
        tasks.spawn(async move {
            let served = consensus.serve_stream(peer.node, header, ByteStream::from(stream)).await;
            if let Err(refusal) = served {
                tracing::warn!(peer = %peer.node, %refusal, "an incoming snapshot was rejected");
            }
        });
    })?;
    let (bundles, tasks) = (node.bundles.clone(), node.tasks.clone());
    node.serve_streams(STREAM_BUNDLE, move |_, header, stream| {
        let bundles = bundles.clone();
        tasks.spawn(async move { bundles.serve(header, stream).await });
    })?;
    let (control, tasks) = (node.control.clone(), node.tasks.clone());
    node.serve_streams(STREAM_FOLLOW, move |_, _, stream| {
        tasks.spawn(follow::serve(control.clone(), stream));
    })?;
    let (here, tasks) = (running.clone(), node.tasks.clone());
    node.serve_streams(STREAM_LOG_SEARCH, move |_, header, stream| {
        tasks.spawn(log_search::serve(here.clone(), header, stream));
    })?;
    let (here, tasks) = (running.clone(), node.tasks.clone());
    node.serve_streams(STREAM_LOGS, move |_, header, stream| {
        let here = here.clone();
        tasks.spawn(async move { logs::serve(&here, &header, stream).await });
    })
}

/// Registers the service by which the leader opens and closes this node's
/// replica. It comes last: a start that is not over yet must not be told to
/// forget its vote.
///
/// # Errors
/// When it is there already.
pub fn register_control_group(node: &Node) -> Result<(), Failure> {
    serve(node, service::CONTROL_GROUP, "control-group", |it, call| control_group(it.host, call))
}

async fn soft_state_patch(node: Node, mut call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let patch = decode(&call.body)?;
    let applied = node.host.soft.apply_patch((call.from.node, call.from_incarnation), &patch);
    let refusal = |error| Failure::new(Code::Precondition, "the patch was refused").because(error);
    let Some(state) = applied.map_err(refusal)? else { return Ok(Bytes::new()) };
    call.body = state;
    soft_state(node, call).await
}

/// Takes in a peer's soft state. The answer means that this node routes by it.
async fn soft_state(node: Node, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let told = rung_host::cluster::soft_state::decode(&call.body)?;
    let (incarnation, version) = (told.incarnation, told.version);
    if incarnation != call.from_incarnation {
        let what = "the state belongs to another incarnation of that node";
        return Err(Failure::new(Code::Usage, what).into());
    }
    let from = call.from.node;
    if told.node != from {
        return Err(Failure::new(Code::Usage, "the state belongs to another node").into());
    }
    node.host.soft.learn(told).await.map_err(|error| {
        Failure::new(Code::Overloaded, "the node has not recorded the state").because(error)
    })?;
    let each = node.roles.iter().map(|role| role.routes_by(from, incarnation, version));
    if join_all(each).await.into_iter().all(|routes| routes) {
        return Ok(Bytes::new());
    }
    Err(Failure::new(Code::Overloaded, "the load balancer has not applied the change yet").into())
}

async fn control_group(node: Arc<Host>, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let request: ControlGroupRequest = decode(&call.body)?;
    match &request {
        ControlGroupRequest::Survey => return Ok(encode(&node.control.tell().await?)),
        ControlGroupRequest::Seal { generation } => {
            return Ok(encode(&node.control.seal(*generation).await?));
        }
        ControlGroupRequest::Open { .. } | ControlGroupRequest::Leave => {}
    }
    let from = call.from.node;
    let leadership = node.control.leadership();
    // Anybody in the cluster could ask; only a voter, as far as is known, may.
    // Who knows of no voter yet refuses, and is asked again.
    if !leadership.voters.contains(&from) {
        let failure = Failure::new(Code::Precondition, "only a voter may change the set of voters");
        return Err(failure.into());
    }
    match request {
        ControlGroupRequest::Open { cluster_key } => {
            // A voter no longer follows, so it would not notice that it joined an old cluster.
            if node.control.may_have_joined_old_cluster() {
                let what = "this node has not received the cluster's state yet";
                return Err(Failure::new(Code::Precondition, what).into());
            }
            let key: [u8; 32] = cluster_key
                .try_into()
                .map_err(|_| Failure::new(Code::Usage, "a cluster key must have 32 bytes"))?;
            if node.is_broken(rung_proto::Role::Control) {
                node.control.leave_group().await?;
                node.report_mended(rung_proto::Role::Control);
            }
            // Afterwards: who leaves forgets the key.
            node.control.open_with(ClusterKey::from_bytes(key)).await?;
        }
        ControlGroupRequest::Leave => {
            // A farewell that was under way for long may be about an earlier time.
            if node.is_member().await != Some(false) {
                let failure =
                    Failure::new(Code::Precondition, "no leader has confirmed the removal");
                return Err(failure.into());
            }
            node.control.leave_group().await?;
            node.report_mended(rung_proto::Role::Control);
        }
        ControlGroupRequest::Survey | ControlGroupRequest::Seal { .. } => {}
    }
    Ok(Bytes::new())
}

async fn fetch_bundle(
    node: Arc<Host>,
    places: Arc<Semaphore>,
    call: IncomingCall,
) -> Result<Bytes, CallRefusal> {
    let place = tokio::time::timeout(FETCH_WAIT, places.acquire()).await;
    let Ok(Ok(_place)) = place else { return Err(CallRefusal::Overloaded) };
    let request: FetchBundle = decode(&call.body)?;
    node.bundles.fetch(request.digest).await.map_err(|why| {
        Failure::new(Code::Unreachable, "the bundle was not fetched").because(why)
    })?;
    Ok(Bytes::new())
}

/// What a joiner may ask: to be admitted, or for a new certificate.
pub(crate) fn join_handler(cell: HostCell) -> JoinHandler {
    Arc::new(move |body, address| -> BoxFuture<'static, Result<Bytes, Failure>> {
        let node = cell.get().and_then(Weak::upgrade);
        async move {
            let node =
                node.ok_or_else(|| Failure::new(Code::Unreachable, "the node is starting"))?;
            let request: JoinRequest = encoding::decode(&body).map_err(|error| {
                Failure::new(Code::Usage, "the join request cannot be read").because(error)
            })?;
            let request = match request {
                JoinRequest::Storage(notice) => {
                    return rung_host::handle::storage_health::serve_notice(&node, notice).await;
                }
                JoinRequest::CheckVersion => return Ok(Bytes::new()),
                JoinRequest::Join(joiner) => {
                    check_clock(joiner.now_ms)?;
                    LeaderRequest::Admit(joiner)
                }
                JoinRequest::Renew { node, csr, now_ms } => {
                    check_clock(now_ms)?;
                    LeaderRequest::Renew { node, csr }
                }
            };
            tracing::info!(%address, "received a join request");
            match node.ask_leader(&request).await? {
                LeaderAnswer::Welcome(welcome) => Ok(encode(&*welcome)),
                _ => Err(Failure::new(Code::Internal, "the leader sent an unexpected response")),
            }
        }
        .boxed()
    })
}
