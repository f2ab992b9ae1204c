//! One job of an upgrade: its attempts, and what its failures mean to the operator.

use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::queries::databases::postgres::upgrade::{self, JobId};
use rung_control_plane::state::database_upgrades::UpgradeJob;
use rung_postgres::upgrade::{
    FenceToken, Source, Transfer, UpgradeError, check, fence, unfence, verify_unchanged,
};
use rung_postgres::{Home, Problem, roles};
use rung_proto::{Code, Failure, GroupId, NodeId};
use tokio::time::sleep;

use crate::copies::backup::scratch_file;
use crate::member::handle::Replicas;
use crate::member::peers::WalSource;
use crate::member::thread::on_own_thread;

/// Longer than a failover takes to begin.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Attempts during which no primary changed.
const MAX_ATTEMPTS: u32 = 4;

/// The primary of a store in one term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Primary {
    pub group: GroupId,
    pub node: NodeId,
    pub term: u64,
}

/// The servers that a job works with. They are the same unless it copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Servers {
    source: Primary,
    target: Primary,
}

fn servers(replicas: &Replicas, job: &UpgradeJob) -> Option<Servers> {
    let (state, view) = (replicas.host.control.state(), replicas.host.view());
    let primary = |store: &str| {
        let group = upgrade::group(store, &state)?;
        view.primary(group).map(|(node, status)| Primary { group, node, term: status.epoch })
    };
    let source = match job {
        UpgradeJob::CopySchema { from, .. } | UpgradeJob::CopyData { from, .. } => from,
        _ => job.store(),
    };
    Some(Servers { source: primary(source)?, target: primary(job.store())? })
}

/// Runs a job until it succeeds or fails for a reason other than a failover. The timeout of its
/// step bounds the time.
pub async fn run(replicas: Replicas, id: JobId, job: UpgradeJob) -> Result<(), Failure> {
    if let UpgradeJob::Citus { store, job } = &job {
        return Box::pin(crate::procedures::citus::jobs::run(&replicas, store, job)).await;
    }
    let mut attempts = 0;
    loop {
        let Some(used) = servers(&replicas, &job) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        // A connection to a primary that has vanished may not fail for minutes.
        let replaced = async {
            while servers(&replicas, &job).is_none_or(|current| current == used) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let (here, own_job) = (replicas.clone(), job.clone());
        let work = async move { Ok(Box::pin(attempt(&here, id, &own_job, used)).await) };
        let error = tokio::select! {
            result = on_own_thread(work) => match result? {
                Ok(()) => return Ok(()),
                Err(error) => error,
            },
            () = replaced => continue,
        };
        tracing::warn!(role = "db", %error, "a step of an upgrade failed");
        if matches!(error, UpgradeError::Server(_)) {
            sleep(RETRY_DELAY).await;
            attempts += u32::from(servers(&replicas, &job) == Some(used));
            // Nothing else would let the app log in again.
            if attempts < MAX_ATTEMPTS || matches!(job, UpgradeJob::Unfence { .. }) {
                continue;
            }
        }
        return Err(failure(&job, replicas.host.name(), &error));
    }
}

async fn attempt(
    replicas: &Replicas,
    id: JobId,
    job: &UpgradeJob,
    servers: Servers,
) -> Result<(), UpgradeError> {
    let (database, target) = (database_of(job), replicas.home(servers.target.group));
    let token = FenceToken { operation: id.operation.0, step: id.step };
    match job {
        UpgradeJob::Citus { .. } | UpgradeJob::Move { .. } => {
            Err(Problem::Refused("it is not a job of an upgrade".into()).into())
        }
        UpgradeJob::Fence { .. } => Ok(fence(&target, database, token).await?),
        UpgradeJob::Unfence { .. } => {
            unfence(&target, database, token).await?;
            // After a rollback, it lacks the logins that were added since the upgrade.
            let logins = crate::inspect::roles::logins(&replicas.host, database);
            if let Err(error) = roles::provide(&target, database, &logins).await {
                tracing::warn!(role = "db", %error, "a login may need `ctl db login add` again");
            }
            Ok(())
        }
        UpgradeJob::Role { name, change, .. } => {
            roles::change(&target, database, name, change).await.map_err(|error| match error {
                roles::RoleError::Server(problem) => UpgradeError::Server(problem),
                refusal => UpgradeError::Rejected(refusal.into()),
            })
        }
        UpgradeJob::VerifyUnchanged { .. } => verify_unchanged(&target, database).await,
        UpgradeJob::Check { major, .. } => {
            let scratch = replicas.scratch.allocate().await;
            let source = connect(replicas, servers.source, &scratch.home)?;
            check(&source, database, *major, &scratch.home).await
        }
        UpgradeJob::CopySchema { .. } | UpgradeJob::CopyData { .. } => {
            let scratch = replicas.scratch.allocate().await;
            let source = connect(replicas, servers.source, &scratch.home)?;
            let file = || {
                let file = scratch_file(&replicas.host, "a scratch file cannot be created");
                file.map_err(Problem::interrupted)
            };
            let files = [file()?, file()?];
            let transfer = Transfer { source: &source, target: &target, database, files };
            match job {
                UpgradeJob::CopyData { .. } => transfer.copy(token).await,
                _ => transfer.test_schema().await,
            }
        }
    }
}

pub fn connect(replicas: &Replicas, primary: Primary, scratch: &Home) -> Result<Source, Problem> {
    let Primary { group, node, term } = primary;
    if node == replicas.host.id {
        return Ok(Source::local(&replicas.home(group)));
    }
    let mesh = Arc::new(WalSource { host: Arc::clone(&replicas.host), group });
    Source::remote(scratch, mesh, node, term)
}

/// The name of the database and its role in both versions.
fn database_of(job: &UpgradeJob) -> &str {
    job.store().split_once('/').map_or(job.store(), |(_, database)| database)
}

fn failure(job: &UpgradeJob, node: &str, error: &UpgradeError) -> Failure {
    let database = database_of(job);
    if let UpgradeJob::Role { name, .. } = job {
        return Failure::new(
            Code::Precondition,
            format!("the change of the role {name} did not complete"),
        )
        .because(error)
        .next(format!("see `ctl db role ls {database}`"));
    }
    let unfit = format!("{node} cannot run {database} on the new version of PostgreSQL");
    let (code, what, next) = match error {
        UpgradeError::MissingExtensions(_) => (
            Code::Precondition,
            unfit,
            "install their packages for the new version on every node, then try again".to_owned(),
        ),
        UpgradeError::NoSpace { .. } => {
            (Code::DiskFull, unfit, "free disk space there, then try again".to_owned())
        }
        UpgradeError::Rejected(_) => (
            Code::Precondition,
            format!("the new version of PostgreSQL cannot load {database}"),
            "the old version continues to serve; correct the cause, then try again".to_owned(),
        ),
        UpgradeError::Changed => (
            Code::DataLoss,
            format!("a rollback would lose the writes to {database} since its upgrade"),
            format!("`ctl db upgrade {database} --rollback --accept-data-loss` discards them"),
        ),
        UpgradeError::Server(_) => (
            Code::Precondition,
            format!("the version of {database} was not changed, because a step failed on {node}"),
            "see `ctl doctor` and `ctl logs db`, then try again".to_owned(),
        ),
    };
    Failure::new(code, what).because(error).next(next)
}
