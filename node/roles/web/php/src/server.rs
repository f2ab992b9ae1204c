//! The HTTP server: its life cycle, its connections, and the dispatch of requests.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rung_bundle::htaccess;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::fpm::Fpm;
use crate::gateway::{Gateway, Peers};
use crate::route::{Route, Site};
use crate::{Env, Error, cannot, files, variable};

const MAX_CONNECTIONS: usize = 4096;
/// Above the load balancer's limit, because it adds some.
const MAX_HEADERS: usize = 512;
const MAX_HEAD_BYTES: usize = 128 * 1024;
/// Longer than the load balancer keeps an idle connection, so that it closes first.
const KEEP_ALIVE: Duration = Duration::from_secs(120);
/// With the time that php-fpm gets, this stays below the 10 s between SIGTERM and SIGKILL.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type ResponseBody = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type Response = hyper::Response<ResponseBody>;

pub(crate) async fn run(
    program: &Path,
    site: Site,
    address: SocketAddr,
    env: &Env,
) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot("handle SIGTERM"))?;
    let sandboxes_uploads =
        variable(env, "PHP_SANDBOX_UPLOADS", "true", "true or false", |it| it.parse().ok())?;
    let mut fpm = Fpm::start(program, env).await?;
    let gateway = Arc::new(Gateway::new(site, &fpm, sandboxes_uploads));
    let (stop, stopping) = watch::channel(());
    let mut connections = JoinSet::new();
    let result = tokio::select! {
        biased;
        _ = terminate.recv() => Ok(()),
        status = fpm.child.wait() => {
            Err(status.map_or_else(cannot("wait for php-fpm"), Error::FpmExited))
        }
        result = listen(address, &gateway, &stopping, &mut connections) => result,
    };
    drop(stop);
    let _ = timeout(SHUTDOWN_TIMEOUT, connections.join_all()).await;
    fpm.stop().await;
    result
}

async fn listen(
    address: SocketAddr,
    gateway: &Arc<Gateway>,
    stopping: &watch::Receiver<()>,
    connections: &mut JoinSet<()>,
) -> Result<(), Error> {
    let listener = TcpListener::bind(address).await.map_err(cannot("listen on HOST:PORT"))?;
    let local = listener.local_addr().map_err(cannot("listen on HOST:PORT"))?;
    // One write, because php-fpm logs to the same pipe.
    let line = format!("rung: serving {} with php-fpm on {local}\n", gateway.site.root.display());
    eprint!("{line}");
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, remote)) => {
                    let peers = Peers { local, remote };
                    connections.spawn(connection(stream, peers, gateway.clone(), stopping.clone()));
                }
                Err(error) => {
                    eprintln!("rung: cannot accept a connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            },
        }
    }
}

async fn connection(
    stream: TcpStream,
    peers: Peers,
    gateway: Arc<Gateway>,
    mut stopping: watch::Receiver<()>,
) {
    let _ = stream.set_nodelay(true);
    let gateway = &*gateway;
    let mut first = [0];
    let peeked = tokio::select! {
        biased;
        peeked = timeout(KEEP_ALIVE, stream.peek(&mut first)) => peeked,
        _ = stopping.changed() => return,
    };
    match peeked {
        Ok(Ok(1..)) => {}
        // Load balancers measure the backlog by how long an empty connection stays open.
        Ok(Ok(0)) => return gateway.wait_for_worker().await,
        _ => return,
    }
    let service =
        service_fn(
            |request| async move { Ok::<_, Infallible>(respond(gateway, peers, request).await) },
        );
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(KEEP_ALIVE);
    builder.max_headers(MAX_HEADERS).max_buf_size(MAX_HEAD_BYTES);
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = serving.as_mut() => return,
        _ = stopping.changed() => serving.as_mut().graceful_shutdown(),
    }
    let _ = serving.await;
}

async fn respond(gateway: &Gateway, peers: Peers, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    let Some((route, routed)) =
        route(&gateway.site, htaccess::Request::new(head, peers.remote.ip())).await
    else {
        return plain(StatusCode::INTERNAL_SERVER_ERROR);
    };
    let (is_personal, request) = (routed.is_personal.get(), Request::from_parts(routed.head, body));
    let uri = request.uri();
    let mut response = match route {
        Ok(Route::Script(script)) => gateway.run(&script, peers, request).await,
        Ok(Route::File(path)) => files::respond(&path, request.method(), request.headers()),
        Ok(Route::Upload(path)) => {
            let (method, headers) = (request.method().clone(), request.headers().clone());
            files::respond_with_upload(path, method, headers, gateway.sandboxes_uploads).await
        }
        Ok(Route::AddSlash) => {
            // Browsers would read `//name/` as another host.
            let path = uri.path().trim_start_matches('/');
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            let mut response = plain(StatusCode::MOVED_PERMANENTLY);
            set(&mut response, LOCATION, &format!("/{path}/{query}"));
            response
        }
        Ok(Route::Redirect(status, target)) => {
            let mut response = plain(status);
            set(&mut response, LOCATION, &target);
            response
        }
        Err(status) => plain(status),
    };
    if is_personal {
        response.headers_mut().append(CACHE_CONTROL, HeaderValue::from_static("private"));
    }
    response
}

/// A lookup in a shared directory waits for the network, and must not delay other requests.
async fn route(
    site: &Arc<Site>,
    request: htaccess::Request,
) -> Option<(Result<Route, StatusCode>, htaccess::Request)> {
    if site.shared.is_empty() {
        return Some((site.route(&request), request));
    }
    let site = Arc::clone(site);
    tokio::task::spawn_blocking(move || (site.route(&request), request)).await.ok()
}

/// A response whose body only names its status.
pub(crate) fn plain(status: StatusCode) -> Response {
    let body = Full::from(format!("{status}\n")).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    set(&mut response, CONTENT_TYPE, "text/plain");
    response
}

pub(crate) fn set(response: &mut Response, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}
