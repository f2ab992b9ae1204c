//! `ctl db terminate`: closes a session that `ctl db top` lists.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_api::{SqlSession, TerminateRequest};
use rung_host::cluster::protocol::service;
use rung_postgres_replicas::statements;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_transport::IncomingCall;

use crate::requests::is_server;
use crate::{DbRole, top};

const TIMEOUT: Duration = Duration::from_secs(5);

pub fn serve(role: &Arc<DbRole>) -> Result<(), Failure> {
    let here = Arc::clone(role);
    let handler = rung_runtime::service(move |call: IncomingCall| {
        let role = Arc::clone(&here);
        async move {
            let is_done = match encoding::decode(&call.body) {
                Ok(session) => on_node(&role, role.host.id, &session).await,
                Err(_) => false,
            };
            Ok(Bytes::from(encoding::encode(&is_done)))
        }
    });
    role.host.serve_calls(service::DATABASE_TERMINATE, "database-terminate", handler)
}

/// Refuses a session that is not listed now: a pooled one may serve another client by then.
pub async fn run(
    role: &DbRole,
    database: &str,
    request: TerminateRequest,
) -> Result<SqlSession, Failure> {
    let TerminateRequest { pid, node, dry_run } = request;
    let mut listed = top::gather(role, 0).await.sessions;
    listed.retain(|it| {
        it.database == database
            && it.pid == pid
            && node.as_ref().is_none_or(|node| *node == it.node)
    });
    let name = format!("session {pid} of {database}");
    let Some(session) = listed.pop() else {
        let what = format!("{name} is not among the blockers and long transactions");
        return Err(Failure::new(Code::NotFound, what).next("see `ctl db top`"));
    };
    if !listed.is_empty() && is_server(role, database) {
        let what = format!("several nodes have a {name}");
        return Err(Failure::new(Code::Usage, what).next("choose one with --on"));
    }
    // The client of an embedded database may be connected to any node.
    let nodes = Vec::from_iter(role.host.membership.view().active().map(|it| it.node));
    let calls = join_all(nodes.into_iter().map(|node| on_node(role, node, &session)));
    if !dry_run && !calls.await.contains(&true) {
        return Err(Failure::new(
            Code::Precondition,
            format!("no node confirmed the end of {name}"),
        )
        .because("it has ended, is committing, or belongs to Rung, or its node did not respond")
        .next("see `ctl db top`"));
    }
    Ok(session.clone())
}

async fn on_node(role: &DbRole, node: NodeId, session: &SqlSession) -> bool {
    if node != role.host.id {
        role.host.ask(node, service::DATABASE_TERMINATE, session, TIMEOUT).await.unwrap_or(false)
    } else if is_server(role, &session.database) {
        session.node == role.host.name()
            && Box::pin(statements::terminate(&role.postgres, session)).await
    } else {
        role.port.server().is_some_and(|it| it.port.terminate(&session.database, session.pid))
    }
}
