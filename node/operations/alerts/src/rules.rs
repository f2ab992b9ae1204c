//! The conditions of the rules.

mod backups;
mod certificates;
mod cron;
pub(crate) mod error_rate;
mod nodes;
pub(crate) mod processes;
mod queues;
pub(crate) mod tiers;

use std::collections::BTreeMap;

use rung_api::{Alert, AlertRule, History, RuleSettings, Threshold};
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};

pub(crate) use self::queues::Backlogs;

/// What the rules are evaluated on.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    pub state: &'a State,
    pub view: &'a View,
    /// The results of [`traffic_query`](crate::traffic_query), by app.
    pub traffic: &'a BTreeMap<String, History>,
}

/// A rule's verdicts, by subject. A subject has none if its data is missing or its value lies
/// between the thresholds for firing and resolving; its alert then stays as it is.
pub(crate) type Verdicts = BTreeMap<String, Verdict>;

pub(crate) enum Verdict {
    Breached(Breach),
    /// With the reason for a resolution.
    Clear(String),
}

#[derive(Default)]
pub(crate) struct Breach {
    pub summary: String,
    /// For `ctl doctor` only, because it can quote the output of an app.
    pub last_error: Option<String>,
    /// When it began, if the data shows that. A new leader then need not wait again.
    pub since_ms: Option<u64>,
    /// How long it must last in addition to the rule's delay.
    pub extra_delay_ms: u64,
    pub app: Option<String>,
    pub node: Option<String>,
    pub release: Option<u32>,
}

pub(crate) fn evaluate(
    rule: AlertRule,
    settings: RuleSettings,
    inputs: Inputs<'_>,
    backlogs: &mut Backlogs,
) -> Verdicts {
    let threshold = match settings.threshold {
        Some(Threshold::Percent(percent)) => u64::from(percent),
        Some(Threshold::Ms(ms)) => ms,
        None => 0,
    };
    let Inputs { state, view, .. } = inputs;
    match rule {
        AlertRule::NodeDown => nodes::down(state, view),
        AlertRule::QuorumLost => nodes::quorum_restored(state),
        AlertRule::ErrorRate => error_rate::evaluate(inputs, threshold, settings.for_ms),
        AlertRule::DiskFilling => nodes::disks(state, view, threshold),
        AlertRule::BackupBehind => backups::evaluate(state, view, threshold),
        AlertRule::CertificateExpiring => certificates::evaluate(state, view.now_ms, threshold),
        AlertRule::CronFailed => cron::evaluate(state),
        AlertRule::QueueGrowing => backlogs.evaluate(state, view, threshold),
        AlertRule::LimitReached => nodes::limits(state, view),
        AlertRule::LinkDown => nodes::links(state, view),
        AlertRule::StorageFault => nodes::storage(state, view),
        AlertRule::ToleranceLost => nodes::tolerance(state, view),
        AlertRule::ProcessDown => processes::evaluate(state, view),
        AlertRule::StoreDown => tiers::stores(state, view),
        AlertRule::RoleDown => tiers::roles(state, view),
    }
}

/// How long a rule must be clear before its alert is resolved.
pub(crate) fn resolve_delay_ms(rule: AlertRule) -> u64 {
    match rule {
        AlertRule::QuorumLost | AlertRule::CertificateExpiring | AlertRule::CronFailed => 0,
        AlertRule::NodeDown
        | AlertRule::ErrorRate
        | AlertRule::LimitReached
        | AlertRule::ProcessDown
        | AlertRule::StoreDown
        | AlertRule::RoleDown
        | AlertRule::StorageFault
        | AlertRule::LinkDown => 10_000,
        AlertRule::DiskFilling
        | AlertRule::BackupBehind
        | AlertRule::QueueGrowing
        | AlertRule::ToleranceLost => 60_000,
    }
}

/// The reason for resolving an alert whose subject is no longer in the control state.
pub(crate) fn removal(alert: &Alert, state: &State) -> Option<&'static str> {
    let name = alert.app.as_deref().unwrap_or_default();
    let app = state.apps.get(name).filter(|app| !app.removing);
    let (exists, reason) = match alert.rule {
        AlertRule::QuorumLost
        | AlertRule::LinkDown
        | AlertRule::RoleDown
        | AlertRule::ToleranceLost => return None,
        AlertRule::ProcessDown => {
            let worker = alert.subject.split_once('/').map(|(_, worker)| worker);
            (app.is_some_and(|app| app.want(worker) > 0), "the process was stopped or removed")
        }
        AlertRule::StoreDown => {
            (state.databases.contains_key(&alert.subject), "the store was removed")
        }
        AlertRule::NodeDown
        | AlertRule::DiskFilling
        | AlertRule::LimitReached
        | AlertRule::StorageFault => {
            let node = alert.node.as_ref().unwrap_or(&alert.subject);
            (state.node_named(node).is_some(), "the node was removed")
        }
        AlertRule::ErrorRate => (app.is_some(), "the app was removed"),
        AlertRule::BackupBehind => (state.backup.is_some(), "backups were stopped"),
        AlertRule::CertificateExpiring => {
            (state.certificates.contains_key(&alert.subject), "the certificate was removed")
        }
        AlertRule::CronFailed => {
            let job = alert.subject.split_once('/').map_or("", |(_, job)| job);
            (app.is_some_and(|app| app.cron.contains_key(job)), "the job was removed")
        }
        AlertRule::QueueGrowing => {
            let has_store = state.databases.contains_key(&StoreKind::Queue.name_for(name));
            (app.is_some() && has_store, "the app or its queues were removed")
        }
    };
    (!exists).then_some(reason)
}
