//! What `ctl queue` asks.

use std::sync::Arc;

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_amqp::Server;
use rung_api::endpoints::QueueApi;
use rung_api::soft::QueueStatus;
use rung_api::{
    Death, JobsRemoved, JobsReplayed, Queue, QueueDetail, QueueList, QueueUrl, ReplayRequest,
    WaitingJob, WaitingJobs,
};
use rung_control_plane::queries::backlogs;
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::handle::role::{endpoint, respond};
use rung_proto::{Code, Failure, Role};
use rung_queue::last_death;
use rung_queue::link::{Answer, Question, Waiting};

use crate::admin::Session;
use crate::brokers::app_of;
use crate::{QueueRole, url};

/// Answers a request; see `rung_api` for what each is about.
///
/// # Errors
/// When it cannot be answered here, or is none.
pub async fn answer(role: &QueueRole, request: RoleRequest) -> Result<Bytes, Failure> {
    if let ["queues", app, queue, _, ..] = request.parts().1[..] {
        refuse_backlog(role, app, queue)?;
    }
    match endpoint(Role::Queue, &request)? {
        QueueApi::ListQueues(it) => respond(&it, &list(role)),
        QueueApi::GetQueueUrl(it) => respond(&it, &url_of(role, &it.app).await?),
        QueueApi::GetQueue(it) => respond(&it, &detail(role, &it.app, &it.queue)?),
        QueueApi::ListJobs(it) => respond(&it, &peek(role, &it.app, &it.queue, &it.count).await?),
        QueueApi::PurgeQueue(it) => {
            let question = Question::PurgeQueue { name: it.queue.clone() };
            respond(&it, &remove(role, &it.app, question).await?)
        }
        QueueApi::DeleteQueue(it) => {
            let (name, if_empty) = (it.queue.clone(), request.body(&it)?.if_empty);
            let question = Question::DeleteQueue { name, if_unused: false, if_empty };
            respond(&it, &remove(role, &it.app, question).await?)
        }
        QueueApi::ReplayJobs(it) => {
            respond(&it, &replay(role, &it.app, &it.queue, request.body(&it)?).await?)
        }
    }
}

/// Rung only counts the jobs in Redis and SQL.
fn refuse_backlog(role: &QueueRole, app: &str, name: &str) -> Result<(), Failure> {
    let queue = list(role).queues.into_iter().find(|it| it.app == app && it.name == name);
    if queue.is_some_and(|queue| queue.source.is_some()) {
        return Err(Failure::new(Code::Precondition, format!("{name} is not an AMQP queue"))
            .next("use the tools of the app's job library"));
    }
    Ok(())
}

fn server(role: &QueueRole) -> Result<Arc<Server>, Failure> {
    role.port.server().ok_or_else(|| {
        let why = role.port.problem().unwrap_or_else(|| "no app has queues yet".to_owned());
        Failure::new(Code::Precondition, "the queues cannot be reached from this node")
            .because(why)
            .next("deploy an app whose rung.toml has [queue], or try another node")
    })
}

fn list(role: &QueueRole) -> QueueList {
    QueueList { queues: queues(&role.host.control.state(), &role.host.view()) }
}

/// Every queue, as its leader told of it; if there is none, as the last one did.
fn queues(state: &State, view: &View) -> Vec<Queue> {
    let mut queues = Vec::new();
    for store in state.active_stores(StoreKind::Queue) {
        let app = app_of(&store.name);
        let shard = store.shards.get(&0);
        let primary = shard.and_then(|shard| view.primary(shard.group)).map(|(node, _)| node);
        let told = |soft: &rung_api::soft::Shared| -> Vec<QueueStatus> {
            soft.queues.iter().filter(|queue| queue.app == app).cloned().collect()
        };
        let by_primary = primary.and_then(|node| view.soft.get(&node)).map(told);
        let by_others =
            || view.soft.values().map(told).max_by_key(|all| all.first().map(|it| it.since_ms));
        let told = by_primary.filter(|all| !all.is_empty()).or_else(by_others).unwrap_or_default();
        let leader = primary.filter(|node| view.is_up(*node)).map(|node| state.node_name(node));
        queues.extend(told.into_iter().map(|queue| shown(queue, leader.clone())));
    }
    queues.extend(backlogs::queues(view).into_iter().map(|(node, status, queue)| Queue {
        source: Some(status.role),
        unacked_unknown: !status.sample.counts_running,
        ..shown(queue.clone(), Some(state.node_name(node)))
    }));
    queues.extend(backlogs::failures(state, view).into_iter().map(|(status, error)| {
        let store = if status.role == Role::Db { "sql" } else { status.role.name() };
        let (app, name) = (status.app.clone(), format!("{store}:{}", status.worker));
        let queue = QueueStatus { app, name, since_ms: status.since_ms, ..QueueStatus::default() };
        let (source, error) = (Some(status.role), Some(error.to_owned()));
        Queue { source, error, unacked_unknown: true, ..shown(queue, None) }
    }));
    queues
}

