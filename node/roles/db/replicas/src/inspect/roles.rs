//! The roles of a database as its primary has them, and the policies that its app bypasses.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::{DatabaseRole, Finding, RoleAccess, Severity};
use rung_control_plane::queries::databases::postgres::upgrade::group;
use rung_control_plane::state::StoreKind;
use rung_control_plane::state::logins::check_import;
use rung_host::cluster::protocol::{LeaderRequest, service};
use rung_host::{Host, finding};
use rung_postgres::{Home, Problem, privileges, roles};
use rung_proto::{Code, Failure};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::member::handle::{Replicas, databases};
use crate::member::handle::{failed, local_replica};

const TIMEOUT: Duration = Duration::from_secs(3);

/// A request to the primary's node. An older node rejects it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub roles_of: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    roles: Vec<DatabaseRole>,
    /// The tables whose policies do not apply to the app.
    bypassed: Vec<String>,
}

fn unreadable(why: impl std::fmt::Display) -> Failure {
    failed("the roles of the database cannot be read", why)
}

pub(crate) async fn here(replicas: &Replicas, database: &str) -> Result<Report, Failure> {
    let home = local_replica(replicas, database)?.home;
    let state = replicas.host.control.state();
    let manifest = state.apps.get(database).and_then(|it| it.current_manifest());
    let login = manifest.and_then(|it| it.db_login.as_deref()).unwrap_or(database);
    let mut bypassed = roles::bypassed_tables(&home, database, login).await.map_err(unreadable)?;
    if manifest.is_some_and(|it| it.db_login_is_owner) {
        bypassed.clear();
    }
    Ok(Report { roles: roles::list(&home).await.map_err(unreadable)?, bypassed })
}

/// The further roles of a database. Only those whose password nodes accept count as logins.
///
/// # Errors
/// When it is not on PostgreSQL, or its primary does not respond.
pub async fn list(replicas: &Replicas, database: &str) -> Result<Vec<DatabaseRole>, Failure> {
    let state = replicas.host.control.state();
    if state.database(database).is_none_or(|it| it.kind != StoreKind::Postgres) {
        return Err(Failure::new(
            Code::NotFound,
            format!("there is no PostgreSQL database {database}"),
        )
        .because("only those have further logins and roles")
        .next("see `ctl db ls`"));
    }
    let mut roles = report(replicas, database).await?.roles;
    for role in &mut roles {
        let login = state.login(database, &role.name);
        (role.login, role.limits) =
            (login.is_some(), login.map(|it| it.limits).unwrap_or_default());
    }
    Ok(roles)
}

/// The roles that a server needs for the current logins, also if it has older data.
pub(crate) fn logins(host: &Host, database: &str) -> Vec<DatabaseRole> {
    let state = host.control.state();
    let logins = state.database(database).into_iter().flat_map(|it| it.postgres.logins.clone());
    let role = DatabaseRole { login: true, ..DatabaseRole::default() };
    logins.map(|(name, it)| DatabaseRole { name, access: it.access, ..role.clone() }).collect()
}

/// Before a dump with these restricted roles is loaded, ensures that the app does not connect as
/// the owner unless its manifest says so.
pub(crate) async fn require_login(
    host: &Host,
    database: &str,
    roles: &BTreeSet<String>,
) -> Result<(), Failure> {
    if roles.is_empty() {
        return Ok(());
    }
    check_import(database, &roles::summary(roles), &host.control.state())?;
    let request =
        LeaderRequest::RequireLogin { database: database.to_owned(), roles: roles::summary(roles) };
    host.ask_leader(&request).await.map(drop)
}

/// The script by which logins keep their revocations through a restore. Without a preset, the
/// app's login gets the privileges that belong to the restored schema, and so does every login in
/// the dump of another server.
pub(crate) async fn revocations(
    host: &Host,
    (home, database): (&Home, &str),
    is_own_backup: bool,
) -> Result<String, Problem> {
    let state = host.control.state();
    let app = state.apps.get(database).and_then(|it| it.current_manifest()?.db_login.as_ref());
    let mut logins = logins(host, database);
    logins.retain(|it| it.access != RoleAccess::Granted || is_own_backup && app != Some(&it.name));
    let names = Vec::from_iter(logins.into_iter().map(|it| it.name));
    privileges::revocations(home, database, &names).await
}

async fn report(replicas: &Replicas, database: &str) -> Result<Report, Failure> {
    let host = &replicas.host;
    let node =
        group(database, &host.control.state()).and_then(|it| host.view().serving_primary(it));
    let node = node.ok_or_else(|| unreadable("it has no primary"))?;
    if node == host.id {
        return timeout(TIMEOUT, Box::pin(here(replicas, database))).await.map_err(unreadable)?;
    }
    let request = Request { roles_of: database.to_owned() };
    host.ask(node, service::POSTGRES, &request, TIMEOUT).await.map_err(unreadable)?
}

impl Report {
    fn finding(&self, database: &str) -> Option<Finding> {
        let tables = Some(roles::summary(&self.bypassed)).filter(|it| !it.is_empty())?;
        let message = format!(
            "the app of {database} sees all rows of the tables that it owns, and bypasses their \
             row-level security policies"
        );
        let next = "set `[db] login` in rung.toml to a role that does not own them, or run \
                    `ALTER TABLE ... FORCE ROW LEVEL SECURITY`";
        Some(
            finding(Severity::Warning, "policies", message, next)
                .of_store(database)
                .quoting(": ", &tables),
        )
    }
}

/// The warning for a database that this node has just loaded.
pub async fn bypass_warning(replicas: &Replicas, database: &str) -> Option<String> {
    match Box::pin(here(replicas, database)).await {
        Ok(report) => report.finding(database).map(|it| format!("{}; {}", it.message, it.next)),
        Err(_) => Some("row-level security was not checked; run `ctl doctor`".to_owned()),
    }
}

/// The policies that apps bypass. Other checks report a primary that does not respond.
pub async fn findings(replicas: &Replicas) -> Vec<Finding> {
    let (state, mut checks) = (replicas.host.control.state(), Vec::new());
    for (database, _) in databases(&state).filter(|(it, _)| !it.is_inactive()) {
        let name = &database.name;
        checks.push(async move { report(replicas, name).await.ok()?.finding(name) });
    }
    join_all(checks).await.into_iter().flatten().collect()
}
