//! Databases.

mod import;
mod remote;
mod roles;
mod settings;
mod shell;
mod terminate;
mod upgrade;

use std::path::{Path, PathBuf};

use rung_api::endpoints::{
    BackUpDatabase, GetDatabaseTop, GetDatabaseUrl, GetLoginUrl, RestoreArchive, RestoreDatabase,
    RestoreWithRoles,
};
use rung_api::{
    ArchiveMoment, ArchiveRestore, BackupDone, BackupRequest, Change, DatabaseShard, DatabaseUrl,
    Engine, RestoreReport, TerminateRequest,
};
use rung_proto::{Code, Failure};

use super::db_recover;
use crate::args::{ArchiveCommand, DbCommand};
use crate::client::Client;
use crate::commands::{archives, move_engine, scrub};
use crate::deletion::Deletion;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::{bytes, clean};
use crate::render::{databases, time};
use crate::wire::encode;

pub async fn run(screen: &Screen, client: &Client, command: DbCommand) -> Result<Exit, Trouble> {
    match command {
        DbCommand::Ls(filter) => {
            let mut status = client.status().await?;
            status
                .db
                .retain(|shard| filter.includes(shard.database.rsplit('/').next().unwrap_or("")));
            screen.show(
                &status.db,
                |shards| names(shards),
                |shards| screen.table(&databases::list(shards)),
            );
        }
        DbCommand::Show { database } => {
            let status = client.status().await?;
            let mut shards = status.db;
            let known = names(&shards);
            shards.retain(|shard| shard.database == database);
            if shards.is_empty() {
                return Err(not_there(&database, &known).into());
            }
            screen.show(
                &shards,
                |shards| names(shards),
                |shards| {
                    let copies = screen.table(&databases::copies(shards));
                    let archives = databases::archives(shards);
                    if archives.is_empty() {
                        return copies;
                    }
                    format!("{copies}\n{}", screen.table(&archives))
                },
            );
        }
        DbCommand::Backup { database, to } => {
            let done = match client.is_remote() {
                true => Box::pin(remote::download(screen, client, &database, to)).await?,
                false => {
                    back_up(client, &database, to.map(|to| absolute(&to)).transpose()?).await?
                }
            };
            screen.show(&done, |done| vec![done.path.clone()], |done| format!("{}\n", done.path));
            screen.note(&format!("{} at position {}", bytes(done.bytes), done.position));
        }
        DbCommand::Scrub { database, rate, patience } => {
            return scrub::run(screen, client, &database, rate, patience).await;
        }
        DbCommand::Archive { look: Some(ArchiveCommand::Ls { what }), .. } => {
            archives::list(screen, client, &what).await?;
        }
        DbCommand::Archive { look: None, setting } => {
            return archives::change(screen, client, setting).await;
        }
        DbCommand::Restore {
            database,
            file,
            archive,
            at,
            keep_roles,
            without_backup,
            replace: _,
            countdown,
        } => {
            countdown.run(screen, client, Deletion::DatabaseRestore(&database), false).await;
            let load = async |name: &str| match client.is_remote() {
                true => {
                    Box::pin(remote::restore(screen, client, name, file.clone(), keep_roles)).await
                }
                false => restore(screen, client, name, file.clone(), archive, at, keep_roles).await,
            };
            let restoring = move_engine::restore(
                screen,
                client,
                &database,
                file.as_deref(),
                without_backup,
                load,
            );
            let report = Box::pin(restoring).await?;
            screen.show(
                &report,
                |report| vec![report.done.position.clone()],
                |report| {
                    format!("restored {database}; it is now at position {}\n", report.done.position)
                },
            );
            for skipped in &report.skipped {
                screen.note(&format!("skipped {}", clean(skipped)));
            }
            for warning in &report.warnings {
                screen.note(&format!("\nwarning: {}", clean(warning)));
            }
            if let Some((position, at_ms)) = report.done.from_archive {
                let at = time::long(at_ms);
                screen.note(&format!("recovered to position {position}, committed at {at}"));
            }
        }
        DbCommand::Terminate { database, session: pid, on: node, dry_run } => {
            terminate::run(screen, client, &database, &TerminateRequest { pid, node, dry_run })
                .await?;
        }
        DbCommand::Top => {
            let top = client.fetch(GetDatabaseTop).await?;
            screen.show(
                &top,
                |top| {
                    let embedded = top.statements.iter().map(|one| one.text.clone());
                    embedded.chain(top.postgres.iter().map(|one| one.text.clone())).collect()
                },
                |top| {
                    let tables = databases::top(top).into_iter().filter(|table| !table.is_empty());
                    tables.map(|table| screen.table(&table)).collect::<Vec<_>>().join("\n")
                },
            );
            if !top.sessions.is_empty() {
                screen.note("`ctl db terminate DATABASE SESSION` closes a session");
            }
        }
        DbCommand::Fork(fork) => return Box::pin(super::restore::fork(screen, client, fork)).await,
        DbCommand::Recover(wanted) => return db_recover::recover(screen, client, wanted).await,
        DbCommand::Tail(command) => return db_recover::tail(screen, client, command).await,
        DbCommand::Login(command) => return Box::pin(roles::login(screen, client, command)).await,
        DbCommand::Role(command) => return Box::pin(roles::role(screen, client, command)).await,
        DbCommand::Set { database, settings, reset, options } => {
            return settings::change(screen, client, database, settings, reset, &options).await;
        }
        DbCommand::Restart { database, options } => {
            let change = Change::RestartDatabase { database };
            return mutation::run(screen, client, change, &options).await;
        }
        DbCommand::Settings { database, all } => {
            settings::list(screen, client, &database, all).await?
        }
        DbCommand::Create { name, engine, locale, options } => {
            let change = match (engine, locale) {
                // In the words that every version knows.
                (None, None) => Change::CreateDatabase { name },
                (Some(engine), None) => Change::CreateDatabaseOn { name, engine },
                (Some(Engine::Postgres), Some(locale)) => {
                    Change::CreatePostgresDatabase { name, locale }
                }
                (_, Some(_)) => {
                    let failure =
                        Failure::new(Code::Usage, "only PostgreSQL databases support --locale");
                    return Err(failure.next("add --engine postgres").into());
                }
            };
            return mutation::run(screen, client, change, &options).await;
        }
        DbCommand::Rm { name, without_backup, countdown, options } => {
            let change = Change::RemoveDatabase { name: name.clone(), backup: None };
            let deletion = Deletion::Database { name: &name, has_final_backup: !without_backup };
            countdown.before(screen, client, deletion, &change, &options).await?;
            let backup = match without_backup || options.dry_run {
                true => None,
                false => {
                    super::backup::flush_before_removal(screen, client, &name).await?;
                    Some(last_backup(client, &name).await?)
                }
            };
            let change = Change::RemoveDatabase { name, backup };
            return mutation::run(screen, client, change, &options).await;
        }
        DbCommand::MoveEngine { database, to, blocking, force, options } => {
            return move_engine::run(screen, client, &database, to, blocking, force, options).await;
        }
        DbCommand::Import(arguments) => {
            return Box::pin(import::run(screen, client, arguments)).await;
        }
        DbCommand::Upgrade(arguments) => return upgrade::run(screen, client, arguments).await,
        DbCommand::Shell { database, replica, login, arguments } => {
            let urls = urls(client, database, login).await?;
            let url = if replica { &urls.replica_url } else { &urls.url };
            if client.is_remote() {
                return Box::pin(remote::psql(client, url, &arguments)).await;
            }
            return Err(shell::exec(url, &arguments).into());
        }
        DbCommand::Connect { database, replica, login, port } => {
            let urls = urls(client, database, login).await?;
            let url = if replica { &urls.replica_url } else { &urls.url };
            return Box::pin(remote::connect(screen, client, url, port.unwrap_or(0))).await;
        }
        DbCommand::Url { database, replica, login, ca } => {
            let urls = urls(client, database, login).await?;
            let url = match &ca {
                None if replica => urls.replica_url.clone(),
                None => urls.url.clone(),
                Some(file) => verified_url(&urls, replica, file)?,
            };
            screen.show(&urls, |_| vec![url.clone()], |_| format!("{url}\n"));
            if client.is_remote() && ca.is_none() {
                screen.note("this URL works only on the node; `ctl db connect` forwards a port");
            }
        }
    }
    Ok(Exit::Done)
}

