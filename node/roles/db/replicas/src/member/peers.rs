//! How the replicas of a database reach each other over the mesh.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_host::Host;
use rung_host::cluster::protocol::{STREAM_POSTGRES, service};
use rung_postgres::{
    Answer, Cluster, Connection, Entry, Group, Problem, Question, Report, RequestError,
};
use rung_postgres_proxy::server_header;
use rung_proto::{Code, Failure, GroupId, NodeId, encoding};
use rung_transport::{CallRefusal, Traffic};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::member::Member;
use crate::member::handle::Replicas;
use crate::member::state_machine::was_applied;

/// The length of the lease, plus one round trip. A failover after silence takes at least 1 s.
const LEASE: Duration = Duration::from_millis(800);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a server takes to shut down or to replay its WAL.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Request {
    group: GroupId,
    question: Question,
}

/// On the wire an error is its message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
pub struct RemoteError(pub String);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Response(Result<Answer, RemoteError>);

/// Serves another node's coordinator or lease.
pub async fn serve(replicas: &Replicas, body: &[u8]) -> Result<Bytes, CallRefusal> {
    let Request { group, question } = encoding::decode(body).map_err(|error| {
        Failure::new(Code::Usage, "a request from another node cannot be decoded").because(error)
    })?;
    let result = match replicas.member(group) {
        Some(member) => member.answer(question).await,
        None => Err(RequestError::NotRunning),
    };
    let response = Response(result.map_err(|error| RemoteError(error.to_string())));
    Ok(Bytes::from(encoding::encode(&response)))
}

/// Opens the streams on which a replica receives WAL.
pub struct WalSource {
    pub host: Arc<Host>,
    pub group: GroupId,
}

impl Cluster for WalSource {
    fn runtime(&self) -> tokio::runtime::Handle {
        self.host.mesh.data_runtime()
    }

    fn connect(&self, node: NodeId, term: u64) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let header = server_header(self.group, term);
            let (mesh, traffic) = (&self.host.mesh, Traffic::REPLICATION);
            let opened = mesh.open(traffic, node, STREAM_POSTGRES, header, CONNECT_TIMEOUT);
            opened.await.map(|stream| Box::new(stream) as Connection).map_err(io::Error::other)
        })
    }
}

/// All replicas of a database, as one of them reaches them.
#[derive(Clone)]
pub struct Peers {
    pub host: Arc<Host>,
    pub member: Member,
}

impl Group for Peers {
    fn voters(&self) -> BTreeSet<NodeId> {
        self.member.group.status().borrow().voters.clone()
    }

    fn lease(&self) -> Duration {
        LEASE + self.host.settings.timing().round_trip()
    }

    fn awaits_restart(&self) -> bool {
        *self.member.awaits_restart.borrow()
    }

    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<bool, RequestError>> {
        Box::pin(async move {
            let payload = Bytes::from(encoding::encode(&entry));
            let committed = self.member.group.propose(payload, PROPOSE_TIMEOUT).await;
            committed.map(|it| was_applied(&it.answer)).map_err(RequestError::no_response)
        })
    }

    fn ask(&self, node: NodeId, question: Question) -> BoxFuture<'_, Result<Answer, RequestError>> {
        Box::pin(async move {
            if node == self.host.id {
                return self.member.answer(question).await;
            }
            let request = Request { group: self.member.group.id(), question };
            let response = self.host.ask(node, service::POSTGRES, &request, REQUEST_TIMEOUT).await;
            let Response(result) = response.map_err(RequestError::no_response)?;
            result.map_err(|error| Problem::interrupted(error).into())
        })
    }

    fn local_report(&self) -> Option<(NodeId, watch::Receiver<Report>)> {
        Some((self.host.id, self.member.server.report()))
    }

    fn is_gone(&self, node: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(rung_storage::is_gone(&self.host, node))
    }
}
