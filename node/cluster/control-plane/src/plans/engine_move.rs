//! Plans that move a database to the other engine.

use rung_api::Engine;
use rung_proto::{Code, Failure};

use super::database_upgrade::{CREATE_MS, job, wait};
use super::databases::{database_subject, find_database, find_shard, vote_step};
use super::{Planned, STEP_MS};
use crate::queries::databases::{copies, postgres};
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::database_upgrades::{
    DatabaseJob, MoveStep, UpgradeCommand, UpgradeWork, command, move_target,
};
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};
use crate::state::staging::predecessor;
use crate::state::{DatabaseRecord, State, StoreKind};

const COPY_MS: u64 = 24 * 3_600_000;
/// The move is rolled back if its last round pauses clients for longer.
const MAX_PAUSE_MS: u64 = 10_000;

pub(super) fn plan(
    database: &DatabaseRecord,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let (name, target) = (&database.name, move_target(&database.name));
    let refusal =
        |what: String, next: String| Err(Failure::new(Code::Precondition, what).next(next));
    if database.kind != StoreKind::Database {
        let next = "`ctl db ls` lists the databases and their engines";
        return refusal(format!("{name} is not an embedded database"), next.to_owned());
    }
    if database.shards.len() > 1 {
        let next = format!("run `ctl shard merge {name}` until one shard remains");
        return refusal(format!("{name} has several shards"), next);
    }
    postgres::refuse_without_nodes(state, view)?;
    let shard = find_shard(database, 0)?;
    let Some(primary) = view.serving_primary(shard.group) else {
        return refusal(format!("{name} has no primary"), "`ctl doctor` shows why".to_owned());
    };
    if postgres::versions(primary, view).is_empty() {
        let what = format!("the primary's node {} has no PostgreSQL", state.node_name(primary));
        return refusal(what, format!("there, as root: {}", postgres::INSTALL));
    }
    let apply = |what: String, change| {
        StepRecord::new(what, Work::Apply(vec![command(name, change)]), STEP_MS)
    };
    let run = |what: &str, step, budget_ms| {
        job(what, DatabaseJob::Move { store: name.clone(), step }, budget_ms)
    };
    let check = |node| {
        let what = format!("check the disk space on {}", state.node_name(node));
        run(&what, MoveStep::Check { node }, STEP_MS)
    };
    let nodes = copies(shard, state).into_iter();
    let nodes = nodes.filter(|it| view.is_up(*it) && !postgres::versions(*it, view).is_empty());
    let mut steps: Vec<StepRecord> = nodes.map(check).collect();
    let replicated = UpgradeWork::Replicated { store: target.clone() };
    let reopened = UpgradeWork::Reopened { store: name.clone() };
    steps.extend([
        apply(format!("create {target}"), UpgradeCommand::BeginMove),
        wait(format!("wait for the replicas of {target}"), replicated, CREATE_MS),
        run("copy and verify the data", MoveStep::Copy, COPY_MS),
        apply("pause new transactions".to_owned(), UpgradeCommand::SetPaused { paused: true }),
        run("copy the last changes", MoveStep::Finish, MAX_PAUSE_MS),
        apply("switch to PostgreSQL".to_owned(), UpgradeCommand::CommitMove),
        wait(format!("wait until {name} serves again"), reopened, CREATE_MS),
    ]);
    Ok(Some(NewOperation {
        kind: "db-replace".to_owned(),
        summary: format!("move the database {name} to PostgreSQL"),
        result: format!("{name} runs on PostgreSQL"),
        // The migration of a deploy would abort the move.
        subjects: vec![database_subject(name), database_subject(&target), app_subject(name)],
        initial: Vec::new(),
        steps,
        // The removal comes first, because the copy may have filled the disks.
        compensation: vec![
            apply(format!("remove {target}"), UpgradeCommand::AbortMove),
            run(&format!("permit writes to {name}"), MoveStep::Unfence, u64::MAX),
            apply("resume transactions".to_owned(), UpgradeCommand::SetPaused { paused: false }),
            // If there was no fence, the first run has left the writer alone.
            run("stop tracking changes", MoveStep::Unfence, u64::MAX),
        ],
    }))
}

/// Replaces a database with one on the other engine, into which the client has loaded the data.
pub(super) fn replace(name: &str, by: &str, state: &State) -> Result<Planned, Failure> {
    let (old, new) = (find_database(Some(name), state)?, find_database(Some(by), state)?);
    let refusal = Failure::new(Code::Precondition, format!("{by} cannot replace {name}"));
    let engine = match (old.kind, new.kind) {
        (StoreKind::Database, StoreKind::Postgres) => "PostgreSQL",
        (StoreKind::Postgres, StoreKind::Database) if predecessor(by) == Some(name) => {
            if let Some(other) = state.inactive_store(old.owner()) {
                let next = format!("run `ctl db upgrade {} --finish` first", old.owner());
                return Err(refusal.because(format!("{} is retained", other.name)).next(next));
            }
            "the embedded engine"
        }
        _ => {
            return Err(refusal
                .because(
                    "the engines must differ; leaving PostgreSQL needs a restore, and format 21",
                )
                .next("use `ctl db move-engine` or `ctl db restore`"));
        }
    };
    let mut result = format!("{name} runs on {engine}");
    let declared = state.apps.get(name).and_then(|app| app.manifest()?.db?.engine);
    if declared == Some(Engine::Postgres) && new.kind == StoreKind::Database {
        result += "; warning: remove engine = \"postgres\" from rung.toml before the next deploy";
    }
    let serves = Work::DatabaseUpgrade(UpgradeWork::Reopened { store: name.to_owned() });
    let serves = StepRecord::new(format!("wait for the database {name}"), serves, CREATE_MS);
    let change = DatabaseCommand::Replace { by: by.to_owned() };
    Ok(Some(NewOperation {
        kind: "db-replace".to_owned(),
        summary: format!("move the database {name} to {engine}"),
        result,
        subjects: vec![database_subject(name), database_subject(by)],
        initial: vec![Command::Database { database: name.to_owned(), change }],
        steps: [serves].into_iter().chain(vote_step(vec![name.to_owned()], state)).collect(),
        compensation: Vec::new(),
    }))
}