/// Restores from a file or an archive on the node's machine.
async fn restore(
    screen: &Screen,
    client: &Client,
    database: &str,
    file: Option<PathBuf>,
    archive: Option<PathBuf>,
    at: ArchiveMoment,
    keep_roles: bool,
) -> Result<RestoreReport, Trouble> {
    let backup = archive.clone().or(file.clone()).unwrap_or_default();
    archives::ensure(screen, client, database, &backup).await?;
    Ok(match archive {
        Some(dir) => {
            let request = ArchiveRestore { dir: absolute(&dir)?, at };
            archives::lead_here_if_possible(screen, client, database).await?;
            client.call(RestoreArchive::new(database), &request).await?
        }
        None => {
            let request = BackupRequest { path: Some(absolute(&file.unwrap_or_default())?) };
            match keep_roles {
                true => client.call(RestoreWithRoles::new(database), &request).await?,
                false => client.call(RestoreDatabase::new(database), &request).await?,
            }
        }
    })
}

async fn urls(
    client: &Client,
    database: Option<String>,
    login: Option<String>,
) -> Result<DatabaseUrl, Failure> {
    let database = match database {
        Some(database) => database,
        None => the_only_one(client).await?,
    };
    match login {
        Some(login) => client.fetch(GetLoginUrl { database, login }).await,
        None => client.fetch(GetDatabaseUrl { database }).await,
    }
}

