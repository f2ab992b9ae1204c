//! Which format the cluster speaks, and how it comes to speak the next one.
//!
//! While a cluster is upgraded, nodes of two versions run side by side, and the older
//! ones refuse what they do not know: a whole record for one new name. So what came
//! with a format is proposed only once the cluster speaks it, and it is raised when
//! every node has told, from where it runs, that it understands the next one.

use std::collections::BTreeMap;

use rung_bundle::Manifest;
use rung_bundle::manifest::SharedStores;
use rung_bundle::manifest::Volume;
use rung_proto::{Code, Failure, Role};

use crate::state::command::{BackupCommand, Command, DatabaseCommand, PlacementCommand};
use crate::state::idempotency::Decision;
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::rules::rules;
use crate::state::{Pin, RoleRecord, State};

/// The format from which a purge can withdraw a static file from earlier releases.
pub const WITHDRAWAL_FORMAT: u32 = 22;
/// The format from which PostgreSQL servers restart on request, and a broken primary hands over.
pub const DB_RESTART_FORMAT: u32 = 22;

/// The format that knows log drains.
const LOG_DRAIN_FORMAT: u32 = 22;

/// What cannot be done yet, with who is waited for.
pub fn not_yet(what: &str, waited_for: &[String]) -> Failure {
    let failure =
        Failure::new(Code::Precondition, format!("{what} needs a newer Rung on every node"))
            .next("upgrade outdated nodes, start stopped nodes, and remove permanently lost nodes");
    match waited_for {
        [] => failure.because("`ctl status` shows which nodes block the upgrade"),
        nodes => failure.because(nodes.join("; ")),
    }
}

/// Refuses a node whose program would not understand the cluster.
///
/// # Errors
/// When it knows only older formats than the one that the cluster speaks.
pub fn refuse_older(format: u32, version: &str, state: &State) -> Result<(), Failure> {
    if format >= state.format {
        return Ok(());
    }
    // The code is one that older versions know.
    Err(Failure::new(Code::DataNewer, format!("Rung {version} is too old for this cluster"))
        .because(format!(
            "the cluster uses format {}, but this version supports only formats up to {format}",
            state.format
        ))
        .next("install the version that the other nodes run"))
}

/// A node that was told exactly which roles to have, by `--roles`, has a pin for each role
/// that there was; it gets none by itself that came later.
pub(crate) fn complete_pins(pins: &mut BTreeMap<Role, Pin>, format: u32) {
    if Role::known_in(1).all(|role| pins.contains_key(&role)) {
        for role in Role::known_in(format) {
            pins.entry(role).or_insert(Pin::Exclude);
        }
    }
}

/// The roles that come with the formats above one, up to another, as a new cluster has
/// them.
pub(crate) fn new_roles(above: u32, format: u32) -> impl Iterator<Item = (Role, RoleRecord)> {
    let new = Role::known_in(format).filter(move |role| role.format() > above);
    new.map(|role| (role, RoleRecord { want: rules(role).first_want, ..RoleRecord::default() }))
}

fn newest(formats: impl Iterator<Item = u32>) -> u32 {
    formats.max().unwrap_or(1)
}

impl Command {
    /// The format that the cluster must have for this command. It is 1 for all that the previous
    /// release knows, because a replayed log passes through the earlier formats.
    pub fn format(&self) -> u32 {
        match self {
            Command::StartOperation(new)
            | Command::Decide { decision: Decision::Start(new), .. } => new.format(),
            Command::AdvanceOperation { update, .. } => {
                newest(update.commands.iter().map(Command::format))
            }
            Command::All(commands) => newest(commands.iter().map(Command::format)),
            Command::PutRelease { manifest, .. } => manifest.format(),
            Command::Placement(PlacementCommand::SetOwnFiles { .. }) => super::OwnFiles::FORMAT,
            Command::Database { change: DatabaseCommand::RequireLogin { .. }, .. } => {
                Manifest::OWNER_LOGIN_FORMAT
            }
            Command::Database { change: DatabaseCommand::Restart, .. } => DB_RESTART_FORMAT,
            Command::Database {
                change: DatabaseCommand::SetVerifier { .. } | DatabaseCommand::SetExpiry { .. },
                ..
            } => SharedStores::FORMAT,
            Command::Database {
                change: DatabaseCommand::SetLogin { login: Some(it), .. }, ..
            } if !it.limits.is_empty() => SharedStores::FORMAT,
            Command::SetDomains { .. } => super::customer_domains::FORMAT,
            Command::Backup(BackupCommand::PutApp(app)) if !app.domains.is_empty() => {
                super::customer_domains::FORMAT
            }
            Command::PutOperator(it) if it.grant.any_domain || !it.grant.logs.is_empty() => {
                super::customer_domains::FORMAT
            }
            Command::PutLogDrain { .. } => LOG_DRAIN_FORMAT,
            Command::SetBareUrl { .. } => super::redis_urls::FORMAT,
            Command::Volume { change: super::VolumeCommand::Inherit { .. }, .. } => {
                Volume::INHERIT_FORMAT
            }
            Command::WithdrawFile { .. } => WITHDRAWAL_FORMAT,
            Command::Backup(BackupCommand::PutApp(app)) => {
                newest(app.releases.values().map(|it| {
                    if it.withdrawn.is_empty() { it.manifest.format() } else { WITHDRAWAL_FORMAT }
                }))
            }
            Command::Backup(BackupCommand::EmptyCache { .. }) => super::restore::CACHE_FORMAT,
            _ => 1,
        }
    }
}

impl NewOperation {
    /// The format that the cluster must have to run this.
    pub fn format(&self) -> u32 {
        let steps = self.steps.iter().chain(&self.compensation).map(StepRecord::format);
        newest(self.initial.iter().map(Command::format).chain(steps))
    }
}

impl StepRecord {
    fn format(&self) -> u32 {
        match &self.work {
            Work::Apply(commands) => newest(commands.iter().map(Command::format)),
            _ => 1,
        }
    }
}

#[cfg(test)]
mod tests;
