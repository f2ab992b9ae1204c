//! Every endpoint, for the Unix socket and for remote requests that are authorized.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use rung_api::{FaultRequest, RecoverRequest, SessionLink, TokenRequest};
use rung_proto::{Code, Failure, Role};
use rung_system::now_ms;
use serde::de::DeserializeOwned;

use crate::access::Right;
use crate::backend::{Backend, ChangeOutcome, LogQuery, RoleRequest, Verb};
use crate::caller::Caller;
use crate::client_format::ClientFormat;
use crate::query::{Query, decode};
use crate::respond::{self, Reply};
use crate::server::{Shared, browser_address, within};
use crate::upload::{self, Upload};
use crate::{attach, dumps, follow, public, read, session};

/// Lines of the past that `logs` gives when not told, and at most.
const LOG_LINES: usize = 100;
const MAX_LOG_LINES: usize = 10_000;
pub use crate::log_search::PARAMETERS as LOG_PARAMETERS;

/// Responds to one request.
pub async fn handle(
    shared: &Arc<Shared>,
    caller: &Caller,
    format: ClientFormat,
    request: Request<Incoming>,
) -> Reply {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let (path, query) = (uri.path(), uri.query().unwrap_or(""));
    let started = Instant::now();
    let reply = match path.strip_prefix("/api/v1/") {
        Some(rest) => {
            let segments: Vec<&str> = rest.split('/').collect();
            let known =
                read::answer(shared, read::Asker::Operator(format), &method, &segments, query);
            let answered = match known.await {
                Some(answered) => answered,
                None => route(shared, caller, format, &segments, query, request).await,
            };
            match answered {
                Ok(reply) => reply,
                Err(failure) => respond::failure(&failure),
            }
        }
        None => public::role_probe(shared, path, query)
            .or_else(|| public::probe(shared, path))
            .unwrap_or_else(|| respond::not_found(path)),
    };
    let (status, took) = (reply.status().as_u16(), started.elapsed());
    tracing::debug!(%method, path, user = caller.requester(""), status, ?took, "admin request");
    reply
}

async fn route(
    shared: &Arc<Shared>,
    caller: &Caller,
    format: ClientFormat,
    path: &[&str],
    query: &str,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    if let (&Method::GET, ["logs", "search"]) = (request.method(), path) {
        return crate::log_search::handle(shared, caller, query).await;
    }
    if let (&Method::GET, ["routes"]) = (request.method(), path) {
        return crate::log_search::routes(shared, query).await;
    }
    // `logs` alone has a query here.
    if path != ["logs"] {
        Query::parse(query, &[])?;
    }
    if let (&Method::GET, ["runs", id, "attach"]) = (request.method(), path) {
        return attach::upgrade(shared, id, request).await;
    }
    let (head, body) = request.into_parts();
    match (head.method.as_str(), path) {
        ("POST", ["operations"]) => change(shared, caller, body).await,
        ("GET", ["idempotency-key"]) => Ok(respond::json(&shared.backend.idempotency_key())),
        ("POST", ["changes", key]) => {
            Ok(respond::json(&keyed_change(shared, caller, key, false, body).await??))
        }
        ("POST", ["changes", key, "retry"]) => {
            Ok(respond::json(&keyed_change(shared, caller, key, true, body).await?))
        }
        ("PUT", ["bundles"]) => put_bundle(shared, body).await,
        ("GET", ["logs"]) => logs(shared, caller, query).await,
        ("GET", ["audit"]) => Ok(respond::json(&ask(shared, shared.backend.audit()).await?)),
        ("GET", ["capacity"]) => Ok(respond::json(&ask(shared, shared.backend.capacity()).await?)),
        ("GET", ["doctor"]) => Ok(respond::json(&ask(shared, shared.backend.doctor()).await?)),
        ("GET", ["traces", id]) => {
            let unread = |why: String| Failure::new(Code::Usage, why);
            let id = segment(id)?.parse().map_err(unread)?;
            Ok(respond::json(&ask(shared, shared.backend.trace(id)).await?))
        }
        ("GET", ["can-lose", wanted @ ..]) if !wanted.is_empty() => {
            let wanted = wanted.iter().map(|name| segment(name)).collect::<Result<_, _>>()?;
            Ok(respond::json(&ask(shared, shared.backend.can_lose(wanted)).await?))
        }
        ("POST", ["chaos"]) => make_fault(shared, caller, body).await,
        ("GET", ["apps", app, "env"]) => {
            let app = segment(app)?;
            Ok(respond::json(&ask(shared, shared.backend.env(app)).await?))
        }
        ("POST", ["recover"]) => recover(shared, caller, body).await,
        ("GET", ["databases"]) => look(shared, Role::Db, &[], Bytes::new()).await,
        ("GET", ["databases", about @ ..]) if permits(path, "GET") => {
            look(shared, Role::Db, about, Bytes::new()).await
        }
        ("POST", ["databases", about @ ..]) if permits(path, "POST") => {
            act(shared, caller, Role::Db, about, body).await
        }
        ("POST", ["archives"]) => {
            let body = read_body(shared, body).await?;
            look(shared, Role::Db, &["archives"], body).await
        }
        ("GET", ["roles", "control", "alerts"]) => alerts(shared, format).await,
        ("GET", ["roles", role, about @ ..]) => {
            look(shared, role_named(role)?, about, Bytes::new()).await
        }
        ("POST", ["roles", role, about @ ..]) => {
            act(shared, caller, role_named(role)?, about, body).await
        }
        ("POST", ["dumps", database]) => dumps::download(shared, segment(database)?).await,
        ("PUT", ["dumps", database]) => {
            dumps::restore(shared, segment(database)?, "restore", body).await
        }
        ("PUT", ["dumps", database, "with-roles"]) => {
            dumps::restore(shared, segment(database)?, "restore-with-roles", body).await
        }
        ("GET", ["operators"]) => {
            Ok(respond::json(&ask(shared, shared.backend.operators()).await?))
        }
        ("GET", ["tokens"]) => Ok(respond::json(&ask(shared, shared.backend.tokens()).await?)),
        ("POST", ["tokens"]) => create_token(shared, caller, body).await,
        ("DELETE", ["tokens", id]) => revoke_token(shared, caller, segment(id)?).await,
        ("POST", ["sessions"]) => Ok(open_session(shared)),
        (_, path) => Ok(match allowed(path) {
            Some(methods) => respond::method_not_allowed(methods),
            None => respond::not_found(&format!("/api/v1/{}", path.join("/"))),
        }),
    }
}

