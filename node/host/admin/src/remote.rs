//! The port of `rungd --admin`: authenticates and authorizes each request, then passes it to the
//! handlers of the Unix socket.

mod limiter;
mod listener;
mod redaction;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use http::header::{AUTHORIZATION, CONNECTION, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use rung_api::endpoints::{
    Endpoint, GetHistory, GetTraffic, Group, Need, OpenTunnel, PREFIX, RemoteApi, Route,
};
use rung_api::{Login, Operator, OperatorRole, OperatorToken};
use rung_proto::{Code, Digest, Failure, InstanceId, OperationId, Role};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;

use self::limiter::{Limiter, MAX_CONNECTIONS_PER_TOKEN, TokenSlot};
pub(crate) use self::listener::listen;
use self::redaction::Redactor;
use crate::access::Right;
use crate::backend::Answer;
use crate::caller::Caller;
use crate::log_search::ROUTES_PARAMETERS;
use crate::query::Query;
use crate::respond::{self, Reply};
use crate::server::{Shared, within};
use crate::{attach, dashboard, local};

/// What the port needs from the cluster, in addition to a [`Backend`](crate::Backend).
pub trait RemoteBackend: Send + Sync + 'static {
    /// The node's current certificate, followed by the CA's, and its key.
    fn certificate(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

    /// The operator with this token. It is called for each request, and twice a second for each
    /// open connection.
    ///
    /// # Errors
    /// When the token is not valid, or this node cannot rule out that it was revoked.
    fn authenticate(&self, token_hash: Digest) -> Result<Operator, Failure>;

    /// Writes an entry to the audit log. The request proceeds only if this succeeds.
    fn record_access(&self, token_hash: Digest, action: String) -> Answer<'_, ()>;

    fn cluster_name(&self) -> String;

    fn app_of_run(&self, run: InstanceId) -> Option<String>;

    /// Whether the release of a run has `sandbox = true`.
    fn is_sandboxed(&self, run: InstanceId) -> bool;

    /// The app whose output the failure of an operation may quote.
    fn app_of_operation(&self, id: OperationId) -> Option<String>;

    /// Replaces the known secrets of an app in its output.
    fn mask_secrets<'a>(&'a self, app: &'a str, output: &'a str) -> Answer<'a, String>;

    /// The address at which this node serves the clients of a role, for tunnels.
    fn client_address(&self, role: Role) -> Option<SocketAddr>;
}

#[derive(Clone, Copy, Debug)]
pub struct RemoteConfig {
    pub address: SocketAddr,
    /// Failed authentications in a row after which a client address is rate limited.
    pub max_failures: u32,
}

impl RemoteConfig {
    pub fn new(address: SocketAddr) -> Self {
        Self { address, max_failures: 10 }
    }
}

struct Remote {
    /// Not that of the Unix socket, so that operators cannot exhaust its limits.
    shared: Arc<Shared>,
    backend: Arc<dyn RemoteBackend>,
    limiter: Arc<Limiter>,
}

struct Connection {
    peer: IpAddr,
    /// The token of its first request. The connection is closed when that becomes invalid.
    token_hash: watch::Sender<Option<Digest>>,
    slot: OnceLock<TokenSlot>,
}

impl Remote {
    async fn handle(&self, connection: &Connection, request: Request<Incoming>) -> Reply {
        // The login page needs no token.
        if request.method() == Method::GET
            && let Some(file) =
                dashboard::file(self.shared.config.dashboard, request.uri().path(), "token")
        {
            return file;
        }
        if let Some(refusal) = dashboard::refuse_cross_site(request.headers()) {
            return closing(refusal);
        }
        let operator = match self.authenticate(connection, &request) {
            Ok(operator) => operator,
            Err(failure) => return self.reject(connection.peer, &failure),
        };
        let (name, peer) = (operator.name.clone(), connection.peer);
        self.dispatch(operator, request).await.unwrap_or_else(|failure| {
            tracing::info!(operator = name, %peer, what = failure.what, "refused a remote request");
            respond::failure(&failure)
        })
    }

    fn authenticate(
        &self,
        connection: &Connection,
        request: &Request<Incoming>,
    ) -> Result<Operator, Failure> {
        let token_hash = token_hash(request.headers().get(AUTHORIZATION))?;
        let operator = self.backend.authenticate(token_hash)?;
        if connection.token_hash.borrow().is_some_and(|first| first != token_hash) {
            return Err(Failure::new(Code::Usage, "a connection can use only one token"));
        }
        if connection.slot.get().is_none() {
            let slot = self.limiter.admit_token(token_hash).ok_or_else(too_many_connections)?;
            connection.slot.get_or_init(|| slot);
        }
        connection.token_hash.send_replace(Some(token_hash));
        Ok(operator)
    }

