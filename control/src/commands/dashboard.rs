//! `ctl dashboard`: serves the dashboard on a loopback port, and relays its requests to the node.

mod guard;
mod relay;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rung_proto::{Code, Failure};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use self::guard::Secrets;
use self::relay::Relay;
use crate::args::DashboardArguments;
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};

const MAX_CONNECTIONS: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: DashboardArguments,
) -> Result<Exit, Trouble> {
    let (listener, address) = listen(arguments.listen).await?;
    // Reports a wrong target or token here rather than in the browser.
    client.status().await?;
    let secrets = Secrets::random()?;
    // Browsers never send a fragment, so a link preview does not use up the ticket.
    let url = format!("http://{address}/#ticket={}", secrets.ticket());
    let shown = serde_json::json!({ "url": url, "port": address.port() });
    screen.show(&shown, |_| vec![url.clone()], |_| format!("{url}\n"));
    screen
        .note(&format!("serving the dashboard of {client}; the link works once; stop with Ctrl-C"));
    let relay = Arc::new(Relay::new(client.clone(), secrets));
    tokio::select! {
        failure = accept(listener, relay) => Err(failure.into()),
        () = mutation::interrupted() => Ok(Exit::Done),
    }
}

async fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    if !address.ip().is_loopback() {
        return Err(Failure::new(
            Code::Usage,
            format!("{} is not a loopback address", address.ip()),
        )
        .because("this port has no TLS")
        .next("run ctl where the browser is, or use the operator port (`rungd --admin`)"));
    }
    let failed = |error| {
        Failure::new(Code::PortTaken, format!("cannot listen on {address}"))
            .because(error)
            .next("choose another port with --listen")
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

async fn accept(listener: TcpListener, relay: Arc<Relay>) -> Failure {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(serve(stream, Arc::clone(&relay)));
                }
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    let what = "cannot accept connections on the local port";
                    return Failure::new(Code::Internal, what).because(error);
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve(stream: TcpStream, relay: Arc<Relay>) {
    let service = service_fn(move |request| {
        let relay = Arc::clone(&relay);
        async move { Ok::<_, Infallible>(Box::pin(relay.handle(request)).await.map(Full::new)) }
    });
    // The page reports a broken connection itself.
    let _ = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}
