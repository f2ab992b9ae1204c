//! `ctl db move-engine`.

use std::time::Duration;

use rung_api::{Change, DatabaseUpgrade, Engine, MoveDone, MoveRequest, Operators, Status};
use rung_proto::{Code, Failure};

use super::{archives, databases};
use crate::args::{ChangeOptions, Patience};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::bytes;
use crate::wire::encode;

const ONLINE_FORMAT: u32 = 20;
/// The operation's own steps time out sooner.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(25 * 3600);

pub async fn run(
    screen: &Screen,
    client: &Client,
    database: &str,
    to: Engine,
    blocking: bool,
    mut options: ChangeOptions,
) -> Result<Exit, Trouble> {
    if to != Engine::Postgres {
        let failure = Failure::new(Code::Usage, "a database can only be migrated to PostgreSQL");
        return Err(failure.next("run `ctl db move-engine NAME --to postgres`").into());
    }
    let status: Status = client.get("/api/v1/status").await?;
    let archive = match status.db.iter().find(|shard| shard.database == database) {
        None => {
            let failure = Failure::new(Code::NotFound, format!("there is no database {database}"));
            return Err(failure.next("`ctl db ls` lists them").into());
        }
        Some(shard) if shard.engine == Engine::Postgres => {
            let what = format!("{database} is on PostgreSQL");
            return Err(Failure::new(Code::Precondition, what)
                .next("there is nothing to do")
                .into());
        }
        Some(shard) => shard.archive.as_ref().map(|archive| &archive.dir),
    };
    let change =
        Change::UpgradeDatabase { database: database.to_owned(), change: DatabaseUpgrade::Engine };
    let exit = if options.dry_run || options.if_index.is_some() {
        mutation::run(screen, client, change, &options).await?
    } else if blocking || has_older_nodes(screen, client).await? {
        move_blocking(screen, client, database, &status, options.patience).await?
    } else {
        archives::lead_here_if_possible(screen, client, database).await?;
        options.patience.timeout.get_or_insert(DEFAULT_TIMEOUT);
        mutation::run(screen, client, change, &options).await?
    };
    if let Some(dir) = archive.filter(|_| !options.dry_run && matches!(exit, Exit::Done)) {
        screen.note(&format!(
            "archiving to {dir} has stopped; start a new archive in another directory with `ctl db \
             archive {database} --to DIR`"
        ));
    }
    Ok(exit)
}

/// Whether some node runs a version that has only the blocking move.
async fn has_older_nodes(screen: &Screen, client: &Client) -> Result<bool, Failure> {
    let format = match client.get::<Operators>("/api/v1/operators").await {
        Err(failure) if failure.code == Code::NotFound => 0,
        response => response?.format,
    };
    if format < ONLINE_FORMAT {
        screen.note("not all nodes can move a database under traffic; clients will be blocked");
    }
    Ok(format < ONLINE_FORMAT)
}

/// Creates a database on PostgreSQL, copies the rows while clients wait, and gives it the name.
async fn move_blocking(
    screen: &Screen,
    client: &Client,
    database: &str,
    status: &Status,
    patience: Patience,
) -> Result<Exit, Trouble> {
    let options = || ChangeOptions { dry_run: false, if_index: None, patience };
    // An existing database may be left from an interrupted move, but it may also be the user's.
    let (mut next, mut number) = (format!("{database}-next"), 1);
    while status.db.iter().any(|shard| shard.database == next) {
        screen.note(&format!("{next} exists; if an interrupted move left it, `ctl db rm` it"));
        number += 1;
        next = format!("{database}-next-{number}");
    }
    let create = Change::CreateDatabaseOn { name: next.clone(), engine: Engine::Postgres };
    mutation::run(screen, client, create, &options()).await?;
    // The rows are loaded through a local server, and the first one may be on another node.
    archives::lead_here(screen, client, &next).await?;
    archives::lead_here(screen, client, database).await?;
    let backup = databases::back_up(client, database, None).await?;
    screen.note(&format!("the final backup is {}", backup.path));
    let path = format!("/api/v1/databases/{}/move", encode(database));
    let moved: Result<MoveDone, Failure> =
        client.long_change(&path, &MoveRequest { to: next.clone() }).await;
    let moved = match moved {
        Ok(moved) => moved,
        // The next attempt copies everything once more.
        Err(failure) if failure.code == Code::OutcomeUnknown => return Err(failure.into()),
        Err(failure) => {
            let remove = Change::RemoveDatabase { name: next, backup: None };
            let _ = mutation::run(screen, client, remove, &options()).await;
            return Err(failure.into());
        }
    };
    let (size, seconds) = (bytes(moved.bytes), moved.paused_ms as f64 / 1e3);
    screen.note(&format!("copied {size}; clients were blocked for {seconds:.1} s"));
    let replace = Change::ReplaceDatabase { name: database.to_owned(), by: next };
    mutation::run(screen, client, replace, &options()).await
}
