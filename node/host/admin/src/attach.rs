//! Runs and tunnels: an HTTP upgrade, after which bytes are relayed in both directions.

use std::net::SocketAddr;
use std::time::Duration;

use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rung_api::TUNNEL_PROTOCOL;
use rung_proto::run::ATTACH_PROTOCOL;
use rung_proto::{Code, Failure, InstanceId};
use tokio::io::{copy, sink, split};
use tokio::net::TcpStream;

use crate::backend::{Answer, Duplex};
use crate::respond::{Payload, Reply};
use crate::server::{Shared, stopped, within};

/// Handles `GET /api/v1/runs/ID/attach`.
pub async fn upgrade(
    shared: &Shared,
    id: &str,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let id = id.parse().map(InstanceId).map_err(|_| {
        Failure::new(Code::Usage, "the run ID is not a number")
            .next("use the field `run` of an operation's step")
    })?;
    switch(shared, ATTACH_PROTOCOL, request, shared.backend.attach(id)).await
}

/// Handles `GET /api/v1/tunnels/ROLE/APP`. The server at `address` still requires its password.
pub async fn tunnel(
    shared: &Shared,
    address: Option<SocketAddr>,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let unreachable = || Failure::new(Code::Unreachable, "this node does not serve that port now");
    let connect = Box::pin(async {
        let connected = TcpStream::connect(address.ok_or_else(unreachable)?).await;
        let stream = connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        Ok(Box::new(stream.map_err(|error| unreachable().because(error))?) as Box<dyn Duplex>)
    });
    switch(shared, TUNNEL_PROTOCOL, request, connect).await
}

async fn switch(
    shared: &Shared,
    protocol: &'static str,
    request: Request<Incoming>,
    connect: Answer<'_, Box<dyn Duplex>>,
) -> Result<Reply, Failure> {
    let requested = request.headers().get(UPGRADE).map(HeaderValue::as_bytes);
    if !requested.is_some_and(|name| name.eq_ignore_ascii_case(protocol.as_bytes())) {
        return Err(Failure::new(Code::Usage, "this request requires an HTTP upgrade")
            .next(format!("send `Connection: upgrade` and `Upgrade: {protocol}`")));
    }
    let limits = &shared.config.limits;
    let (permit, mut stop) = shared.streams.reserve()?;
    let run = within(limits.read, connect).await?;
    let relay = relay(hyper::upgrade::on(request), run, limits.stalled);
    shared.tasks.spawn(async move {
        tokio::select! {
            () = relay => {}
            () = stopped(&mut stop) => {}
        }
        drop(permit);
    });
    let mut reply = Response::new(Payload::Whole(None));
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
    reply.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
    Ok(reply)
}

/// Relays until either side closes. There is no idle timeout, since a console may wait for its
/// user or for a pager.
async fn relay(upgrade: OnUpgrade, run: Box<dyn Duplex>, upgrade_timeout: Duration) {
    let Ok(Ok(client)) = tokio::time::timeout(upgrade_timeout, upgrade).await else { return };
    let (mut from_client, mut to_client) = split(TokioIo::new(client));
    let (mut from_run, mut to_run) = split(run);
    let input = async {
        // A run that has exited accepts no input, but its last output may still be on its way.
        if copy(&mut from_client, &mut to_run).await.is_err() {
            let _ = copy(&mut from_client, &mut sink()).await;
        }
    };
    tokio::select! {
        () = input => {}
        _ = copy(&mut from_run, &mut to_client) => {}
    }
}
