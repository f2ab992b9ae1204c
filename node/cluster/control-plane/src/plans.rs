//! From what a person asks for to an operation, or a refusal that says why.

use std::collections::BTreeMap;

use rung_api::{Change, Engine};
use rung_proto::{Code, Failure, Role};

use crate::decisions::formats;
use crate::queries::view::View;
use crate::state::formats::not_yet;
use crate::state::operation::NewOperation;
use crate::state::{AppRecord, NodeRecord, Pin, ReleaseRecord, State};

mod adoption;
mod alerts;
mod apps;
mod attachments;
mod backups;
mod blocking;
mod certificates;
mod citus;
mod customer_domains;
mod data_centers;
mod database_roles;
mod database_settings;
mod database_upgrade;
mod databases;
mod deploy;
mod edges;
mod engine_move;
pub mod generation;
mod geo;
mod grow;
mod guard;
mod import;
mod log_drains;
mod maintenance;
mod nodes;
mod operators;
mod own_files;
pub(crate) mod previews;
mod projects;
mod recovery;
mod redis_urls;
mod regions;
mod registrar;
mod restart;
mod restore;
mod roles;
mod rotation;
mod runs;
mod scale;
mod scheduling;
mod secondaries;
mod shards;
mod store_variables;
mod unlogged;
mod upgrade;
mod volumes;

pub use backups::not_set_up as no_backups;
pub(crate) use databases::cannot_promote;
pub use deploy::record_source;
pub use edges::RetainedFile;
pub use restore::restore;
pub(crate) use shards::split_into;

/// A change that, as planned, makes the operation; or there is nothing to do.
pub type Planned = Option<NewOperation>;

/// How long a step may take that says nothing else.
const STEP_MS: u64 = 120_000;

/// What the planner needs beside the state: things that were prepared outside it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Prepared {
    /// The release of a stored bundle, for [`Change::Deploy`].
    pub release: Option<ReleaseRecord>,
    /// The sealed new variables and their names, if the change alters them.
    pub env: Option<(crate::state::sealed::Sealed, Vec<String>)>,
    /// What the passwords of new stores are checked against.
    pub verifiers: Verifiers,
    /// The same for further logins of the change's database.
    pub logins: crate::state::logins::Logins,
    /// New passwords of the app's further databases, and of its logins at attached ones.
    pub databases: BTreeMap<String, DatabaseCredentials>,
    /// For a rotation or a removal: the other apps that use an affected password, each with the
    /// variables that it has afterwards.
    pub users: BTreeMap<String, (crate::state::sealed::Sealed, Vec<String>)>,
    /// The sealed key of a certificate, ACME account, or secrets of a backup target.
    pub secret: Option<crate::state::sealed::Sealed>,
    /// For a deploy: those of the current release and of the new one.
    pub executions: Executions,
    /// For a purge: the deleted static files that it names.
    pub retained_files: Vec<RetainedFile>,
    /// See [`rung_api::ChangeRequest`].
    pub adopt: Option<Box<str>>,
    pub guard: rung_api::DataGuard,
    /// For a restored copy: the names of the variables that lead to the original's stores.
    pub shared_stores: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct DatabaseCredentials {
    pub verifier: Option<String>,
    pub logins: crate::state::logins::Logins,
}

/// The decrypted settings of Compose services, by the name of their sealed variable.
pub type Executions = BTreeMap<String, rung_bundle::manifest::project::Execution>;

/// Password verifiers by role, for the credentials that a change may create.
pub type Verifiers = crate::state::bindings::ByRole;

