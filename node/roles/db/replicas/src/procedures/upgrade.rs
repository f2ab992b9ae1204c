//! The jobs of a major version upgrade, and what their failures mean to the operator.

use rung_control_plane::queries::databases::postgres::upgrade::JobId;
use rung_control_plane::state::database_upgrades::UpgradeJob;
use rung_postgres::upgrade::{
    FenceToken, Transfer, UpgradeError, check, fence, unfence, verify_unchanged,
};
use rung_postgres::{Problem, roles};
use rung_proto::{Code, Failure};

use super::primary::{MAX_ATTEMPTS, Servers, connect, on_primary};
use crate::copies::backup::scratch_file;
use crate::member::handle::Replicas;

pub async fn run(replicas: Replicas, id: JobId, job: UpgradeJob) -> Result<(), Failure> {
    let source = match &job {
        UpgradeJob::CopySchema { from, .. } | UpgradeJob::CopyData { from, .. } => from,
        _ => job.store(),
    };
    // Nothing else would let the app log in again.
    let max_attempts =
        if matches!(job, UpgradeJob::Unfence { .. }) { u32::MAX } else { MAX_ATTEMPTS };
    let attempt = |servers| {
        let (replicas, job) = (replicas.clone(), job.clone());
        async move { attempt(&replicas, id, &job, servers).await }
    };
    let result = on_primary(&replicas, (source, job.store()), max_attempts, attempt).await?;
    result.map_err(|error| failure(&job, replicas.host.name(), &error))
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

/// The name of the database and its role in both versions.
fn database_of(job: &UpgradeJob) -> &str {
    job.store().split_once('/').map_or(job.store(), |(_, database)| database)
}

fn failure(job: &UpgradeJob, node: &str, error: &UpgradeError) -> Failure {
    let database = database_of(job);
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
