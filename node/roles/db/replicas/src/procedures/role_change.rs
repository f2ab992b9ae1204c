//! The job that changes a role.

use rung_api::RoleChange;
use rung_postgres::roles::{self, RoleError};
use rung_postgres::upgrade::UpgradeError;
use rung_proto::{Code, Failure};

use super::primary::{MAX_ATTEMPTS, Servers, on_primary};
use crate::member::handle::Replicas;

pub async fn run(
    replicas: Replicas,
    database: String,
    name: String,
    change: RoleChange,
) -> Result<(), Failure> {
    let attempt = |servers: Servers| {
        let (home, job) =
            (replicas.home(servers.target.group), (database.clone(), name.clone(), change.clone()));
        async move {
            roles::change(&home, &job.0, &job.1, &job.2).await.map_err(|error| match error {
                RoleError::Server(problem) => UpgradeError::Server(problem),
                refusal => UpgradeError::Rejected(refusal.into()),
            })
        }
    };
    on_primary(&replicas, (&database, &database), MAX_ATTEMPTS, attempt).await?.map_err(|error| {
        let what = format!("the change of the role {name} did not complete");
        let next = format!("see `ctl db role ls {database}`");
        Failure::new(Code::Precondition, what).because(error).next(next)
    })
}