/// Plans a change.
///
/// # Errors
/// When it names something that is not there, is refused by a precondition, or
/// something else is changing the same thing.
pub fn plan(
    change: &Change,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let accepts_loss = prepared.guard.accept_data_loss;
    let planned = match change {
        Change::Deploy { .. } | Change::DeployWithEnv { .. } => {
            deploy::deploy(prepared, state, view)
        }
        Change::Run { app, program, service } => {
            runs::console(app, program, service.as_deref(), state, view)
        }
        Change::RunCron { app, name } => runs::cron(app, name, state, view),
        Change::CancelOperation { id } => runs::cancel(*id, state),
        Change::Rollback { app, release, accept_data_loss } => {
            apps::rollback(app, *release, *accept_data_loss, state, view)
        }
        Change::SetEnv { app, no_rollback, .. } => {
            apps::set_env(app, !no_rollback, prepared, state, view)
        }
        Change::Restart { app } => restart::restart(app, prepared, state, view),
        Change::SetRedisUrl { app, bare } => redis_urls::set(app, *bare, prepared, state, view),
        Change::RotatePasswords { app } => rotation::rotate(app, prepared, state, view),
        Change::RemoveApp { app } => {
            attachments::removal(apps::remove_app(app, state)?, app, &prepared, state)
        }
        Change::SetMaintenance { app, on } => maintenance::set(app, *on, state),
        Change::SetDomains { app, domains, on } => customer_domains::set(app, domains, *on, state),
        Change::SetBlocked { app, networks, on } => blocking::set(app, networks, *on, state),
        Change::ScaleWeb { app, count } => scale::web(app.as_deref(), *count, state, view),
        Change::ScaleProcesses { app, process, min, max, target_wait_ms } => {
            let asked = scale::Asked {
                app: app.as_deref(),
                process: process.as_deref(),
                min: *min,
                max: *max,
                target_wait_ms: *target_wait_ms,
            };
            scale::processes(&asked, state, view)
        }
        Change::ScaleRole { role, count } => roles::scale_role(*role, *count, state, view),
        Change::ScalePool { role, size } => scheduling::scale_pool(*role, *size, state, view),
        Change::ScaleDatabase { database, count } => {
            scheduling::scale_database(database, *count, state, view)
        }
        Change::Rebalance { action } => scheduling::rebalance(*action, state, view),
        Change::Grow { split } => grow::plan(split, state, view),
        Change::AddRole { node, role } => roles::add_role(node, *role, state, view),
        Change::RemoveRole { node, role } => roles::remove_role(node, *role, state, view),
        Change::Move { role, node, from } => {
            roles::move_role(*role, node, from.as_deref(), state, view)
        }
        Change::ConfirmNameServers => Ok(registrar::confirm(state)),
        Change::Drain { node } => nodes::drain(node, state, view),
        Change::Cordon { node, on } => nodes::cordon(node, *on, state),
        Change::RemoveNode { node, consent } => nodes::remove_node(node, *consent, state, view),
        Change::Upgrade { upgrade: request } => upgrade::plan(request, state, view),
        Change::DrainDc { dc } => data_centers::drain(dc, state, view),
        Change::FailOver { dc, consent } => data_centers::fail_over(dc, *consent, state, view),
        Change::RecoverStores { consent } => recovery::recover_all(*consent, state, view),
        Change::SplitTraffic { shares } => data_centers::split(shares, state),
        Change::MoveHome { app, dc } => regions::move_home(app, dc, state, view),
        Change::SetRegion { dc, region } => regions::set_region(dc, region.as_ref(), state),
        Change::SetNear { dc, networks } => data_centers::set_near(dc, networks, state),
        Change::SetGeoDatabase { database } => geo::set_database(database.as_ref(), state),
        Change::LocateDc { dc, location } => geo::locate(dc, location, state),
        Change::Secondary { change } => secondaries::change(change, prepared, state),
        Change::LimitCaches { node, bytes } => nodes::limit_caches(node.as_deref(), *bytes, state),
        Change::UndrainDc { dc } => data_centers::undrain(dc, state),
        Change::Promote { node, database, shard, consent } => {
            databases::promote(node, database.as_deref(), *shard, *consent, state, view)
        }
        Change::RecoverDatabase { database, shard, from, consent } => {
            recovery::recover(database, *shard, from.as_deref(), *consent, state, view)
        }
        Change::CreateDatabase { name } => databases::create(
            name,
            None,
            None,
            prepared.verifiers.get(&Role::Db).cloned(),
            state,
            view,
        ),
        Change::CreateDatabaseOn { name, engine } => databases::create(
            name,
            Some(*engine),
            None,
            prepared.verifiers.get(&Role::Db).cloned(),
            state,
            view,
        ),
        Change::CreatePostgresDatabase { name, locale } => {
            let verifier = prepared.verifiers.get(&Role::Db).cloned();
            databases::create(name, Some(Engine::Postgres), Some(*locale), verifier, state, view)
        }
        Change::DatabaseRole { database, name, change } => {
            database_roles::change(database, name, change, &prepared, state)
        }
        Change::ConfigureDatabase { database, set, reset } => {
            database_settings::configure(database, set, reset, state, view)
        }
        Change::RestartDatabase { database } => database_settings::restart(database, state, view),
        Change::UpgradeDatabase { database, change } => {
            database_upgrade::plan(database, *change, state, view)
        }
        Change::RemoveAppAndData { app, backup } => {
            attachments::refuse_users(app, &prepared)?;
            apps::remove_app_and_data(app, backup.as_deref(), state)
        }
        Change::RemoveDatabase { name, backup } => {
            attachments::refuse_users(name, &prepared)?;
            databases::remove(name, backup.as_deref(), state)
        }
        Change::RemoveVolume { app, accept_data_loss } => {
            volumes::remove(app, *accept_data_loss, state, view)
        }
        Change::ReplaceDatabase { name, by } => engine_move::replace(name, by, state),
        Change::ArchiveDatabase { database, archive } => {
            databases::archive(database, archive.clone(), state)
        }
        Change::Dns { domain, change } => edges::records(domain, change, state),
        Change::Purge { purge } => edges::purge(purge, &prepared.retained_files, state),
        Change::Shards { database, change } => shards::change(database, change, state, view),
        Change::Certificates { change } => certificates::change(change, prepared, state),
        Change::Alert { change } => alerts::change(change, prepared, state, view),
        Change::SetLogDrain { name, settings: Some(settings), replace } => {
            log_drains::add(name, settings, *replace, prepared, state)
        }
        Change::SetLogDrain { name, settings: None, .. } => log_drains::remove(name, state),
        Change::Operator { change } => operators::change(change, state, view),
        Change::Backup { change } => backups::change(change, prepared, state),
    }?;
    let planned = planned.map(|operation| registrar::name_closed_addresses(operation, state));
    let mut planned = planned.map(|operation| registrar::add_reminder(operation, state, view));
    if let Some(operation) = &mut planned {
        if operation.format() > state.format {
            let waited_for = formats::waited_for(state, view);
            return Err(not_yet(&format!("to {}", operation.summary), &waited_for));
        }
        refuse_if_busy(operation, state)?;
        import::refuse_conflicts(operation, state)?;
        own_files::check(change, accepts_loss, operation, state, view)?;
        unlogged::check(change, accepts_loss, operation, state, view)?;
        volumes::check_outage(operation, state, view)?;
        store_variables::check(change, accepts_loss, operation, state)?;
    }
    Ok(planned)
}

