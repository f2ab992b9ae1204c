//! Plans for databases: create one, make another copy the primary.

use rung_api::{ArchiveSetting, Consent, Engine, Locale};
use rung_proto::{Code, Failure, Role};

use super::{Planned, STEP_MS, find_node, recovery};
use crate::queries::databases::recovery::{Copies, advice, needs_operator};
use crate::queries::databases::{cannot_lead, postgres};
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};
use crate::state::rules::rules;
use crate::state::{AppRecord, DatabaseRecord, ShardRecord, State, StoreKind};

/// Copies of a database that nobody said a number for: a primary and two replicas.
pub(super) const DEFAULT_COPIES: u32 = 3;
/// How long a hand-over may take before it is given up.
const PROMOTE_MS: u64 = 15_000;
/// A PostgreSQL switchover allows 25 s each for the old primary's shutdown and for replay.
const SWITCHOVER_MS: u64 = 60_000;
/// How long the first base of an archive may take before nobody waits for it any more;
/// it is made all the same.
const ARCHIVE_MS: u64 = 3_600_000;

pub(super) fn database_subject(name: &str) -> String {
    format!("database/{name}")
}

/// What concerns one shard alone goes on while rows move between shards, which may take hours.
pub(super) fn shard_subject(name: &str, shard: u32) -> String {
    format!("database/{name}/{shard}")
}

/// Names of databases and users that PostgreSQL has itself.
const TAKEN: [&str; 5] = ["postgres", "template0", "template1", "public", "none"];

/// The kind of database that an app or a person asks for, if there is none of that name or it
/// is of that kind.
pub(super) fn kind_of_database(
    name: &str,
    engine: Option<Engine>,
    state: &State,
    view: &View,
) -> Result<StoreKind, Failure> {
    let wanted = engine.map(StoreKind::of);
    if let Some(there) = state.databases.get(name) {
        return match wanted {
            Some(wanted) if wanted != there.kind => Err(Failure::new(
                Code::Precondition,
                format!(
                    "the database {name} already exists with the engine {}",
                    there.kind.engine()
                ),
            )
            .because("changing the engine of a database requires a migration")
            .next(format!(
                "omit the engine, or run `ctl db move-engine {name} --to postgres` first"
            ))),
            _ => Ok(there.kind),
        };
    }
    if wanted != Some(StoreKind::Postgres) {
        return Ok(StoreKind::Database);
    }
    refuse_reserved_name(name)?;
    postgres::refuse_without_nodes(state, view)?;
    Ok(StoreKind::Postgres)
}

pub(super) fn refuse_reserved_name(name: &str) -> Result<(), Failure> {
    if TAKEN.contains(&name) {
        return Err(Failure::new(
            Code::Usage,
            format!("the name {name} is reserved by PostgreSQL"),
        )
        .next("choose another name"));
    }
    Ok(())
}

/// What creates an app's store of a kind unless it is there: commands, and the step that
/// waits for it. `copies` is how many nodes are to hold it at least.
pub(super) fn creation(
    app: &str,
    kind: StoreKind,
    copies: u32,
    verifier: Option<String>,
    state: &State,
) -> Result<(Vec<Command>, Option<StepRecord>), Failure> {
    let name = kind.name_for(app);
    if state.databases.contains_key(&name) {
        return Ok((Vec::new(), None));
    }
    let commands = create_commands(app, kind, copies, verifier, state)?;
    Ok((commands, Some(wait_step(app, kind))))
}

pub(super) fn create_commands(
    app: &str,
    kind: StoreKind,
    want: u32,
    verifier: Option<String>,
    state: &State,
) -> Result<Vec<Command>, Failure> {
    let verifier = verifier
        .ok_or_else(|| Failure::new(Code::Internal, "the database's password was not prepared"))?;
    let (role, change) = (kind.role(), DatabaseCommand::Create { verifier, kind });
    let scale = (state.role(role).want < want).then_some(Command::SetRoleWant { role, want });
    Ok(scale
        .into_iter()
        .chain([Command::Database { database: kind.name_for(app), change }])
        .collect())
}

pub(super) fn wait_step(app: &str, kind: StoreKind) -> StepRecord {
    let serves = Work::DatabaseServes { database: kind.name_for(app) };
    StepRecord::new(format!("wait for {}", kind.describe(app)), serves, STEP_MS)
}

/// Waits until new stores can fail over.
pub(super) fn vote_step(stores: Vec<String>, state: &State) -> Option<StepRecord> {
    const TIMEOUT_MS: u64 = 60_000;
    let is_needed = state.nodes.len() > 1 && !stores.is_empty();
    let work = Work::ReplicasVote { stores };
    is_needed.then(|| StepRecord::new("wait for the replicas to vote", work, TIMEOUT_MS))
}

