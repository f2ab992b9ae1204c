//! Runs the rehearsals of `ctl shard ... --dry-run` on this node.

use std::time::Duration;

use rung_api::{ShardChange, ShardRehearsal};
use rung_control_plane::queries::databases::postgres::{self, citus};
use rung_control_plane::state::DatabaseRecord;
use rung_postgres::citus::{Login, Rehearsal, Schema};
use rung_proto::{Code, Failure};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{recorded_calls, session};
use crate::copies::backup::scratch_file;
use crate::member::handle::Replicas;
use crate::member::thread::on_own_thread;
use crate::procedures::primary::{Primary, connect};

const TIMEOUT: Duration = Duration::from_secs(1800);
/// Limits a node to one temporary server.
static TURN: Mutex<()> = Mutex::const_new(());

/// Returns the effects of a change without making it.
pub async fn rehearse(
    replicas: &Replicas,
    database: &DatabaseRecord,
    change: ShardChange,
) -> Result<ShardRehearsal, Failure> {
    let work = on_own_thread(Box::pin(run(replicas.clone(), database.clone(), change)));
    timeout(TIMEOUT, work).await.map_err(|_| {
        Failure::new(Code::Unreachable, "the rehearsal timed out").next("see `ctl logs db`")
    })?
}

async fn run(
    replicas: Replicas,
    database: DatabaseRecord,
    change: ShardChange,
) -> Result<ShardRehearsal, Failure> {
    let (host, live) = (&replicas.host, &session(&replicas, &database, 0, Login::App).await?);
    let request = match &change {
        ShardChange::Distribute(request) => Some(request),
        ShardChange::Schemas => None,
        ShardChange::Undo => {
            let weakened = Schema::read(live).await?.widened();
            return Ok(ShardRehearsal { weakened, ..Default::default() });
        }
        _ => return Ok(ShardRehearsal::default()),
    };
    let _turn = TURN.lock().await;
    let view = host.view();
    let unavailable = || {
        Failure::new(Code::Unreachable, format!("{} is unavailable", database.name))
            .next("see `ctl doctor`")
    };
    let group = database.shards.get(&0).ok_or_else(unavailable)?.group;
    let (node, status) = view.primary(group).ok_or_else(unavailable)?;
    let major = postgres::major(group, &view).ok_or_else(unavailable)?;
    if citus::installed(host.id, major, &view).is_none() {
        let what = format!("{} has no Citus for the rehearsal", host.name());
        let next = format!("run the command on {}", host.control.state().node_name(node));
        return Err(Failure::new(Code::Precondition, what).next(next));
    }
    // The temporary server has no socket of the real one in its directory.
    let (relay, scratch) = (replicas.scratch.allocate().await, replicas.scratch.allocate().await);
    let source = connect(&replicas, Primary { group, node, term: status.epoch }, &relay.home);
    let source = &source.map_err(|problem| unavailable().because(problem))?;
    let file = || scratch_file(host, "a scratch file cannot be created");
    let (scratch, files) = (&scratch.home, [file()?, file()?]);
    let rehearsal = Rehearsal { live, source, scratch, database: &database.name, major, files };
    Box::pin(rehearsal.run(request, recorded_calls(&replicas, &database).await)).await
}