/// The methods of a path that exists.
fn allowed(path: &[&str]) -> Option<&'static str> {
    Some(match path {
        ["operations"] => "GET, POST",
        ["tokens"] | ["databases", _, "move"] => "GET, POST",
        ["status" | "events" | "top" | "logs" | "audit" | "doctor" | "databases"] => "GET",
        ["operations", _]
        | ["apps", _, "env"]
        | ["databases", _, "url" | "tails" | "shards" | "metrics" | "settings"] => "GET",
        ["databases", _, "backup" | "restore" | "restore-archive" | "scrub"]
        | ["databases", _, "tails", "replay"]
        | ["databases", _, "terminate" | "restore-with-roles"]
        | ["databases", _, "shards", "tables" | "locate" | "rehearse"]
        | ["archives" | "recover" | "chaos"] => "POST",
        ["can-lose", _, ..] | ["traces", _] | ["runs", _, "attach"] => "GET",
        ["databases", _, "tails", _] | ["databases", _, "shards", "advice" | "hot"] => "GET",
        ["idempotency-key" | "operators" | "history" | "capacity" | "routes"] => "GET",
        ["logs", "search"] => "GET",
        ["databases", _, "roles"] | ["databases", _, "url", _] => "GET",
        ["dumps", _, "with-roles"] => "PUT",
        ["dumps", _] => "POST, PUT",
        ["changes", _] | ["changes", _, "retry"] => "POST",
        ["tokens", _] => "DELETE",
        ["bundles"] => "PUT",
        ["sessions"] => "POST",
        ["roles", _, ..] => "GET, POST",
        _ => return None,
    })
}

fn permits(path: &[&str], method: &str) -> bool {
    allowed(path).is_some_and(|methods| methods.contains(method))
}

pub fn segment(text: &str) -> Result<String, Failure> {
    decode(text)
        .filter(|decoded| !decoded.is_empty())
        .ok_or_else(|| Failure::new(Code::Usage, "the path is badly encoded"))
}

fn role_named(text: &str) -> Result<Role, Failure> {
    text.parse().map_err(|error| Failure::new(Code::NotFound, format!("{error}")))
}