/// The command that gives a new database its locale. An existing one must have it already.
pub(super) fn with_locale(
    name: &str,
    locale: Option<Locale>,
    state: &State,
) -> Result<Option<Command>, Failure> {
    let Some(locale) = locale else { return Ok(None) };
    let Some(existing) = state.databases.get(name) else {
        let change = DatabaseCommand::SetLocale { locale };
        return Ok(Some(Command::Database { database: name.to_owned(), change }));
    };
    let current = match existing.postgres.locale {
        Some(current) if current == locale => return Ok(None),
        Some(current) => format!("the locale {current}"),
        None => "the default locale".to_owned(),
    };
    Err(Failure::new(Code::Precondition, format!("the database {name} exists with {current}"))
        .because("a locale is fixed when the database is created")
        .next("omit the locale, or back up the database, remove it, and restore into a new one"))
}

pub(super) fn create(
    name: &str,
    engine: Option<Engine>,
    locale: Option<Locale>,
    verifier: Option<String>,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    if crate::queries::roles::candidates(Role::Db, state, view).is_empty() {
        return Err(super::no_candidate(Role::Db, state, view));
    }
    let kind = kind_of_database(name, engine, state, view)?;
    let (mut initial, wait) = creation(name, kind, DEFAULT_COPIES, verifier, state)?;
    initial.extend(with_locale(name, locale, state)?);
    let Some(wait) = wait else { return Ok(None) };
    Ok(Some(NewOperation {
        kind: "db-create".to_owned(),
        summary: format!("create the database {name}"),
        result: format!("the database {name} is ready"),
        subjects: vec![database_subject(name)],
        initial,
        steps: [wait].into_iter().chain(vote_step(vec![name.to_owned()], state)).collect(),
        compensation: Vec::new(),
    }))
}

/// Deletes a store. Whoever made a last backup says where it is, so that it can be found.
pub(super) fn remove(name: &str, backup: Option<&str>, state: &State) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    let uses = |app: &&AppRecord| {
        database.kind.name_for(&app.name) == name
            && (!database.kind.is_sql()
                || crate::state::store_variables::DATABASE.is_used_by(app, state))
    };
    if let Some(app) = state.apps.values().find(uses) {
        let app = &app.name;
        return Err(Failure::new(Code::Precondition, format!("the app {app} uses {name}"))
            .next(format!("`ctl app rm {app} --with-data` removes both")));
    }
    Ok(Some(NewOperation {
        kind: "db-remove".to_owned(),
        summary: format!("remove the database {name}{}", last_backup(backup)),
        result: format!("the database {name} was removed"),
        subjects: vec![database_subject(name), app_subject(name)],
        initial: Vec::new(),
        steps: removal_steps(name),
        compensation: Vec::new(),
    }))
}

pub(super) fn last_backup(path: Option<&str>) -> String {
    path.map_or_else(String::new, |path| format!("; the final backup is {path}"))
}

pub(super) fn removal_steps(store: &str) -> Vec<StepRecord> {
    let change = Command::Database { database: store.to_owned(), change: DatabaseCommand::Remove };
    let gone = Work::DatabaseGone { database: store.to_owned() };
    vec![
        StepRecord::new(format!("remove {store}"), Work::Apply(vec![change]), STEP_MS),
        StepRecord::new("wait until every node has deleted its replica", gone, STEP_MS),
    ]
}

/// The store that is meant. Those of queues are found by their whole names only.
pub(super) fn find_database<'a>(
    name: Option<&str>,
    state: &'a State,
) -> Result<&'a DatabaseRecord, Failure> {
    let databases = state.sql_databases();
    let names: Vec<&str> = databases.map(|database| database.name.as_str()).collect();
    match (name, names.as_slice()) {
        (Some(name), _) => state.databases.get(name).ok_or_else(|| {
            Failure::new(Code::NotFound, format!("there is no database {name}"))
                .because(format!("the databases are {}", names.join(", ")))
        }),
        (None, [only]) => Ok(&state.databases[*only]),
        (None, []) => Err(Failure::new(Code::NotFound, "there is no database")
            .next("deploy an app whose rung.toml has [db], or run `ctl db create NAME`")),
        (None, _) => Err(Failure::new(Code::Usage, rung_api::markers::SEVERAL_DATABASES)
            .because(names.join(", "))
            .next("specify one with --database")),
    }
}

pub(super) fn find_shard(database: &DatabaseRecord, shard: u32) -> Result<&ShardRecord, Failure> {
    database.shards.get(&shard).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("{} has no shard {shard}", database.name))
    })
}

