//! Records consistent restore points of a sharded database, from its coordinator's primary.

use std::time::Duration;

use futures_util::future::try_join_all;
use rung_backup::UPLOAD_INTERVAL;
use rung_host::cluster::protocol::service;
use rung_postgres::{Cut, Home, OffsiteError, PositionProbe, Problem, ShardPoint, UploadStatus};
use rung_proto::GroupId;
use rung_repository::Repository;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::member::handle::Replicas;
use crate::member::peers::RemoteError;

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Failovers and new shards prevent cuts for a while. That is a problem only after this long.
const REPORT_AFTER: Duration = Duration::from_secs(60);

/// A request to the node of a shard's primary. Only sharded databases cause one.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Request {
    cut_of: GroupId,
    action: Action,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    /// Opens the probe. Fails unless the shard's backup is running and has a base.
    Check,
    Position,
    Upload(ShardPoint),
}

#[derive(Serialize, Deserialize)]
pub struct Response(Result<Option<ShardPoint>, RemoteError>);

pub async fn serve(replicas: &Replicas, request: Request) -> Response {
    Response(execute(replicas, request).await.map_err(|problem| RemoteError(problem.to_string())))
}

async fn execute(replicas: &Replicas, request: Request) -> Result<Option<ShardPoint>, Problem> {
    let member = replicas.member(request.cut_of).filter(|member| member.is_primary());
    let member = member.ok_or(Problem::Unavailable("its primary has changed"))?;
    let mut status = member.uploads.borrow().clone();
    let uploaded = status.borrow().uploaded;
    let uploaded = uploaded.ok_or(Problem::Unavailable("its backup is not current"))?;
    match request.action {
        Action::Check => {
            member.probe.send_replace(Some(PositionProbe::open(&member.home).await?));
            Ok(None)
        }
        Action::Position => match member.probe.send_replace(None) {
            Some(probe) => probe.read(uploaded, &member.lease).await.map(Some),
            None => Err(Problem::Unavailable("its primary has changed")),
        },
        Action::Upload(point) if uploaded.covers(point) => Ok(None),
        Action::Upload(point) => {
            member.upload_now.notify_one();
            let ends = status.wait_for(|it| it.uploaded.is_none_or(|it| it.covers(point)));
            let ended = timeout(UPLOAD_TIMEOUT, ends).await;
            let is_done = matches!(ended, Ok(Ok(status)) if status.uploaded.is_some());
            is_done.then_some(None).ok_or(Problem::Unavailable("its WAL was not uploaded"))
        }
    }
}

pub struct Cutter {
    pub replicas: Replicas,
    pub database: String,
    pub home: Home,
    pub folder: Repository,
}

impl Cutter {
    /// Runs until it is dropped, and publishes the newest cut as the backup's progress.
    pub async fn run(self, status: watch::Sender<UploadStatus>) {
        let (mut flushes, mut succeeded) =
            (self.replicas.storage.backups.flushes(), Instant::now());
        loop {
            let began = Instant::now();
            let next = match Box::pin(self.cut()).await {
                Ok(ms) => {
                    succeeded = Instant::now();
                    let done =
                        UploadStatus { complete_ms: Some(ms), point_ms: ms, ..Default::default() };
                    status.send_replace(done);
                    began + UPLOAD_INTERVAL
                }
                Err(error) if succeeded.elapsed() < REPORT_AFTER => {
                    tracing::debug!(role = "db", database = self.database, %error, "a cut failed");
                    Instant::now() + RETRY_DELAY
                }
                Err(error) => {
                    let problem =
                        format!("the shards have no recent common restore point: {error}");
                    status.send_modify(|status| status.problem = Some(problem));
                    Instant::now() + UPLOAD_INTERVAL
                }
            };
            tokio::select! {
                () = sleep_until(next) => {}
                Ok(()) = flushes.changed() => {}
            }
        }
    }

    async fn cut(&self) -> Result<u64, OffsiteError> {
        let state = self.replicas.host.control.state();
        let record = state.database(&self.database);
        let sharded = record.and_then(|record| Some((record, record.postgres.citus.clone()?)));
        let (record, citus) = sharded.ok_or(Problem::Unavailable("it is not sharded"))?;
        let call = |number: u32, action| async move {
            let result = match record.shards.get(&number) {
                // It must be the server that holds the lock, even if that has been replaced.
                Some(shard) if number == 0 => {
                    execute(&self.replicas, Request { cut_of: shard.group, action }).await
                }
                Some(shard) => self.call(Request { cut_of: shard.group, action }).await,
                None => Err(Problem::Unavailable("it does not exist")),
            };
            result.map_err(|problem| problem.context(format!("shard {number}")))
        };
        // Commits must not pause for a shard that is known to fail.
        let checks: Vec<_> = record.shards.keys().map(|it| call(*it, Action::Check)).collect();
        try_join_all(checks).await?;
        let position = |number| async move {
            let point = call(number, Action::Position).await?;
            point.ok_or_else(|| Problem::Unexpected(format!("shard {number} returned no position")))
        };
        let cut = Cut::take(&self.home, &self.database, citus, position).await?;
        let uploads: Vec<_> = cut
            .shards
            .iter()
            .map(|(number, point)| call(*number, Action::Upload(*point)))
            .collect();
        try_join_all(uploads).await?;
        cut.upload(&self.folder).await?;
        Ok(cut.ms)
    }

    async fn call(&self, request: Request) -> Result<Option<ShardPoint>, Problem> {
        let host = &self.replicas.host;
        let node = host.view().primary(request.cut_of).map(|(node, _)| node);
        let node = node.ok_or(Problem::Unavailable("it has no primary"))?;
        if node == host.id {
            return execute(&self.replicas, request).await;
        }
        let wait = match request.action {
            Action::Check => UPLOAD_INTERVAL,
            Action::Position => QUERY_TIMEOUT,
            Action::Upload(_) => UPLOAD_TIMEOUT,
        };
        let response = host.ask(node, service::POSTGRES, &request, wait).await;
        let Response(result) = response.map_err(Problem::interrupted)?;
        result.map_err(Problem::interrupted)
    }
}