fn request(verb: Verb, about: &[&str], body: Bytes) -> Result<RoleRequest, Failure> {
    let path = about.iter().map(|text| segment(text)).collect::<Result<_, _>>()?;
    Ok(RoleRequest { verb, path, body })
}

async fn alerts(shared: &Shared, format: ClientFormat) -> Result<Reply, Failure> {
    let request = request(Verb::Get, &["alerts"], Bytes::new())?;
    let json = ask(shared, shared.backend.ask_role(Role::Control, request)).await?;
    Ok(respond::written_json(format.restrict_alerts(json).await))
}

/// Asks a role something that changes nothing.
async fn look(shared: &Shared, role: Role, about: &[&str], body: Bytes) -> Result<Reply, Failure> {
    let request = request(Verb::Get, about, body)?;
    let answer = ask(shared, shared.backend.ask_role(role, request)).await?;
    Ok(respond::written_json(answer))
}

/// Has a role do something.
async fn act(
    shared: &Arc<Shared>,
    caller: &Caller,
    role: Role,
    about: &[&str],
    body: Incoming,
) -> Result<Reply, Failure> {
    let request = request(Verb::Post, about, read_body(shared, body).await?)?;
    let request = caller.admit_role_request(role, request)?;
    let work = |backend: Arc<dyn Backend>| async move { backend.ask_role(role, request).await };
    // It may copy a whole database.
    Ok(respond::written_json(run_change(shared, shared.config.limits.backup, work).await?))
}

async fn ask<T>(
    shared: &Shared,
    answer: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    within(shared.config.limits.read, answer).await
}

/// Runs a change in its own task, so that a client that goes away does not end it
/// half way.
pub async fn run_change<T, F>(
    shared: &Shared,
    deadline: Duration,
    make: impl FnOnce(Arc<dyn Backend>) -> F,
) -> Result<T, Failure>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let permit = Arc::clone(&shared.changes).try_acquire_owned().map_err(|_| {
        Failure::new(Code::Overloaded, "nothing was changed: too many concurrent changes")
            .next("wait for some to finish, then try again")
    })?;
    let work = make(Arc::clone(&shared.backend));
    let (done, outcome) = tokio::sync::oneshot::channel();
    shared.tasks.spawn(async move {
        let result = work.await;
        drop(permit);
        // The client may be gone.
        let _ = done.send(result);
    });
    match tokio::time::timeout(deadline, outcome).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(unknown("the node failed while processing the request")),
        Err(_) => Err(unknown(&format!("no response within {} s", deadline.as_secs()))),
    }
}

fn unknown(why: &str) -> Failure {
    Failure::new(Code::OutcomeUnknown, "it is not known whether the change was made")
        .because(why)
        .next("see `ctl op ls` and `ctl status` before you try again")
}

async fn change(shared: &Arc<Shared>, caller: &Caller, body: Incoming) -> Result<Reply, Failure> {
    let request = caller.admit_change(read_json(shared, body).await?)?;
    let work = |backend: Arc<dyn Backend>| async move { backend.change(request).await };
    Ok(respond::json(&run_change(shared, shared.config.limits.change, work).await?))
}

async fn keyed_change(
    shared: &Arc<Shared>,
    caller: &Caller,
    key: &str,
    is_retry: bool,
    body: Incoming,
) -> Result<ChangeOutcome, Failure> {
    let request = caller.admit_change(read_json(shared, body).await?)?;
    let key = segment(key)?;
    let work = |backend: Arc<dyn Backend>| async move {
        backend.keyed_change(request, key, is_retry).await
    };
    run_change(shared, shared.config.limits.change, work).await
}

async fn recover(shared: &Arc<Shared>, caller: &Caller, body: Incoming) -> Result<Reply, Failure> {
    let mut request: RecoverRequest = read_json(shared, body).await?;
    request.requested_by = caller.requester(&request.requested_by);
    let work = |backend: Arc<dyn Backend>| async move { backend.recover(request).await };
    Ok(respond::json(&run_change(shared, shared.config.limits.backup, work).await?))
}

async fn make_fault(
    shared: &Arc<Shared>,
    caller: &Caller,
    body: Incoming,
) -> Result<Reply, Failure> {
    let mut request: FaultRequest = read_json(shared, body).await?;
    request.requested_by = caller.requester(&request.requested_by);
    let work = |backend: Arc<dyn Backend>| async move { backend.make_fault(request).await };
    Ok(respond::json(&run_change(shared, shared.config.limits.change, work).await?))
}

