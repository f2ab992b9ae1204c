//! The rights of operators. A request over TLS is refused unless its endpoint is declared.
//!
//! Each endpoint declares its right in [`rung_api::endpoints`], and [`of_change`] lists that of
//! each change. The Unix socket has every right.

use rung_api::{BackupChange, BackupTarget, Change, Operator, OperatorRole, Purge};
use rung_proto::{Code, Failure};

/// What a request requires of an operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Right<'a> {
    /// Any role.
    Status,
    /// A viewer, an admin, or the deployer of the app if the request concerns only one.
    Inspect(Option<&'a str>),
    /// An admin, or the app's deployer.
    Operate(&'a str),
    /// An admin, or a deployer with a pattern for this name.
    Preview(&'a str),
    /// As `Inspect`, or a deployer who may read the app's logs.
    Logs(&'a str),
    /// An admin or any deployer. The leader determines the app of such a change and checks again.
    AnyApp,
    Admin,
    /// No token: the request names a path on the node, or must work without a quorum.
    Local,
}

impl Right<'_> {
    /// Checks that an operator has this right.
    ///
    /// # Errors
    /// [`Code::Forbidden`], with what is missing.
    pub fn check(self, operator: &Operator) -> Result<(), Failure> {
        let (role, apps) = (operator.grant.role, &operator.grant.apps);
        let is_admin = role == OperatorRole::Admin;
        let deploys = |app: &str| role == OperatorRole::Deployer && operator.grant.covers_app(app);
        let needed = match self {
            Self::Status => return Ok(()),
            Self::Local => return Err(only_local()),
            Self::Preview(name) if operator.grant.covers_preview(name) => return Ok(()),
            Self::Logs(app) if operator.grant.covers_logs(app) => return Ok(()),
            Self::Logs(app) => return Self::Inspect(Some(app)).check(operator),
            Self::Inspect(_) if role != OperatorRole::Deployer => return Ok(()),
            Self::Inspect(Some(app)) | Self::Operate(app) if deploys(app) => return Ok(()),
            Self::AnyApp if role == OperatorRole::Deployer => return Ok(()),
            _ if is_admin => return Ok(()),
            Self::Inspect(None) => "viewer or admin".to_owned(),
            Self::Inspect(Some(app)) => format!("viewer, admin, or deployer of {app}"),
            Self::Operate(app) => format!("admin, or deployer of {app}"),
            Self::Preview(name) => format!("admin, or deployer of a pattern that covers {name}"),
            Self::AnyApp => "deployer or admin".to_owned(),
            Self::Admin => "admin".to_owned(),
        };
        let of = match apps.is_empty() {
            true => String::new(),
            false => format!(" of {}", Vec::from_iter(apps.iter().map(String::as_str)).join(", ")),
        };
        Err(Failure::new(Code::Forbidden, format!("this request needs the role {needed}"))
            .because(format!("the operator {} has the role {role}{of}", operator.name))
            .next("request a token with that role from an admin (`ctl operator create`)"))
    }
}

fn only_local() -> Failure {
    Failure::new(Code::Forbidden, "this request is not available remotely")
        .because("paths on a node, forced recovery and dashboard links need the node's Unix socket")
        .next("run the command on a node, with `ctl --data DIR`")
}

/// The right that a change needs, also as a dry run.
pub fn of_change(change: &Change) -> Right<'_> {
    // No wildcard: a new change must be classified here.
    match change {
        Change::Run { app, .. }
        | Change::RunCron { app, .. }
        | Change::Rollback { app, .. }
        | Change::SetEnv { app, .. }
        | Change::Restart { app }
        | Change::SetRedisUrl { app, .. }
        | Change::RotatePasswords { app }
        | Change::SetMaintenance { app, .. }
        | Change::SetBlocked { app, .. }
        | Change::SetDomains { app, .. }
        | Change::ScaleWeb { app: Some(app), .. }
        | Change::ScaleProcesses { app: Some(app), .. }
        | Change::Purge { purge: Purge::App(app) } => Right::Operate(app),

        // The leader limits a deployer to previews.
        Change::RemoveAppAndData { app, backup: None } => Right::Operate(app),

        Change::CreateDatabase { name }
        | Change::CreateDatabaseOn { name, .. }
        | Change::CreatePostgresDatabase { name, .. } => Right::Preview(name),

        Change::Deploy { .. }
        | Change::DeployWithEnv { .. }
        | Change::CancelOperation { .. }
        | Change::ScaleWeb { app: None, .. }
        | Change::ScaleProcesses { app: None, .. }
        | Change::Purge { purge: Purge::Url { .. } } => Right::AnyApp,

        Change::ArchiveDatabase { archive: Some(_), .. } => Right::Local,
        Change::Backup { change: BackupChange::Setup(setup) } => of_backup_target(&setup.target),

        // A tag is not limited to one app.
        Change::Purge { purge: Purge::Tag(_) }
        | Change::RemoveApp { .. }
        | Change::RemoveAppAndData { .. }
        | Change::ScaleRole { .. }
        | Change::ScalePool { .. }
        | Change::ScaleDatabase { .. }
        | Change::Rebalance { .. }
        | Change::Grow { .. }
        | Change::AddRole { .. }
        | Change::RemoveRole { .. }
        | Change::Move { .. }
        | Change::Drain { .. }
        | Change::Cordon { .. }
        | Change::RemoveNode { .. }
        | Change::Upgrade { .. }
        | Change::DrainDc { .. }
        | Change::UndrainDc { .. }
        | Change::FailOver { .. }
        | Change::RecoverStores { .. }
        | Change::SplitTraffic { .. }
        | Change::SetNear { .. }
        | Change::MoveHome { .. }
        | Change::SetRegion { .. }
        | Change::LocateDc { .. }
        | Change::SetGeoDatabase { .. }
        | Change::LimitCaches { .. }
        | Change::Promote { .. }
        | Change::RecoverDatabase { .. }
        | Change::ConfigureDatabase { .. }
        | Change::RestartDatabase { .. }
        | Change::DatabaseRole { .. }
        | Change::UpgradeDatabase { .. }
        | Change::RemoveDatabase { .. }
        | Change::RemoveVolume { .. }
        | Change::ReplaceDatabase { .. }
        | Change::ArchiveDatabase { archive: None, .. }
        | Change::Shards { .. }
        | Change::Dns { .. }
        | Change::Secondary { .. }
        | Change::ConfirmNameServers
        | Change::Certificates { .. }
        | Change::Alert { .. }
        | Change::SetLogDrain { .. }
        | Change::Operator { .. }
        | Change::Backup {
            change: BackupChange::Retain { .. } | BackupChange::Stop | BackupChange::Resume { .. },
        } => Right::Admin,
    }
}

/// A target that is not a bucket is a directory on the nodes.
pub(crate) fn of_backup_target(target: &BackupTarget) -> Right<'static> {
    if target.url.starts_with("s3://") { Right::Admin } else { Right::Local }
}