pub(super) fn promote(
    name: &str,
    database: Option<&str>,
    shard: u32,
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let node = find_node(name, state)?;
    let database = find_database(database, state)?;
    let record = find_shard(database, shard)?;
    let is_lost = Copies::of(record, state, view).majority_is_lost() || record.recovery.is_some();
    if is_lost && (consent.data_loss || consent.fenced) {
        return recovery::recover_shard(database, shard, Some(node.id), consent, state, view);
    }
    let primary = view.primary(record.group).map(|(primary, _)| primary);
    if primary == Some(node.id) {
        return Ok(None);
    }
    let role = database.kind.role();
    // A member of the pool first gets a voting replica.
    let needs_vote = rules(role).holds_copies
        && state.owns(node.id, role)
        && crate::queries::roles::candidates(role, state, view).iter().any(|it| it.id == node.id)
        && (database.kind != StoreKind::Postgres
            || postgres::can_host(node.id, database, record, state, view))
        && view.primary(record.group).is_some_and(|(_, primary)| {
            !primary.voters.contains(&node.id) || record.witness == Some(node.id)
        });
    if !needs_vote && cannot_lead(node.id, record, view).is_some() {
        return Err(cannot_promote(name, database, record, state, view));
    }
    let from = primary.map_or_else(|| "none".to_owned(), |primary| state.node_name(primary));
    let prefer = |node| Command::Database {
        database: database.name.clone(),
        change: DatabaseCommand::Prefer { shard, node },
    };
    let forget =
        || StepRecord::new("clear the preferred primary", Work::Apply(vec![prefer(None)]), STEP_MS);
    let mut operation = NewOperation {
        kind: "promote".to_owned(),
        summary: format!(
            "promote {name} to primary of {}/{shard} (current primary: {from})",
            database.name
        ),
        result: format!("{name} is the primary of {}/{shard}", database.name),
        subjects: vec![shard_subject(&database.name, shard)],
        initial: vec![prefer(Some(node.id))],
        steps: vec![
            StepRecord::new(
                format!("wait for {name} to be the primary"),
                Work::PrimaryOn { database: database.name.clone(), shard, node: node.id },
                if database.kind == StoreKind::Postgres { SWITCHOVER_MS } else { PROMOTE_MS },
            ),
            forget(),
        ],
        compensation: vec![forget()],
    };
    if rules(role).holds_copies {
        let pin = |node| Command::Database {
            database: database.name.clone(),
            change: DatabaseCommand::PinPrimary { shard, node },
        };
        operation.initial.push(pin(Some(node.id)));
        operation.compensation[0].work =
            Work::Apply(vec![prefer(None), pin(record.placement.primary)]);
    }
    if needs_vote {
        let what = format!("wait for a voting replica on {name}");
        operation
            .steps
            .insert(0, StepRecord::new(what, Work::RoleOn { role, node: node.id }, STEP_MS));
    }
    Ok(Some(operation))
}

/// Archives a database from now on, or no longer; the step waits for a first base.
pub(super) fn archive(
    name: &str,
    archive: Option<ArchiveSetting>,
    state: &State,
) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    if !database.kind.is_sql() || database.is_inactive() {
        return Err(Failure::new(Code::Usage, format!("{name} is not a database")));
    }
    if database.archive == archive {
        return Ok(None);
    }
    if archive.is_some() && database.postgres.citus.is_some() {
        return Err(Failure::new(Code::Precondition, format!("{name} cannot be archived"))
            .because("an archive has no consistent point across the shards of PostgreSQL")
            .next("use off-site backups: `ctl backup setup`"));
    }
    if archive.as_ref().is_some_and(|archive| !archive.dir.starts_with('/')) {
        return Err(Failure::new(Code::Usage, "the archive directory must be an absolute path"));
    }
    let (summary, steps) = match &archive {
        None => (format!("stop archiving {name}"), Vec::new()),
        Some(archive) => {
            let wait = StepRecord::new(
                format!("wait until the archive in {} is up to date", archive.dir),
                Work::DatabaseArchived { database: name.to_owned() },
                ARCHIVE_MS,
            );
            (format!("archive {name} to {}", archive.dir), vec![wait])
        }
    };
    Ok(Some(NewOperation {
        kind: "db-archive".to_owned(),
        summary,
        result: match &archive {
            Some(archive) => format!("{name} is archived to {}", archive.dir),
            None => format!("{name} is no longer archived"),
        },
        subjects: vec![database_subject(name)],
        initial: vec![Command::Database {
            database: name.to_owned(),
            change: DatabaseCommand::SetArchive { archive },
        }],
        steps,
        compensation: Vec::new(),
    }))
}

/// Every node and what speaks against it: a promotion that would lose something
/// is refused, not tried.
pub(crate) fn cannot_promote(
    name: &str,
    database: &DatabaseRecord,
    record: &ShardRecord,
    state: &State,
    view: &View,
) -> Failure {
    let reasons = state.nodes.values().map(|node| {
        let why = cannot_lead(node.id, record, view);
        format!("{} {}", node.name, why.unwrap_or_else(|| "can be promoted".to_owned()))
    });
    Failure::new(
        Code::NoCandidate,
        format!("{name} cannot become the primary of {}", database.name),
    )
    .because(reasons.collect::<Vec<_>>().join("; "))
    .next(match needs_operator(record, state, view) {
        true => advice(&database.name, database.shard_number(record)),
        false => {
            "`ctl status` shows the replicas; promote a voting replica that is serving".to_owned()
        }
    })
}
