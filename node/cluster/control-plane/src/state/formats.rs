//! Which format the cluster speaks, and how it comes to speak the next one.
//!
//! While a cluster is upgraded, nodes of two versions run side by side, and the older
//! ones refuse what they do not know: a whole record for one new name. So what came
//! with a format is proposed only once the cluster speaks it, and it is raised when
//! every node has told, from where it runs, that it understands the next one.

use std::collections::BTreeMap;

use rung_proto::{Code, Failure, Role};

use crate::state::command::{
    BackupCommand, Command, DatabaseCommand, PlacementCommand, SchedulerCommand,
};
use crate::state::database_upgrades::{self, UpgradeCommand, UpgradeJob, UpgradeWork};
use crate::state::idempotency::{self, Decision};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::regions::{Regions, Relocation};
use crate::state::rules::rules;
use crate::state::{Pin, PublicAddress, RoleRecord, Scheduling, State, citus, role_of, staging};

/// The format from which every load balancer honors blocked networks.
pub const BLOCK_FORMAT: u32 = 18;
/// The format from which primaries hold read leases, and reads are current by default.
pub const CURRENT_READS_FORMAT: u32 = 19;
/// The format from which nodes serve read barriers on data streams.
pub const QUERY_STREAMS_FORMAT: u32 = 20;
/// The format from which a purge can withdraw a static file from earlier releases.
pub const WITHDRAWAL_FORMAT: u32 = 22;
/// The format from which PostgreSQL servers restart on request, and a broken primary hands over.
pub const DB_RESTART_FORMAT: u32 = 22;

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
    formats.max().unwrap_or(1).max(1)
}

