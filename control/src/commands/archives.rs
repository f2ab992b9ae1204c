//! Archives of databases.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

use rung_api::endpoints::InspectArchive;
use rung_api::{ArchiveRequest, ArchiveSetting, Change, Consent, Engine, Locale, Status};
use rung_proto::{Code, Failure, Role};
use tokio::time::sleep;

use crate::args::{ArchiveArguments, ChangeOptions, Patience};
use crate::client::Client;
use crate::commands::AGAIN;
use crate::commands::databases::{absolute, names, not_there};
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::{databases, time};

/// How long a new database may take to serve.
const CREATE: Duration = Duration::from_secs(120);
/// How long the copy here may take until it can lead it.
const LEAD: Duration = Duration::from_secs(30);
/// How long the local replica may take to catch up before that.
const CATCH_UP: Duration = Duration::from_secs(600);

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Archives a database from now on, or no longer.
pub async fn change(
    screen: &Screen,
    client: &Client,
    setting: ArchiveArguments,
) -> Result<Exit, Trouble> {
    let archive = match &setting.to {
        Some(dir) => Some(ArchiveSetting {
            dir: absolute(dir)?,
            keep_ms: millis(setting.keep),
            base_ms: millis(setting.base_every),
        }),
        None => None,
    };
    let database = setting.database.unwrap_or_default();
    let change = Change::ArchiveDatabase { database, archive };
    mutation::run(screen, client, change, &setting.options).await
}

/// Shows what can be restored from the archive of a database, or in a directory.
pub async fn list(screen: &Screen, client: &Client, what: &str) -> Result<(), Trouble> {
    let dir = if what.contains('/') {
        rung_backup_setup::refuse_url(Path::new(what))?;
        absolute(Path::new(what))?
    } else {
        let status = client.status().await?;
        let known = names(&status.db);
        let shard = status.db.into_iter().find(|shard| shard.database == what);
        let shard = shard.ok_or_else(|| not_there(what, &known))?;
        let archive = shard.archive.ok_or_else(|| {
            Failure::new(Code::NotFound, format!("{what} is not archived")).next(format!(
                "run `ctl db archive {what} --to DIR`, or specify an archive directory"
            ))
        })?;
        archive.dir
    };
    let content = client.call(InspectArchive, &ArchiveRequest { dir }).await?;
    screen.show(
        &content,
        |content| content.ranges.iter().map(|range| time::long(range.to_ms)).collect(),
        |content| screen.table(&databases::ranges(content)),
    );
    for damaged in &content.damaged {
        screen.note(&format!("damaged: {damaged}"));
    }
    Ok(())
}

pub fn starts_with(path: &Path, expected: &[u8]) -> bool {
    let mut magic = vec![0; expected.len()];
    // Opening a named pipe would block.
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
        && magic == expected
}

/// The locale of a PostgreSQL dump, unless it sorts by bytes, as the default does. The dump's table
/// of contents is not compressed, and describes the database before any other object.
fn language_of_dump(path: &Path) -> Option<Locale> {
    let mut start = Vec::new();
    let file = starts_with(path, b"PGDMP").then(|| File::open(path))?.ok()?;
    file.take(4096).read_to_end(&mut start).ok()?;
    let locale = Locale::closest_to(Locale::name_in(&String::from_utf8_lossy(&start))?);
    locale.filter(|it| matches!(it, Locale::Icu { .. }))
}

/// Creates a missing database, on the engine that can load `backup`: a file or an archive.
pub async fn ensure(
    screen: &Screen,
    client: &Client,
    database: &str,
    backup: &Path,
) -> Result<(), Trouble> {
    let status = client.status().await?;
    if !names(&status.db).iter().any(|known| known == database) {
        let name = database.to_owned();
        let change = if let Some(locale) = language_of_dump(backup) {
            Change::CreatePostgresDatabase { name, locale }
        } else if starts_with(backup, b"PGDMP") || backup.join("system").is_file() {
            // Only PostgreSQL's archives have this file.
            Change::CreateDatabaseOn { name, engine: Engine::Postgres }
        } else {
            Change::CreateDatabase { name }
        };
        let patience = Patience { timeout: Some(CREATE) };
        let options = ChangeOptions { dry_run: false, if_index: None, patience };
        mutation::run(screen, client, change, &options).await?;
        match backup.is_dir() {
            // A file can be restored through a node without a replica.
            false => lead_here_if_possible(screen, client, database).await?,
            true => lead_here(screen, client, database).await?,
        }
    }
    Ok(())
}

/// Like [`lead_here`], but only on a node of the pool, and while the database has a primary.
/// Otherwise the restore reports what it needs.
pub async fn lead_here_if_possible(
    screen: &Screen,
    client: &Client,
    database: &str,
) -> Result<(), Trouble> {
    let Status { cluster, nodes, db, .. } = client.status().await?;
    let is_in_pool =
        nodes.iter().any(|it| it.name == cluster.answered_by && it.roles.contains(&Role::Db));
    let has_primary =
        db.iter().any(|it| it.database == database && it.shard == 0 && it.primary.is_some());
    if is_in_pool && has_primary { lead_here(screen, client, database).await } else { Ok(()) }
}

/// Makes the node that is asked the primary of a new database: a restore begins there.
pub async fn lead_here(screen: &Screen, client: &Client, database: &str) -> Result<(), Trouble> {
    let started = Instant::now();
    let mut deadline = started + LEAD;
    loop {
        let status = client.status().await?;
        let (here, mut shards) = (status.cluster.answered_by, status.db.into_iter());
        let shard = shards.find(|shard| shard.database == database);
        if shard.as_ref().is_some_and(|shard| shard.primary.as_ref() == Some(&here)) {
            return Ok(());
        }
        let mut replicas = shard.iter().flat_map(|shard| &shard.replicas);
        let is_catching_up = replicas.any(|it| it.node == here && it.state == "catching-up");
        if is_catching_up && started.elapsed() < CATCH_UP {
            deadline = Instant::now() + LEAD;
        }
        let (database, consent) = (Some(database.to_owned()), Consent::default());
        let change = Change::Promote { node: here, database, shard: 0, consent };
        let patience = Patience { timeout: Some(LEAD) };
        let options = ChangeOptions { dry_run: false, if_index: None, patience };
        match mutation::run(screen, client, change, &options).await {
            Err(trouble) if Instant::now() >= deadline => return Err(trouble),
            // Its copy may not have everything yet.
            _ => sleep(AGAIN).await,
        }
    }
}
