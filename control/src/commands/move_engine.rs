//! `ctl db move-engine`.

use rung_proto::api::{Change, Engine, MoveDone, MoveRequest, Status};
use rung_proto::{Code, Failure};

use super::{archives, databases};
use crate::args::{ChangeOptions, Patience};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::bytes;
use crate::wire::encode;

/// Makes a database on PostgreSQL, copies the rows, and gives it the name.
pub async fn run(
    screen: &Screen,
    client: &Client,
    database: &str,
    to: Engine,
    patience: Patience,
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
    let exit = mutation::run(screen, client, replace, &options()).await?;
    if let Some(dir) = archive {
        screen.note(&format!(
            "archiving to {dir} has stopped; start a new archive in another directory with `ctl db \
             archive {database} --to DIR`"
        ));
    }
    Ok(exit)
}