/// Where the backup is that is made before a database goes. One that cannot be backed up here
/// goes only when somebody says so.
pub async fn last_backup(client: &Client, database: &str) -> Result<String, Failure> {
    let made = back_up(client, database, None).await;
    let made = made.map_err(|failure| match failure.code {
        Code::Precondition => {
            let next = format!("{}; then `ctl db rm {database} --without-backup`", failure.next);
            failure.next(next)
        }
        _ => failure,
    });
    Ok(made?.path)
}

/// Has the node write a backup, to a path that it chooses when none is given.
pub async fn back_up(
    client: &Client,
    database: &str,
    path: Option<String>,
) -> Result<BackupDone, Failure> {
    client.call(BackUpDatabase::new(database), &BackupRequest { path }).await
}

/// Writes the CA's certificate, and gives a URL by which clients verify with it: of
/// the address for other machines, if there is one.
fn verified_url(urls: &DatabaseUrl, replica: bool, file: &Path) -> Result<String, Failure> {
    let Some(certificate) = &urls.ca_certificate else {
        return Err(Failure::new(
            Code::Precondition,
            "the node's certificate cannot be verified with the cluster's CA",
        )
        .because("the node uses the certificate in tls/postgres.crt, or has no certificate yet")
        .next(
            "give clients the CA of that certificate; if there is no such file, try again shortly",
        ));
    };
    let path = absolute(file)?;
    std::fs::write(&path, certificate).map_err(|error| {
        Failure::new(Code::Usage, format!("{path} cannot be written")).because(error)
    })?;
    let (here, remote) = match replica {
        true => (&urls.replica_url, &urls.remote_replica_url),
        false => (&urls.url, &urls.remote_url),
    };
    let url = remote.as_ref().unwrap_or(here);
    let more = if url.contains('?') { '&' } else { '?' };
    Ok(format!("{url}{more}sslmode=verify-full&sslrootcert={}", encode(&path)))
}

/// A path as the node understands it, which works in another directory.
pub fn absolute(path: &Path) -> Result<String, Failure> {
    let path = std::path::absolute(path)
        .map_err(|error| Failure::new(Code::Usage, "the path is invalid").because(error))?;
    path.into_os_string()
        .into_string()
        .map_err(|_| Failure::new(Code::Usage, "the path is not UTF-8"))
}

pub fn names(shards: &[DatabaseShard]) -> Vec<String> {
    let mut names: Vec<String> = shards.iter().map(|shard| shard.database.clone()).collect();
    names.dedup();
    names
}

pub fn not_there(database: &str, known: &[String]) -> Failure {
    Failure::new(Code::NotFound, format!("there is no database {database}"))
        .because(format!("the databases are: {}", known.join(", ")))
        .next("create it with `ctl db create NAME`")
}

async fn the_only_one(client: &Client) -> Result<String, Failure> {
    let status = client.status().await?;
    let mut known = names(&status.db);
    // The other version of an upgraded database has no clients.
    known.retain(|name| !name.contains('/'));
    match known.len() {
        1 => Ok(known.remove(0)),
        0 => Err(Failure::new(Code::NotFound, "there is no database")
            .next("deploy an app whose rung.toml has [db], or run `ctl db create NAME`")),
        _ => Err(Failure::new(Code::Usage, rung_api::markers::SEVERAL_DATABASES)
            .because(known.join(", "))
            .next("specify the database name")),
    }
}