    fn reject(&self, peer: IpAddr, failure: &Failure) -> Reply {
        let mut reply = respond::failure(failure);
        if matches!(failure.code, Code::TokenInvalid | Code::TokenExpired) {
            // Only failures are limited: other clients may share the address.
            if let Some(wait) = self.limiter.retry_after(peer, Instant::now()) {
                return rate_limited(wait.as_secs() + 1);
            }
            self.limiter.record_failure(peer, Instant::now());
            tracing::warn!(%peer, why = failure.what, "authentication on the operator port failed");
            *reply.status_mut() = StatusCode::UNAUTHORIZED;
            reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        closing(reply)
    }

    async fn dispatch(
        &self,
        operator: Operator,
        request: Request<Incoming>,
    ) -> Result<Reply, Failure> {
        let (shared, uri) = (&self.shared, request.uri().clone());
        if request.method() == Method::GET && uri.path() == "/metrics" {
            Right::Inspect(None).check(&operator)?;
            return Ok(crate::public::metrics_reply(crate::public::metrics(shared)));
        }
        let path = uri.path().strip_prefix(PREFIX).ok_or_else(unlisted)?;
        let path: Vec<String> = path.split('/').map(local::segment).collect::<Result<_, _>>()?;
        let path: Vec<&str> = path.iter().map(String::as_str).collect();
        let (route, subject) =
            Route::find(request.method().as_str(), &path).ok_or_else(unlisted)?;
        self.authorize(&operator, route, subject, uri.query().unwrap_or(""))?;
        if let Some(action) = route.audit {
            let action = action.replace("{}", &printable(subject.unwrap_or_default()));
            let recorded = self.backend.record_access(operator.token_hash, action);
            within(shared.config.limits.read, recorded).await?;
        }
        match RemoteApi::find(route.method, &path) {
            Some(RemoteApi::GetLogin(it)) => {
                Ok(respond::to(&it, &Login { cluster: self.backend.cluster_name(), operator }))
            }
            Some(RemoteApi::OpenTunnel(OpenTunnel { role, .. })) => {
                let address = role.parse().ok().and_then(|role| self.backend.client_address(role));
                attach::tunnel(shared, address, request).await
            }
            None => {
                let redactor = Redactor::new(&self.backend, &operator, route, subject, uri.query());
                let reply = local::handle(shared, &Caller::Remote(operator), request).await;
                match redactor {
                    Some(redactor) => redactor.redact(shared, reply).await,
                    None => Ok(reply),
                }
            }
        }
    }

    fn authorize(
        &self,
        operator: &Operator,
        route: &Route,
        subject: Option<&str>,
        query: &str,
    ) -> Result<(), Failure> {
        match route.need {
            Need::AnyRole => Right::Status.check(operator),
            Need::Inspect => Right::Inspect(subject).check(operator),
            Need::InspectAll => Right::Inspect(None).check(operator),
            Need::Operate => subject.map_or(Right::Admin, Right::Operate).check(operator),
            Need::Preview => subject.map_or(Right::Admin, Right::Preview).check(operator),
            Need::AnyApp => Right::AnyApp.check(operator),
            Need::Admin => Right::Admin.check(operator),
            Need::Local => Right::Local.check(operator),
            Need::InspectQuery => {
                let app = match *route {
                    GetHistory::ROUTE => crate::history::parse(query)?.app,
                    GetTraffic::ROUTE => Query::parse(query, ROUTES_PARAMETERS)?.text("app"),
                    _ => {
                        let app = Query::parse(query, local::LOG_PARAMETERS)?.text("app");
                        return app
                            .as_deref()
                            .map_or(Right::Inspect(None), Right::Logs)
                            .check(operator);
                    }
                };
                Right::Inspect(app.as_deref()).check(operator)
            }
            Need::OperateRun if operator.grant.role == OperatorRole::Admin => Ok(()),
            Need::OperateRun => {
                Right::AnyApp.check(operator)?;
                let run = subject.and_then(|id| id.parse().ok()).map(InstanceId);
                // Clients retry on this code: the run may not have reached this node yet.
                let unknown = || Failure::new(Code::NotFound, "there is no such run");
                let app = run.and_then(|run| self.backend.app_of_run(run)).ok_or_else(unknown)?;
                // The client that attaches to a console chooses its command.
                let escapes = operator.grant.require_sandbox
                    && !run.is_some_and(|run| self.backend.is_sandboxed(run));
                let right = if escapes { Right::Admin } else { Right::Operate(&app) };
                right.check(operator)
            }
        }
    }
}

fn token_hash(header: Option<&HeaderValue>) -> Result<Digest, Failure> {
    let credentials = header.and_then(|value| value.to_str().ok()?.split_once(' '));
    let Some((_, token)) = credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
    else {
        return Err(Failure::new(Code::TokenInvalid, "the request has no token")
            .next("send `Authorization: Bearer TOKEN`"));
    };
    let token: OperatorToken = token.trim().parse().map_err(|error| {
        Failure::new(Code::TokenInvalid, "the token is malformed").because(error)
    })?;
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, &token.secret).as_ref());
    Ok(Digest(hash))
}

/// Bounds a name from a path for the audit log. Valid names are unchanged.
fn printable(name: &str) -> String {
    name.chars().filter(char::is_ascii_graphic).take(80).collect()
}

fn unlisted() -> Failure {
    Failure::new(Code::Forbidden, "this node does not serve that request remotely")
        .next("check that the node is at least as new as ctl, or run the command on a node")
}

fn too_many_connections() -> Failure {
    Failure::new(Code::Overloaded, "this token has too many connections to this node")
        .because(format!("the limit is {MAX_CONNECTIONS_PER_TOKEN}"))
        .next("close some tunnels, consoles or streaming commands, or use another node")
}

fn rate_limited(seconds: u64) -> Reply {
    let failure = Failure::new(Code::Overloaded, "too many failed attempts from this address")
        .next(format!("check the token, and try again in {seconds} s"));
    let mut reply = respond::failure_as(StatusCode::TOO_MANY_REQUESTS, &failure);
    reply.headers_mut().insert(RETRY_AFTER, seconds.into());
    closing(reply)
}

fn closing(mut reply: Reply) -> Reply {
    reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    reply
}
