//! What `ctl` asks of databases on this node.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use rung_admin::{RoleRequest, Verb};
use rung_api::{
    ArchiveRequest, ArchiveRestore, BackupRequest, MoveRequest, ScrubRequested, TailRequest,
};
use rung_control_plane::queries::databases::postgres;
use rung_control_plane::queries::passwords::current_login_name;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::handle::role::{json, unknown_request};
use rung_postgres_replicas::{archives, citus, import, migrate, roles, settings};
use rung_proto::{Code, Failure, Role};
use rung_storage::tails;

use crate::{DbRole, app_metrics, dumps, move_check, shards, top, url};

const SHARD_QUERY_TIMEOUT: Duration = Duration::from_secs(25);

/// Answers a request; see `rung_api` for what each is about.
///
/// # Errors
/// When it cannot be answered here, or is none.
pub async fn answer(role: &DbRole, request: RoleRequest) -> Result<Bytes, Failure> {
    let (storage, replicas) = (&role.storage, &role.postgres);
    refuse_servers(role, &request)?;
    let state = role.host.control.state();
    if let [name, "shards", ..] = request.parts().1[..]
        && let Some(database) = state.database(name).filter(|it| it.kind == StoreKind::Postgres)
    {
        if let (Verb::Post, [_, _, "rehearse"]) = (request.parts().0, &request.parts().1[..]) {
            return json(&Box::pin(citus::rehearse(replicas, database, request.json()?)).await?);
        }
        let query = Box::pin(postgres_shards(role, database, &request));
        return tokio::time::timeout(SHARD_QUERY_TIMEOUT, query).await.map_err(|_| {
            Failure::new(Code::Unreachable, format!("{name} did not respond"))
                .next("see `ctl doctor`")
        })?;
    }
    match request.parts() {
        (Verb::Get, path) => match path[..] {
            [] => json(&top::everywhere(role).await),
            ["archives"] => {
                let dir = absolute(request.json::<ArchiveRequest>()?.dir)?;
                match archives::content(&dir).await {
                    Some(content) => json(&content?),
                    None => json(&rung_storage::archive_content(dir).await?),
                }
            }
            [database, "shards"] => json(&Box::pin(shards::list(role, database)).await?),
            [database, "shards", "advice"] => {
                json(&Box::pin(shards::advise(role, database)).await?)
            }
            [database, "shards", "hot"] => json(&Box::pin(shards::hot(role, database)).await?),
            [database, "url"] => json(&database_url(role, database, database).await?),
            [database, "url", login] => json(&database_url(role, database, login).await?),
            [database, "roles"] => json(&Box::pin(roles::list(replicas, database)).await?),
            [database, "settings"] => json(&Box::pin(settings::list(replicas, database)).await?),
            [database, "move"] => json(&Box::pin(move_check::findings(role, database)).await?),
            [database, "import"] => json(&import::status(replicas, database).await?),
            [database, "metrics"] => json(&app_metrics::now(role, database).await),
            [database, "tails"] => json(&tails::of_database(storage, database).await?),
            [database, "tails", file] => json(&tails::show(storage, database, file).await?),
            _ => Err(unknown_request(Role::Db, &request)),
        },
        (Verb::Post, path) => match path[..] {
            [database, "shards", "tables"] => {
                json(&Box::pin(shards::spread(role, database, request.json()?)).await?)
            }
            [database, "shards", "locate"] => {
                json(&Box::pin(shards::locate(role, database, request.json()?)).await?)
            }
            [database, "backup"] => {
                let path = request.json::<BackupRequest>()?.path.map(absolute).transpose()?;
                json(&Box::pin(dumps::back_up(role, database, path)).await?)
            }
            [database, "restore" | "restore-with-roles"] => {
                let keep_roles = !path.ends_with(&["restore"]);
                let path = request.json::<BackupRequest>()?.path;
                let path =
                    path.ok_or_else(|| Failure::new(Code::Usage, "the backup path is missing"))?;
                json(&Box::pin(dumps::restore(role, database, absolute(path)?, keep_roles)).await?)
            }
            [database, "move"] => {
                let to = request.json::<MoveRequest>()?.to;
                json(&Box::pin(migrate::to_postgres(replicas, database, &to)).await?)
            }
            [database, "restore-archive"] => {
                let ArchiveRestore { dir, at } = request.json()?;
                let dir = absolute(dir)?;
                match is_server(role, database) {
                    true => json(&Box::pin(archives::restore(replicas, database, dir, at)).await?),
                    false => {
                        json(&rung_storage::restore_archive(storage, database, dir, at).await?)
                    }
                }
            }
            [database, "terminate"] => {
                json(&Box::pin(crate::terminate::run(role, database, request.json()?)).await?)
            }
            [database, "import"] => {
                json(&import::submit(replicas, database, request.json()?).await?)
            }
            [database, "import", "plan"] => {
                json(&import::plan(replicas, database, request.json()?).await?)
            }
            [database, "scrub"] => {
                let wanted = request.json::<ScrubRequested>()?;
                json(&rung_storage::start_scrub(storage, database, wanted).await?)
            }
            [database, "tails", "replay"] => {
                let file = request.json::<TailRequest>()?.file;
                json(&tails::replay_here(storage, database, &file).await?)
            }
            _ => Err(unknown_request(Role::Db, &request)),
        },
    }
}

async fn postgres_shards(
    role: &DbRole,
    database: &DatabaseRecord,
    request: &RoleRequest,
) -> Result<Bytes, Failure> {
    let (replicas, (verb, path)) = (&role.postgres, request.parts());
    match (verb, &path[..]) {
        (Verb::Get, [_, "shards"]) => json(&citus::list(replicas, database).await?),
        (Verb::Get, [_, "shards", "advice"]) => {
            json(&Box::pin(citus::advise(replicas, database)).await?)
        }
        (Verb::Get, [_, "shards", "hot"]) => json(&citus::hot(replicas, database).await?),
        (Verb::Post, [_, "shards", "locate"]) => {
            json(&citus::locate(replicas, database, request.json()?).await?)
        }
        (Verb::Post, [_, "shards", "tables"]) => Err(Failure::new(
            Code::Precondition,
            "on PostgreSQL, distributing a table is an operation",
        )
        .next("upgrade ctl, then run the command again")),
        _ => Err(unknown_request(Role::Db, request)),
    }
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
        || ["terminate", "import", "roles", "restore-with-roles"].contains(&what);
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
