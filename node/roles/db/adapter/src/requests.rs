//! What `ctl` asks of databases on this node.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::DbApi;
use rung_api::{ArchiveRestore, BackupRequest, RestoreReport};
use rung_control_plane::queries::databases::postgres;
use rung_control_plane::queries::passwords::current_login_name;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::handle::role::{endpoint, respond, unknown_request};
use rung_postgres_replicas::{archives, citus, import, migrate, roles, settings};
use rung_proto::{Code, Failure, Role};
use rung_storage::tails;
use tokio::time::timeout;

use crate::{DbRole, app_metrics, dumps, move_check, shards, terminate, top, url};

const SHARD_QUERY_TIMEOUT: Duration = Duration::from_secs(25);

/// Answers a request; see `rung_api` for what each is about.
///
/// # Errors
/// When it cannot be answered here, or is none.
pub async fn answer(role: &DbRole, request: RoleRequest) -> Result<Bytes, Failure> {
    let (storage, replicas) = (&role.storage, &role.postgres);
    refuse_servers(role, &request)?;
    let state = role.host.control.state();
    let postgres = |name: &str| state.database(name).filter(|it| it.kind == StoreKind::Postgres);
    match endpoint(Role::Db, &request)? {
        DbApi::GetDatabaseTop(it) => respond(&it, &top::everywhere(role).await),
        DbApi::ReadArchive(it) => {
            let dir = absolute(request.body(&it)?.dir)?;
            match archives::content(&dir).await {
                Some(content) => respond(&it, &content?),
                None => respond(&it, &rung_storage::archive_content(dir).await?),
            }
        }
        DbApi::GetDatabaseUrl(it) => {
            respond(&it, &database_url(role, &it.database, &it.database).await?)
        }
        DbApi::GetLoginUrl(it) => respond(&it, &database_url(role, &it.database, &it.login).await?),
        DbApi::ListDatabaseRoles(it) => {
            respond(&it, &Box::pin(roles::list(replicas, &it.database)).await?)
        }
        DbApi::ListDatabaseSettings(it) => {
            respond(&it, &Box::pin(settings::list(replicas, &it.database)).await?)
        }
        DbApi::ListAppMetrics(it) => respond(&it, &app_metrics::now(role, &it.database).await),
        DbApi::ListUnsupported(it) => {
            respond(&it, &Box::pin(crate::session_findings::of_deploy(role, &it.database)).await)
        }
        DbApi::TerminateSession(it) => {
            respond(&it, &Box::pin(terminate::run(role, &it.database, request.body(&it)?)).await?)
        }
        DbApi::BackUpDatabase(it) => {
            let path = request.body(&it)?.path.map(absolute).transpose()?;
            respond(&it, &Box::pin(dumps::back_up(role, &it.database, path)).await?)
        }
        DbApi::RestoreDatabase(it) => {
            respond(&it, &restore(role, &it.database, request.body(&it)?, false).await?)
        }
        DbApi::RestoreWithRoles(it) => {
            respond(&it, &restore(role, &it.database, request.body(&it)?, true).await?)
        }
        DbApi::RestoreArchive(it) => {
            let ArchiveRestore { dir, at } = request.body(&it)?;
            let (name, dir) = (&it.database, absolute(dir)?);
            match is_server(role, name) {
                true => respond(&it, &Box::pin(archives::restore(replicas, name, dir, at)).await?),
                false => {
                    respond(&it, &rung_storage::restore_archive(storage, name, dir, at).await?)
                }
            }
        }
        DbApi::ScrubDatabase(it) => respond(
            &it,
            &rung_storage::start_scrub(storage, &it.database, request.body(&it)?).await?,
        ),
        DbApi::CheckMove(it) => {
            respond(&it, &Box::pin(move_check::findings(role, &it.database)).await?)
        }
        DbApi::MoveDatabase(it) => {
            let to = request.body(&it)?.to;
            respond(&it, &Box::pin(migrate::to_postgres(replicas, &it.database, &to)).await?)
        }
        DbApi::GetImport(it) => respond(&it, &import::status(replicas, &it.database).await?),
        DbApi::SubmitImport(it) => {
            respond(&it, &import::submit(replicas, &it.database, request.body(&it)?).await?)
        }
        DbApi::PlanImport(it) => {
            respond(&it, &import::plan(replicas, &it.database, request.body(&it)?).await?)
        }
        DbApi::ListTails(it) => respond(&it, &tails::of_database(storage, &it.database).await?),
        DbApi::GetTail(it) => respond(&it, &tails::show(storage, &it.database, &it.file).await?),
        DbApi::ReplayTail(it) => respond(
            &it,
            &tails::replay_here(storage, &it.database, &request.body(&it)?.file).await?,
        ),
        DbApi::ListShards(it) => match postgres(&it.database) {
            Some(db) => respond(&it, &bounded(db, citus::list(replicas, db)).await?),
            None => respond(&it, &Box::pin(shards::list(role, &it.database)).await?),
        },
        DbApi::GetShardAdvice(it) => match postgres(&it.database) {
            Some(db) => respond(&it, &bounded(db, citus::advise(replicas, db)).await?),
            None => respond(&it, &Box::pin(shards::advise(role, &it.database)).await?),
        },
        DbApi::ListHotShardKeys(it) => match postgres(&it.database) {
            Some(db) => respond(&it, &bounded(db, citus::hot(replicas, db)).await?),
            None => respond(&it, &Box::pin(shards::hot(role, &it.database)).await?),
        },
        DbApi::LocateShardKey(it) => match (postgres(&it.database), request.body(&it)?) {
            (Some(db), key) => respond(&it, &bounded(db, citus::locate(replicas, db, key)).await?),
            (None, key) => respond(&it, &Box::pin(shards::locate(role, &it.database, key)).await?),
        },
        DbApi::SetShardKey(it) if postgres(&it.database).is_some() => {
            let what = "on PostgreSQL, distributing a table is an operation";
            Err(Failure::new(Code::Precondition, what)
                .next("upgrade ctl, then run the command again"))
        }
        DbApi::SetShardKey(it) => {
            respond(&it, &Box::pin(shards::spread(role, &it.database, request.body(&it)?)).await?)
        }
        DbApi::RehearseSharding(it) => {
            let db = postgres(&it.database).ok_or_else(|| unknown_request(Role::Db, &request))?;
            respond(&it, &Box::pin(citus::rehearse(replicas, db, request.body(&it)?)).await?)
        }
    }
}

