//! What `ctl doctor` reports about PostgreSQL installations, upgrades and locks.

use rung_api::soft::Outdated;
use rung_api::{Finding, Severity};
use rung_control_plane::queries::databases::postgres as plan;
use rung_control_plane::state::DatabaseRecord;
use rung_control_plane::state::words::utc;
use rung_control_plane::{State, View};
use rung_host::finding;
use rung_proto::{NodeId, Role};

use crate::member::handle::databases;

/// Nodes that have or should have a replica, and lack its major version of PostgreSQL.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (database, shard) in databases(state) {
        let own = |finding: Finding| finding.of_store(&database.name);
        findings.extend(upgrade(database).into_iter().chain(blocked(database, view)).map(own));
        let nodes = state.nodes.keys();
        findings.extend(nodes.filter_map(|node| outdated(database, *node, state, view)).map(own));
        if database.postgres.citus.is_some() {
            findings.extend(citus(database, state, view).map(own));
            continue;
        }
        let (name, major) = (&database.name, plan::major(shard.group, view));
        let version = major.map_or_else(String::new, |major| format!(" {major}"));
        let package = major.map_or_else(String::new, |major| format!("-{major}"));
        let next = format!("on that node, as root: {}{package}", plan::INSTALL);
        for record in state.nodes.values().filter(|node| view.is_up(node.id)) {
            let (node, soft) = (&record.name, view.soft.get(&record.id));
            let Some(soft) = soft.filter(|_| !plan::can_run(record.id, shard, view)) else {
                continue;
            };
            if view.copy(record.id, shard.group).is_some() {
                let what = format!(
                    "{node} has a replica of {name} and no PostgreSQL{version} to serve it"
                );
                findings
                    .push(own(finding(Severity::Problem, "databases", what, &next)).on_node(node));
            } else if state.owns(record.id, Role::Db) && !soft.postgres.is_empty() {
                let what =
                    format!("{node} gets no replica of {name}: it lacks PostgreSQL{version}");
                findings
                    .push(own(finding(Severity::Warning, "databases", what, &next)).on_node(node));
            }
        }
    }
    findings
}

/// Nodes that have or could get a replica, and lack the database's version of Citus.
fn citus(database: &DatabaseRecord, state: &State, view: &View) -> Option<Finding> {
    let (name, wanted) = (&database.name, database.postgres.citus.as_ref()?);
    let up = || state.nodes.keys().copied().filter(|node| view.is_up(*node));
    let holders =
        up().filter(|node| database.shards.values().any(|it| view.copy(*node, it.group).is_some()));
    let pool = up().filter(|node| state.owns(*node, Role::Db));
    let (severity, failure) = match plan::citus::require(wanted, holders, state, view) {
        Err(failure) => (Severity::Problem, failure),
        Ok(()) => (Severity::Warning, plan::citus::require(wanted, pool, state, view).err()?),
    };
    let what = format!("{name} runs Citus {}, but {}", wanted.version, failure.why);
    let next = format!("{}, or update all nodes and run `ctl shard enable {name}`", failure.next);
    Some(finding(severity, "shards", what, &next))
}

/// A node whose server still runs the program or the modules from before an update.
fn outdated(store: &DatabaseRecord, node: NodeId, state: &State, view: &View) -> Option<Finding> {
    let mut groups = store.shards.values().map(|shard| shard.group);
    let (group, outdated) =
        groups.find_map(|group| Some((group, plan::rollout::outdated(node, group, view)?)))?;
    let (name, node) = (&store.name, state.node_name(node));
    let (severity, result) = match outdated {
        Outdated::Unusable => (Severity::Problem, "cannot restart"),
        Outdated::Broken => (Severity::Problem, "cannot load modules"),
        _ => (Severity::Warning, "needs a restart"),
    };
    let next = match plan::rollout::update_delay(store, group, state, view) {
        _ if outdated == Outdated::Unusable => "repair the package: `postgres --version` fails",
        Some(delay) if outdated != Outdated::Broken => {
            &format!("it waits up to a day for {delay}; `ctl db restart {name}` does not wait")
        }
        _ => "it restarts automatically once the other servers serve; see `ctl db show`",
    };
    let what = format!("PostgreSQL was updated on {node}, and the server of {name} {result}");
    Some(finding(severity, "databases", what, next).on_node(&node))
}

fn blocked(database: &DatabaseRecord, view: &View) -> Option<Finding> {
    let blocker =
        database.shards.values().find_map(|it| view.primary(it.group)?.1.blocker.as_ref())?;
    let next = "end that transaction, for example with `ctl db terminate`";
    Some(finding(Severity::Warning, "databases", format!("{}: {blocker}", database.name), next))
}

fn upgrade(store: &DatabaseRecord) -> Option<Finding> {
    let (name, database) = (&store.name, store.owner());
    if store.postgres.paused {
        let what = format!("writes and reads of {name} are paused for an upgrade");
        let next = "`ctl op ls` shows it, and `ctl op cancel` aborts it";
        return Some(finding(Severity::Warning, "databases", what, next));
    }
    let what = format!("{name} is retained until {}", utc(store.postgres.expires_ms?));
    let next = format!("`ctl db upgrade {database} --finish` deletes it now");
    Some(finding(Severity::Ok, "databases", what, &next))
}
