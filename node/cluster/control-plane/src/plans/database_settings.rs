//! The plans for `ctl db set` and `ctl db restart`.

use std::collections::BTreeSet;

use rung_proto::{Code, Failure};

use super::databases::{database_subject, find_database};
use super::{Planned, STEP_MS};
use crate::queries::databases::postgres::rollout::{self, Members};
use crate::queries::databases::postgres::settings::{self, Settings};
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{State, StoreKind};

/// Validates the changes, and plans a reload or a rolling restart that is rolled back on failure.
pub(super) fn configure(
    name: &str,
    set: &Settings,
    reset: &[String],
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    if database.kind != StoreKind::Postgres {
        return Err(Failure::new(Code::Precondition, format!("{name} has no server settings"))
            .because("it uses the embedded engine")
            .next(format!("`ctl db move-engine {name} --to postgres` moves it to PostgreSQL")));
    }
    let old = &database.postgres.settings;
    let new = merge(old, set, reset)?;
    if new == *old {
        return Ok(None);
    }
    let restarts = settings::needs_restart(old, &new);
    let members = database.shards.values().filter_map(|it| rollout::members(it.group, view));
    let members: Vec<Members> = members.collect();
    for members in members.iter().filter(|_| restarts) {
        check_memory(old, &new, members, state, view)?;
        check_majority(name, members, state, view)?;
    }
    let voters: BTreeSet<_> = members.iter().flat_map(|members| &members.voters).collect();
    let nodes: Vec<String> = voters.into_iter().map(|node| state.node_name(*node)).collect();
    let nodes = if nodes.is_empty() { "every node".to_owned() } else { nodes.join(", ") };
    let steps = |verb: &str, settings: &Settings| {
        let change = DatabaseCommand::Configure { settings: settings.clone() };
        let store = Work::Apply(vec![Command::Database { database: name.to_owned(), change }]);
        let apply = match restarts {
            true => format!("restart PostgreSQL on {nodes}, one at a time"),
            false => format!("reload PostgreSQL on {nodes}"),
        };
        let wait = Work::DatabaseConfigured { database: name.to_owned(), restarts };
        vec![
            StepRecord::new(format!("{verb} the settings"), store, STEP_MS),
            StepRecord::new(apply, wait, if restarts { 3 * STEP_MS } else { STEP_MS }),
        ]
    };
    Ok(Some(NewOperation {
        kind: "db-set".to_owned(),
        summary: format!("configure {name}: {}", differences(old, &new)),
        result: format!("{name} runs with the new settings"),
        subjects: vec![database_subject(name)],
        initial: Vec::new(),
        steps: steps("store", &new),
        compensation: steps("roll back", old),
    }))
}

/// Plans a rolling restart. It has no rollback: if a server does not return, the others wait for it.
pub(super) fn restart(name: &str, state: &State, view: &View) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    if database.kind != StoreKind::Postgres {
        return Err(Failure::new(Code::Precondition, format!("{name} has no servers to restart"))
            .because("it uses the embedded engine"));
    }
    for members in database.shards.values().filter_map(|it| rollout::members(it.group, view)) {
        check_majority(name, &members, state, view)?;
    }
    let request = Command::Database { database: name.to_owned(), change: DatabaseCommand::Restart };
    let wait = Work::DatabaseConfigured { database: name.to_owned(), restarts: true };
    Ok(Some(NewOperation {
        kind: "db-restart".to_owned(),
        summary: format!("restart the servers of {name}"),
        result: format!("the servers of {name} have restarted"),
        subjects: vec![database_subject(name)],
        initial: vec![request],
        steps: vec![StepRecord::new("restart PostgreSQL, replicas first", wait, 3 * STEP_MS)],
        compensation: Vec::new(),
    }))
}

fn merge(old: &Settings, set: &Settings, reset: &[String]) -> Result<Settings, Failure> {
    let mut new = old.clone();
    for name in reset {
        new.remove(settings::find(name)?.name);
    }
    for (name, value) in set {
        let setting = settings::find(name)?;
        setting.check(value)?;
        if reset.iter().any(|other| other.eq_ignore_ascii_case(name)) {
            return Err(Failure::new(
                Code::Usage,
                format!("{} is both set and reset", setting.name),
            )
            .next("specify it once"));
        }
        new.insert(setting.name.to_owned(), value.clone());
    }
    Ok(new)
}

fn differences(old: &Settings, new: &Settings) -> String {
    let set = new.iter().filter(|(name, value)| old.get(*name) != Some(*value));
    let set = set.map(|(name, value)| format!("{name}={value}"));
    let reset = old.keys().filter(|name| !new.contains_key(*name));
    set.chain(reset.map(|name| format!("reset {name}"))).collect::<Vec<_>>().join(", ")
}

/// Refuses to grow a server's shared memory beyond half of a machine. Linux grants such an
/// allocation and kills processes later, when the pages are used.
fn check_memory(
    old: &Settings,
    new: &Settings,
    members: &Members,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let needed = settings::shared_memory(new);
    if needed <= settings::shared_memory(old) {
        return Ok(());
    }
    for node in &members.voters {
        let total = view.soft.get(node).map_or(0, |soft| soft.host.memory_total);
        if total > 0 && needed > total / 2 {
            let what = format!("the settings need too much memory for {}", state.node_name(*node));
            return Err(Failure::new(Code::Precondition, what)
                .because(format!(
                    "about {} MB of shared memory is more than half of its {} MB",
                    needed >> 20,
                    total >> 20
                ))
                .next("lower shared_buffers, max_connections or the lock limits"));
        }
    }
    Ok(())
}

pub(super) fn check_majority(
    name: &str,
    members: &Members,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    if members.tolerates_restart(view) {
        return Ok(());
    }
    let down = members.voters.iter().filter(|node| !view.is_up(**node));
    let down: Vec<String> =
        down.map(|node| format!("{} is down", state.node_name(*node))).collect();
    Err(Failure::new(
        Code::Precondition,
        format!("a restart would leave {name} without a majority"),
    )
    .because(down.join("; "))
    .next("start or replace those nodes, then try again"))
}