/// Limits the duration of a query about the shards of a PostgreSQL database.
fn bounded<T>(
    database: &DatabaseRecord,
    query: impl Future<Output = Result<T, Failure>>,
) -> impl Future<Output = Result<T, Failure>> {
    // Boxed before the future of the caller holds it.
    let query = timeout(SHARD_QUERY_TIMEOUT, Box::pin(query));
    async move {
        let what = format!("{} did not respond", database.name);
        query.await.map_err(|_| Failure::new(Code::Unreachable, what).next("see `ctl doctor`"))?
    }
}

async fn restore(
    role: &DbRole,
    database: &str,
    request: BackupRequest,
    keep_roles: bool,
) -> Result<RestoreReport, Failure> {
    let missing = || Failure::new(Code::Usage, "the backup path is missing");
    let path = absolute(request.path.ok_or_else(missing)?)?;
    Box::pin(dumps::restore(role, database, path, keep_roles)).await
}

/// What is made for copies of the embedded engine does nothing for servers of PostgreSQL,
/// which have tools of their own.
fn refuse_servers(role: &DbRole, request: &RoleRequest) -> Result<(), Failure> {
    let (_, path) = request.parts();
    let [name, what, ..] = path[..] else { return Ok(()) };
    let state = role.host.control.state();
    if let Some(store) = state.database(name).filter(|it| it.is_inactive() && what != "backup") {
        return Err(Failure::new(Code::Precondition, format!("{name} is not in use"))
            .because(format!("it belongs to an upgrade or a restore of {}", store.owner()))
            .next(format!("`ctl db backup {name}` exports its data")));
    }
    let is_there = ["url", "metrics", "settings", "shards", "backup", "restore", "restore-archive"]
        .contains(&what)
        || ["terminate", "import", "roles", "restore-with-roles", "unsupported"].contains(&what);
    let (Some(database), false) = (state.database(name), is_there) else { return Ok(()) };
    let next = "`ctl help db` lists the commands";
    postgres::refuse(database, &format!("no `ctl db {what}` in this version of Rung"), next)
}

/// Whether a database is on PostgreSQL.
pub fn is_server(role: &DbRole, database: &str) -> bool {
    let state = role.host.control.state();
    state.database(database).is_some_and(|record| record.kind == StoreKind::Postgres)
}

async fn database_url(
    role: &DbRole,
    database: &str,
    login: &str,
) -> Result<rung_api::DatabaseUrl, Failure> {
    if role.host.control.state().database(database).is_none() {
        let what = format!("there is no database {database}");
        return Err(Failure::new(Code::NotFound, what).next("`ctl db ls` lists them"));
    }
    let password = if login == database {
        role.host.password(Role::Db, database).await?
    } else {
        let credential = current_login_name(&role.host.control.state(), database, login)?;
        role.host.named_password(credential).await?
    };
    let address = role.host.offers.client_ports.address(Role::Db).await?;
    Ok(url::access(role, database, (login, &password), address))
}

/// The node's own working directory means nothing to who asks.
fn absolute(path: String) -> Result<PathBuf, Failure> {
    let path = PathBuf::from(path);
    match path.is_absolute() {
        true => Ok(path),
        false => {
            Err(Failure::new(Code::Usage, "the path of a backup or an archive must be absolute"))
        }
    }
}