async fn create_token(
    shared: &Arc<Shared>,
    caller: &Caller,
    body: Incoming,
) -> Result<Reply, Failure> {
    let mut request: TokenRequest = read_json(shared, body).await?;
    request.requested_by = caller.requester(&request.requested_by);
    let work = |backend: Arc<dyn Backend>| async move { backend.create_token(request).await };
    Ok(respond::json(&run_change(shared, shared.config.limits.change, work).await?))
}

async fn revoke_token(shared: &Arc<Shared>, caller: &Caller, id: String) -> Result<Reply, Failure> {
    let user = caller.requester("");
    let work = |backend: Arc<dyn Backend>| async move { backend.revoke_token(id, user).await };
    Ok(respond::json(&run_change(shared, shared.config.limits.change, work).await?))
}

async fn put_bundle(shared: &Arc<Shared>, mut body: Incoming) -> Result<Reply, Failure> {
    let upload = match receive_bundle(shared, &mut body).await {
        Ok(upload) => upload,
        Err(failure) => {
            upload::discard(&mut body).await;
            return Err(failure);
        }
    };
    let work = |backend: Arc<dyn Backend>| async move {
        // The file lives as long as the work on it.
        let upload = upload;
        backend.put_bundle(upload.path().to_owned()).await
    };
    let stored = run_change(shared, shared.config.limits.store, work).await;
    // A bundle alone changes nothing that runs, so nothing is left in the dark.
    let stored = stored.map_err(|failure| match failure.code {
        Code::OutcomeUnknown => Failure::new(Code::Unreachable, "the bundle was not stored")
            .because(failure.why)
            .next("nothing was changed; try again"),
        _ => failure,
    })?;
    Ok(respond::json(&stored))
}

async fn receive_bundle(shared: &Shared, body: &mut Incoming) -> Result<Upload, Failure> {
    let limits = &shared.config.limits;
    let turn = tokio::time::timeout(limits.upload_wait, shared.uploads.acquire());
    let Ok(Ok(_permit)) = turn.await else {
        return Err(Failure::new(Code::Overloaded, "other bundles are being uploaded")
            .next("try again when they are done"));
    };
    let directory = &shared.config.upload_dir;
    upload::receive(directory, body, limits.bundle_bytes, limits.stalled).await
}

async fn logs(shared: &Arc<Shared>, caller: &Caller, query: &str) -> Result<Reply, Failure> {
    let query = Query::parse(query, &["app", "role", "node", "lines", "follow"])?;
    let wanted = LogQuery {
        app: query.text("app"),
        // The backend falls back to the role if the app does not exist.
        role: query.value("role")?.filter(|_| caller.require(Right::Inspect(None)).is_ok()),
        node: query.text("node"),
        lines: query.value("lines")?.unwrap_or(LOG_LINES),
        follow: query.flag("follow")?,
    };
    if wanted.lines > MAX_LOG_LINES {
        return Err(Failure::new(Code::Usage, "too many log lines were requested")
            .because(format!("{} requested, the limit is {MAX_LOG_LINES}", wanted.lines)));
    }
    let (writer, reply) = shared.streams.open()?;
    let lines = ask(shared, shared.backend.logs(wanted)).await?;
    shared.tasks.spawn(follow::logs(lines, writer));
    Ok(reply)
}

fn open_session(shared: &Shared) -> Reply {
    let ticket = shared.with_sessions(|sessions| sessions.issue_ticket(Instant::now()));
    let address = browser_address(shared.tcp);
    respond::json(&SessionLink {
        url: format!("http://{address}/ui?ticket={ticket}"),
        expires_ms: now_ms().saturating_add(millis(session::TICKET_LIFE)),
    })
}

async fn read_json<T: DeserializeOwned>(shared: &Shared, body: Incoming) -> Result<T, Failure> {
    serde_json::from_slice(&read_body(shared, body).await?)
        .map_err(|error| Failure::new(Code::Usage, "the request is malformed").because(error))
}

async fn read_body(shared: &Shared, body: Incoming) -> Result<Bytes, Failure> {
    let limits = &shared.config.limits;
    let whole =
        tokio::time::timeout(limits.stalled, Limited::new(body, limits.body_bytes).collect());
    let read = whole
        .await
        .map_err(|_| Failure::new(Code::Usage, "timed out reading the request body"))?
        .map_err(|error| {
            Failure::new(Code::Usage, "the request's body cannot be read").because(error)
        })?;
    Ok(read.to_bytes())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