fn refuse_if_busy(new: &NewOperation, state: &State) -> Result<(), Failure> {
    let running = state.operations.values().find(|running| {
        !running.state.is_finished()
            && running.subjects.iter().any(|subject| new.subjects.contains(subject))
    });
    running.map_or(Ok(()), |it| Err(rung_api::markers::blocked_by(it.id, &it.summary)))
}

fn find_node<'a>(name: &str, state: &'a State) -> Result<&'a NodeRecord, Failure> {
    state.node_named(name).ok_or_else(|| {
        let names: Vec<&str> = state.nodes.values().map(|node| node.name.as_str()).collect();
        Failure::new(Code::NotFound, format!("there is no node {name}"))
            .because(format!("the nodes are {}", names.join(", ")))
    })
}

/// How long a step may take that ends with instances of any app drained.
fn drain_step_ms(state: &State) -> u64 {
    let longest = state.apps.values().map(apps::drain_ms).max().unwrap_or(0);
    let runs = state.active_runs().map(|run| state.run_timeout_ms(run));
    STEP_MS.saturating_add(runs.fold(longest, u64::max))
}

fn node_subject(name: &str) -> String {
    format!("node/{name}")
}

fn find_app<'a>(name: &str, state: &'a State) -> Result<&'a AppRecord, Failure> {
    state.apps.get(name).filter(|app| !app.removing).ok_or_else(|| {
        let names: Vec<&str> = state.apps.keys().map(String::as_str).collect();
        let why = if names.is_empty() {
            "no app is deployed".to_owned()
        } else {
            format!("the apps are {}", names.join(", "))
        };
        Failure::new(Code::NotFound, format!("there is no app {name}")).because(why)
    })
}

fn no_candidate(role: Role, state: &State, view: &View) -> Failure {
    let mut reasons: Vec<String> = Vec::new();
    for node in state.nodes.values() {
        let reason = if !view.is_up(node.id) {
            "is down"
        } else if node.draining {
            "is being drained"
        } else if node.cordoned {
            "is cordoned"
        } else if node.pins.get(&role) == Some(&Pin::Exclude) {
            "is excluded from the role"
        } else if view.is_broken(node.id, role) {
            "could not keep the role running"
        } else {
            "already has the role"
        };
        reasons.push(format!("{} {reason}", node.name));
    }
    Failure::new(Code::NoCandidate, format!("no node is eligible for the {role} role"))
        .because(reasons.join("; "))
}

/// The new variables of an app: the old ones changed as asked.
///
/// # Errors
/// When the result would be too large.
pub fn merge_env(
    mut env: BTreeMap<String, String>,
    set: &BTreeMap<String, String>,
    unset: &[String],
) -> Result<BTreeMap<String, String>, Failure> {
    env.extend(set.iter().map(|(name, value)| (name.clone(), value.clone())));
    for name in unset {
        env.remove(name);
    }
    let bytes: usize = env.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    if bytes > crate::state::secrets::MAX_ENV_BYTES {
        return Err(Failure::new(
            Code::Usage,
            format!(
                "the variables total {bytes} bytes, which exceeds the limit of {}",
                crate::state::secrets::MAX_ENV_BYTES
            ),
        ));
    }
    Ok(env)
}

#[cfg(test)]
mod tests;
