//! Every endpoint, for the Unix socket and for remote requests that are authorized.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use rung_api::endpoints::{
    CreateSession, CreateToken, Endpoint, Group, HostApi, InjectFault, PREFIX, PutBundle, ROUTES,
    ReadArchive, ReadLogs, RecoverCluster, RemoteApi, RestoreDatabase, RestoreWithRoles,
    RevokeToken, SubmitChange, without_alias,
};
use rung_api::{ChangeRequest, SessionLink};
use rung_proto::{Code, Failure, Role};
use rung_system::now_ms;
use serde::de::DeserializeOwned;

use crate::access::Right;
use crate::backend::{Backend, ChangeOutcome, LogQuery, RoleRequest, Verb};
use crate::caller::Caller;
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
pub async fn handle(shared: &Arc<Shared>, caller: &Caller, request: Request<Incoming>) -> Reply {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let (path, query) = (uri.path(), uri.query().unwrap_or(""));
    let started = Instant::now();
    let reply = match path.strip_prefix(PREFIX) {
        Some(rest) => {
            let segments: Vec<&str> = rest.split('/').collect();
            let known = read::answer(shared, read::Asker::Operator, &method, &segments, query);
            let answered = match known.await {
                Some(answered) => answered,
                None => route(shared, caller, &segments, query, request).await,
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
    path: &[&str],
    query: &str,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let method = request.method().clone();
    let endpoint = HostApi::find(method.as_str(), path);
    let takes_query = matches!(endpoint, Some(HostApi::SearchLogs(_) | HostApi::GetTraffic(_)));
    if !takes_query && ReadLogs::ROUTE.capture(path).is_none() {
        Query::parse(query, &[])?;
    }
    if let Some(endpoint) = endpoint {
        return serve(shared, caller, endpoint, path, query, request).await;
    }
    // Each role finds the endpoint itself.
    let (allowed, full_path) = (allowed(path), without_alias(path));
    match full_path[..] {
        _ if allowed.is_empty() => Ok(respond::not_found(&format!("{PREFIX}{}", path.join("/")))),
        ["roles", role, ref about @ ..] if allowed.contains(&method.as_str()) => {
            let role = role_named(role)?;
            if method == Method::GET {
                return look(shared, role, role_request(Verb::Get, about, Bytes::new())?).await;
            }
            act(shared, caller, role, about, request.into_body()).await
        }
        _ => Ok(respond::method_not_allowed(&allowed.join(", "))),
    }
}

async fn serve(
    shared: &Arc<Shared>,
    caller: &Caller,
    endpoint: HostApi,
    path: &[&str],
    query: &str,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let backend = &shared.backend;
    Ok(match endpoint {
        HostApi::SubmitChange(_) => change(shared, caller, request.into_body()).await?,
        HostApi::GetIdempotencyKey(it) => respond::to(&it, &backend.idempotency_key()),
        HostApi::SubmitKeyedChange(it) => {
            let change = read_json(shared, &it, request.into_body()).await?;
            respond::to(&it, &keyed_change(shared, caller, &it.key, false, change).await??)
        }
        HostApi::RetryChange(it) => {
            let change = read_json(shared, &it, request.into_body()).await?;
            respond::to(&it, &keyed_change(shared, caller, &it.key, true, change).await?)
        }
        HostApi::PutBundle(_) => put_bundle(shared, request.into_body()).await?,
        HostApi::AttachRun(it) => attach::upgrade(shared, &it.run, request).await?,
        HostApi::ReadLogs(_) => logs(shared, caller, query).await?,
        HostApi::SearchLogs(_) => crate::log_search::handle(shared, caller, query).await?,
        HostApi::GetTraffic(_) => crate::log_search::routes(shared, query).await?,
        HostApi::GetTrace(it) => {
            let unread = |why: String| Failure::new(Code::Usage, why);
            let id = segment(&it.id)?.parse().map_err(unread)?;
            respond::to(&it, &ask(shared, backend.trace(id)).await?)
        }
        HostApi::ListFindings(it) => respond::to(&it, &ask(shared, backend.doctor()).await?),
        HostApi::GetCapacity(it) => respond::to(&it, &ask(shared, backend.capacity()).await?),
        HostApi::CheckLoss(it) => {
            let wanted = path[1..].iter().map(|name| segment(name)).collect::<Result<_, _>>()?;
            respond::to(&it, &ask(shared, backend.can_lose(wanted)).await?)
        }
        HostApi::ListEnv(it) => {
            respond::to(&it, &ask(shared, backend.env(segment(&it.app)?)).await?)
        }
        HostApi::DownloadDump(it) => dumps::download(shared, segment(&it.database)?).await?,
        HostApi::UploadDump(it) => {
            let restore = RestoreDatabase::new(segment(&it.database)?);
            dumps::restore(shared, caller, restore, request.into_body()).await?
        }
        HostApi::UploadDumpWithRoles(it) => {
            let restore = RestoreWithRoles::new(segment(&it.database)?);
            dumps::restore(shared, caller, restore, request.into_body()).await?
        }
        HostApi::InspectArchive(_) => {
            let body = read_body(shared, request.into_body()).await?;
            look(shared, Role::Db, RoleRequest::to(&ReadArchive, body)).await?
        }
        HostApi::ListAudit(it) => respond::to(&it, &ask(shared, backend.audit()).await?),
        HostApi::ListOperators(it) => respond::to(&it, &ask(shared, backend.operators()).await?),
        HostApi::ListTokens(it) => respond::to(&it, &ask(shared, backend.tokens()).await?),
        HostApi::CreateToken(_) => create_token(shared, caller, request.into_body()).await?,
        HostApi::RevokeToken(it) => revoke_token(shared, caller, &it).await?,
        HostApi::InjectFault(_) => make_fault(shared, caller, request.into_body()).await?,
        HostApi::RecoverCluster(_) => recover(shared, caller, request.into_body()).await?,
        HostApi::CreateSession(_) => open_session(shared),
    })
}

/// The methods of a path, or none if it does not exist here.
fn allowed(path: &[&str]) -> Vec<&'static str> {
    match path {
        ["roles", _, ..] => return vec!["GET", "POST"],
        _ if RemoteApi::find("GET", path).is_some() => return Vec::new(),
        _ => {}
    }
    // The alias `databases` has only the paths that are declared with it.
    let mut routes = ROUTES.iter().filter(|route| !route.path.starts_with("roles/"));
    let declared = routes.find(|route| route.capture(path).is_some()).map(|route| route.path);
    ROUTES.iter().filter(|route| Some(route.path) == declared).map(|route| route.method).collect()
}

pub fn segment(text: &str) -> Result<String, Failure> {
    decode(text)
        .filter(|decoded| !decoded.is_empty())
        .ok_or_else(|| Failure::new(Code::Usage, "the path is badly encoded"))
}

fn role_named(text: &str) -> Result<Role, Failure> {
    text.parse().map_err(|error| Failure::new(Code::NotFound, format!("{error}")))
}

fn role_request(verb: Verb, about: &[&str], body: Bytes) -> Result<RoleRequest, Failure> {
    let path = about.iter().map(|text| segment(text)).collect::<Result<_, _>>()?;
    Ok(RoleRequest { verb, path, body })
}

/// Asks a role something that changes nothing.
async fn look(shared: &Shared, role: Role, request: RoleRequest) -> Result<Reply, Failure> {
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
    let request = role_request(Verb::Post, about, read_body(shared, body).await?)?;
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
    let request = caller.admit_change(read_json(shared, &SubmitChange, body).await?)?;
    let work = |backend: Arc<dyn Backend>| async move { backend.change(request).await };
    Ok(respond::to(&SubmitChange, &run_change(shared, shared.config.limits.change, work).await?))
}

async fn keyed_change(
    shared: &Arc<Shared>,
    caller: &Caller,
    key: &str,
    is_retry: bool,
    request: ChangeRequest,
) -> Result<ChangeOutcome, Failure> {
    let request = caller.admit_change(request)?;
    let key = segment(key)?;
    let work = |backend: Arc<dyn Backend>| async move {
        backend.keyed_change(request, key, is_retry).await
    };
    run_change(shared, shared.config.limits.change, work).await
}

async fn recover(shared: &Arc<Shared>, caller: &Caller, body: Incoming) -> Result<Reply, Failure> {
    let mut request = read_json(shared, &RecoverCluster, body).await?;
    request.requested_by = caller.requester(&request.requested_by);
    let work = |backend: Arc<dyn Backend>| async move { backend.recover(request).await };
    Ok(respond::to(&RecoverCluster, &run_change(shared, shared.config.limits.backup, work).await?))
}

async fn make_fault(
    shared: &Arc<Shared>,
    caller: &Caller,
    body: Incoming,
) -> Result<Reply, Failure> {
    let mut request = read_json(shared, &InjectFault, body).await?;
    request.requested_by = caller.requester(&request.requested_by);
    let work = |backend: Arc<dyn Backend>| async move { backend.make_fault(request).await };
    Ok(respond::to(&InjectFault, &run_change(shared, shared.config.limits.change, work).await?))
}

async fn create_token(
    shared: &Arc<Shared>,
    caller: &Caller,
    body: Incoming,
) -> Result<Reply, Failure> {
    let mut request = read_json(shared, &CreateToken, body).await?;
    request.requested_by = caller.requester(&request.requested_by);
    let work = |backend: Arc<dyn Backend>| async move { backend.create_token(request).await };
    Ok(respond::to(&CreateToken, &run_change(shared, shared.config.limits.change, work).await?))
}

async fn revoke_token(
    shared: &Arc<Shared>,
    caller: &Caller,
    it: &RevokeToken,
) -> Result<Reply, Failure> {
    let (id, user) = (segment(&it.token)?, caller.requester(""));
    let work = |backend: Arc<dyn Backend>| async move { backend.revoke_token(id, user).await };
    Ok(respond::to(it, &run_change(shared, shared.config.limits.change, work).await?))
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
    Ok(respond::to(&PutBundle, &stored))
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
    let expires_ms = now_ms().saturating_add(millis(session::TICKET_LIFE));
    let url = format!("http://{address}/ui?ticket={ticket}");
    respond::to(&CreateSession, &SessionLink { url, expires_ms })
}

async fn read_json<T: DeserializeOwned>(
    shared: &Shared,
    _: &impl Endpoint<Request = T>,
    body: Incoming,
) -> Result<T, Failure> {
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