fn shown(queue: QueueStatus, leader: Option<String>) -> Queue {
    Queue {
        app: queue.app,
        name: queue.name,
        leader,
        ready: queue.ready,
        unacked: queue.unacked,
        consumers: queue.consumers,
        oldest_ms: queue.oldest_ms,
        published: queue.published,
        finished: queue.finished,
        since_ms: queue.since_ms,
        source: None,
        unacked_unknown: false,
        error: None,
    }
}

fn detail(role: &QueueRole, app: &str, name: &str) -> Result<QueueDetail, Failure> {
    let (state, view) = (role.host.control.state(), role.host.view());
    let queue = queues(&state, &view).into_iter().find(|it| it.app == app && it.name == name);
    let queue = queue.ok_or_else(|| {
        Failure::new(Code::NotFound, format!("{app} has no queue {name}"))
            .next("`ctl queue ls` lists them")
    })?;
    let name = StoreKind::Queue.name_for(app);
    let mut stores = rung_storage::status::shards(StoreKind::Queue, &state, &view);
    stores.retain(|store| store.database == name && queue.source.is_none());
    Ok(QueueDetail { queue, store: stores.pop() })
}

async fn url_of(role: &QueueRole, app: &str) -> Result<QueueUrl, Failure> {
    let store = StoreKind::Queue.name_for(app);
    if !role.host.control.state().databases.contains_key(&store) {
        return Err(Failure::new(Code::NotFound, format!("{app} has no queues"))
            .next("add [queue] to its rung.toml, and deploy it"));
    }
    let password = role.host.password(Role::Queue, app).await?;
    let address = role.host.offers.client_ports.address(Role::Queue).await?;
    Ok(QueueUrl { url: url::of_app(app, &password, address) })
}

async fn peek(
    role: &QueueRole,
    app: &str,
    queue: &str,
    most: &str,
) -> Result<WaitingJobs, Failure> {
    let most =
        most.parse().map_err(|_| Failure::new(Code::Usage, "the number of jobs is invalid"))?;
    let question = Question::Peek { queue: queue.to_owned(), most };
    match Session::open(&*server(role)?, app, question).await?.1 {
        Answer::Jobs { jobs } => Ok(WaitingJobs { jobs: jobs.iter().map(job).collect() }),
        _ => Err(surprise()),
    }
}

fn job(job: &Waiting) -> WaitingJob {
    WaitingJob {
        at_ms: u64::try_from(job.at).unwrap_or(0),
        returns: job.returns,
        bytes: job.size,
        body: String::from_utf8_lossy(&job.message.body).into_owned(),
        died: last_death(&job.message).map(|death| Death {
            queue: death.queue,
            reason: death.reason,
            at_ms: death.at.saturating_mul(1000),
            count: death.count,
        }),
    }
}

/// The broker counts the jobs, because the counts in the soft state lag behind. The count keeps
/// jobs that fail again from being replayed twice.
async fn replay(
    role: &QueueRole,
    app: &str,
    queue: &str,
    request: ReplayRequest,
) -> Result<JobsReplayed, Failure> {
    let count = Question::DeclareQueue {
        name: queue.to_owned(),
        passive: true,
        durable: false,
        exclusive: false,
        auto_delete: false,
        arguments: Default::default(),
    };
    let (mut session, answer) = Session::open(&*server(role)?, app, count).await?;
    let Answer::Queue { messages, .. } = answer else { return Err(surprise()) };
    let limit = if request.all { u64::MAX } else { request.most };
    let replayed = session.replay(queue, limit.min(messages.into())).await;
    session.close().await;
    replayed
}

async fn remove(role: &QueueRole, app: &str, question: Question) -> Result<JobsRemoved, Failure> {
    match Session::open(&*server(role)?, app, question).await?.1 {
        Answer::Removed { messages } => Ok(JobsRemoved { removed: messages.into() }),
        _ => Err(surprise()),
    }
}

fn surprise() -> Failure {
    Failure::new(Code::Internal, "unexpected response from the broker").next("report this")
}