impl Command {
    /// The format that the cluster speaks at least when this may be in its log.
    pub fn format(&self) -> u32 {
        match self {
            Command::AdmitNode { node, .. } if !node.addresses.is_empty() => PublicAddress::FORMAT,
            Command::UpdateNode { addresses, .. } if !addresses.is_empty() => PublicAddress::FORMAT,
            Command::ConfirmNameServers => crate::state::name_servers::FORMAT,
            Command::CorrectClock { .. } => crate::state::clock::FORMAT,
            Command::AdmitNode { node, .. } => newest(node.pins.keys().map(|role| role.format())),
            Command::SetPin { role, .. }
            | Command::SetRoleWant { role, .. }
            | Command::AssignRole { role, .. }
            | Command::ReleaseRole { role, .. } => role.format(),
            Command::StartOperation(new) => new.format(),
            Command::Placement(PlacementCommand::SetOwnFiles { .. }) => super::OwnFiles::FORMAT,
            Command::Placement(PlacementCommand::SetRelocation { .. }) => Relocation::FORMAT,
            Command::Placement(PlacementCommand::SetAppHome { .. })
            | Command::Scheduler(
                SchedulerCommand::SetDistant(_) | SchedulerCommand::NameRegion { .. },
            ) => Regions::FORMAT,
            Command::Scheduler(SchedulerCommand::SetHot(_)) => Scheduling::GROW_FORMAT,
            Command::Decide { decision: Decision::Start(new), .. } => {
                new.format().max(idempotency::FORMAT)
            }
            Command::Decide { .. } => idempotency::FORMAT,
            Command::AdvanceOperation { update, .. } => {
                newest(update.commands.iter().map(Command::format))
            }
            Command::All(commands) => newest(commands.iter().map(Command::format)),
            Command::PutRelease { manifest, .. } => manifest.format(),
            Command::PlaceInstance { process, .. } => role_of(process.as_deref()).format(),
            Command::Database { change: DatabaseCommand::Create { kind, .. }, .. } => kind.format(),
            Command::Database {
                change: DatabaseCommand::Remove | DatabaseCommand::Forget { .. },
                ..
            } => 3,
            Command::Database {
                change:
                    DatabaseCommand::AddShard { .. }
                    | DatabaseCommand::DropShard { .. }
                    | DatabaseCommand::SetSlots { .. },
                ..
            } => 5,
            Command::Database { change: DatabaseCommand::Upgrade(change), .. } => match change {
                UpgradeCommand::BeginMove
                | UpgradeCommand::CommitMove
                | UpgradeCommand::AbortMove => database_upgrades::MOVE_FORMAT,
                _ => database_upgrades::FORMAT,
            },
            Command::Database { change: DatabaseCommand::SetLogin { .. }, .. } => {
                rung_api::DatabaseRole::FORMAT
            }
            Command::Database { change: DatabaseCommand::RequireLogin { .. }, .. } => {
                rung_bundle::Manifest::OWNER_LOGIN_FORMAT
            }
            Command::Database { change: DatabaseCommand::SetImport(_), .. } => {
                rung_api::import::FORMAT
            }
            Command::Database { change: DatabaseCommand::Citus(_), .. } => citus::FORMAT,
            Command::Database {
                change: DatabaseCommand::Staging(staging::StagingCommand::Begin(begin)),
                ..
            } if begin.layout.is_some() => crate::state::citus::FORMAT,
            Command::Database {
                change: DatabaseCommand::Staging(staging::StagingCommand::Activate),
                ..
            }
            | Command::Volume { change: super::VolumeCommand::Activate, .. } => {
                staging::JOINT_FORMAT
            }
            Command::Database { change: DatabaseCommand::Staging(_), .. } => staging::FORMAT,
            Command::Database { change: DatabaseCommand::Replace { .. }, .. } => 6,
            Command::Database { change: DatabaseCommand::Restart, .. } => DB_RESTART_FORMAT,
            Command::Database {
                change: DatabaseCommand::SetLocale { .. } | DatabaseCommand::Configure { .. },
                ..
            } => 8,
            Command::Scheduler(_)
            | Command::Database {
                change:
                    DatabaseCommand::Place { .. }
                    | DatabaseCommand::PinPrimary { .. }
                    | DatabaseCommand::SetReplicaCount { .. },
                ..
            } => Scheduling::FORMAT,
            Command::SetReleaseSource { .. } => crate::state::release_history::FORMAT,
            Command::ReplaceVerifiers { .. } | Command::OrphanStores { .. } => {
                crate::state::passwords::FORMAT
            }
            Command::Backup(BackupCommand::PutApp(app))
                if app.releases.values().any(|it| !it.withdrawn.is_empty()) =>
            {
                WITHDRAWAL_FORMAT
            }
            Command::SetMaintenance { .. } => 11,
            Command::SetPageResult { .. } => rung_api::page::FORMAT,
            Command::SetBareUrl { .. } => crate::state::redis_urls::FORMAT,
            Command::SetBlocked { .. } => BLOCK_FORMAT,
            Command::Backup(BackupCommand::PutApp(app)) if !app.blocked.is_empty() => BLOCK_FORMAT,
            Command::SetScale { .. } | Command::SetWant { .. } => 2,
            Command::SaveEnv { .. }
            | Command::RestoreEnv { .. }
            | Command::DiscardSavedEnv { .. }
            | Command::SetDiscoveredQueues { .. }
            | Command::RetireInstance { .. } => 8,
            Command::StageEnv { .. }
            | Command::CreateApp { .. }
            | Command::ResetApp { .. }
            | Command::Run(_)
            | Command::CancelOperation { .. } => 9,
            Command::Placement(_) => crate::state::Scheduling::FORMAT,
            Command::Volume { change: super::VolumeCommand::Inherit { .. }, .. } => {
                rung_bundle::manifest::Volume::INHERIT_FORMAT
            }
            Command::Volume { .. } => rung_bundle::manifest::Volume::FORMAT,
            Command::SetShares { .. } => 3,
            Command::SetNear { .. } | Command::LimitCaches { .. } => 7,
            Command::Geo(_) | Command::Secondary(_) => 11,
            Command::Alert(command) => command.format(),
            Command::SetVerifier { role, .. } => role.format().max(4),
            Command::Purge(_) => 4,
            Command::WithdrawFile { .. } => WITHDRAWAL_FORMAT,
            Command::Dns { change, .. } => change.format(),
            Command::Certificates(_) => 5,
            Command::PutOperator(it) if it.grant.apps.iter().any(|app| app.ends_with('*')) => 18,
            Command::PutOperator(operator) if operator.grant.require_sandbox => {
                rung_bundle::Manifest::SANDBOX_FORMAT
            }
            Command::PutOperator(_) | Command::RemoveOperator { .. } => 11,
            Command::Backup(BackupCommand::PutApp(app)) => {
                let releases = app.releases.values().map(|release| release.manifest.format());
                newest(releases).max(if app.maintenance { 11 } else { 10 })
            }
            Command::Backup(BackupCommand::RetainLater { .. }) => {
                crate::state::restore::PARTIAL_FORMAT
            }
            Command::Backup(BackupCommand::EmptyCache { .. }) => super::restore::CACHE_FORMAT,
            Command::Backup(_) => 10,
            // Those two bring the format that they name.
            Command::CreateCluster { .. } | Command::SetFormat { .. } => 1,
            Command::UpdateNode { .. }
            | Command::SetCordoned { .. }
            | Command::SetDraining { .. }
            | Command::RemoveNode { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::SetTarget { .. }
            | Command::SetCurrent { .. }
            | Command::DropRelease { .. }
            | Command::SetWebWant { .. }
            | Command::SetEnv { .. }
            | Command::StartRemoval { .. }
            | Command::RemoveApp { .. }
            | Command::DrainInstance { .. }
            | Command::RemoveInstance { .. }
            | Command::Database { .. }
            | Command::BeginGeneration { .. }
            | Command::Note { .. } => 1,
        }
    }
}

impl NewOperation {
    /// The format that the cluster speaks at least when it may run this.
    pub fn format(&self) -> u32 {
        let steps = self.steps.iter().chain(&self.compensation).map(StepRecord::format);
        newest(self.initial.iter().map(Command::format).chain(steps))
    }
}

impl StepRecord {
    fn format(&self) -> u32 {
        match &self.work {
            Work::Apply(commands) => newest(commands.iter().map(Command::format)),
            Work::RoleOn { role, .. } | Work::RoleOff { role, .. } | Work::RoleCount { role } => {
                role.format()
            }
            Work::InstanceCount { process, .. } => role_of(process.as_deref()).format(),
            Work::DatabaseGone { .. } => 3,
            Work::Upgrade(_) => crate::state::upgrade::FORMAT,
            Work::PasswordsApplied { .. } | Work::OldPasswordsUnused { .. } => {
                crate::state::passwords::FORMAT
            }
            Work::Balanced { .. } => Scheduling::FORMAT,
            Work::ReplicasVote { .. } => super::operation::VOTE_FORMAT,
            Work::Watch(watch) if watch.previous_env.is_some() => super::rollout::ENV_FORMAT,
            Work::Watch(_) => crate::state::rollout::FORMAT,
            Work::Probation(_) => rung_api::probation::FORMAT,
            Work::Split { .. } => Scheduling::GROW_FORMAT,
            Work::AtHome { .. } => Regions::FORMAT,
            Work::Purged => 4,
            Work::DatabaseConfigured { .. } => 8,
            Work::DatabaseUpgrade(UpgradeWork::Job(UpgradeJob::Citus { job, .. })) => job.format(),
            Work::DatabaseUpgrade(UpgradeWork::Job(UpgradeJob::Move { .. })) => {
                database_upgrades::MOVE_FORMAT
            }
            Work::ShardReplicated { .. } => citus::FORMAT,
            Work::DatabaseUpgrade(
                UpgradeWork::Job(UpgradeJob::Role { .. }) | UpgradeWork::LoginsApplied { .. },
            ) => rung_api::DatabaseRole::FORMAT,
            Work::DatabaseUpgrade(_) => database_upgrades::FORMAT,
            Work::Run { .. } | Work::RunsEnded { .. } | Work::Ended { .. } => 9,
            Work::Restore(_) => 10,
            Work::StoreSwitched { .. } => staging::JOINT_FORMAT,
            Work::RestoreComplete { .. } => crate::state::restore::PARTIAL_FORMAT,
            Work::Certified { .. } | Work::SlotsPlaced { .. } => 5,
            Work::Converged { .. }
            | Work::NodeEmpty { .. }
            | Work::DatabaseServes { .. }
            | Work::PrimaryOn { .. }
            | Work::ChooseSurvivor { .. }
            | Work::Recovered { .. }
            | Work::DatabaseArchived { .. }
            | Work::AppGone { .. } => 1,
        }
    }
}

#[cfg(test)]
mod tests;
