//! Alerts: their rules, receivers and silences.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlertRule {
    NodeDown,
    QuorumLost,
    ErrorRate,
    DiskFilling,
    BackupBehind,
    CertificateExpiring,
    CronFailed,
    QueueGrowing,
    LimitReached,
    LinkDown,
    ToleranceLost,
    ProcessDown,
    StoreDown,
    RoleDown,
    StorageFault,
}

impl AlertRule {
    pub const ALL: [Self; 15] = [
        Self::NodeDown,
        Self::QuorumLost,
        Self::ErrorRate,
        Self::DiskFilling,
        Self::BackupBehind,
        Self::CertificateExpiring,
        Self::CronFailed,
        Self::QueueGrowing,
        Self::LimitReached,
        Self::LinkDown,
        Self::ToleranceLost,
        Self::ProcessDown,
        Self::StoreDown,
        Self::RoleDown,
        Self::StorageFault,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::NodeDown => "node-down",
            Self::QuorumLost => "quorum-lost",
            Self::ErrorRate => "error-rate",
            Self::DiskFilling => "disk-filling",
            Self::BackupBehind => "backup-behind",
            Self::CertificateExpiring => "certificate-expiring",
            Self::CronFailed => "cron-failed",
            Self::QueueGrowing => "queue-growing",
            Self::LimitReached => "limit-reached",
            Self::LinkDown => "link-down",
            Self::ToleranceLost => "tolerance-lost",
            Self::ProcessDown => "process-down",
            Self::StoreDown => "store-down",
            Self::RoleDown => "role-down",
            Self::StorageFault => "storage-fault",
        }
    }

    pub fn defaults(self) -> RuleSettings {
        let (threshold, for_ms) = match self {
            Self::NodeDown
            | Self::QuorumLost
            | Self::LimitReached
            | Self::LinkDown
            | Self::ProcessDown
            | Self::StoreDown
            | Self::RoleDown => (None, 30_000),
            Self::ErrorRate => (Some(Threshold::Percent(5)), 15_000),
            Self::DiskFilling => (Some(Threshold::Percent(90)), MINUTE_MS),
            Self::BackupBehind => (Some(Threshold::Ms(15 * MINUTE_MS)), MINUTE_MS),
            Self::CertificateExpiring => (Some(Threshold::Ms(14 * 24 * 60 * MINUTE_MS)), MINUTE_MS),
            Self::CronFailed => (None, 0),
            Self::StorageFault => (None, 10_000),
            Self::ToleranceLost => (None, 5 * MINUTE_MS),
            Self::QueueGrowing => (Some(Threshold::Ms(5 * MINUTE_MS)), MINUTE_MS),
        };
        RuleSettings { enabled: true, threshold, for_ms }
    }
}

impl fmt::Display for AlertRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Threshold {
    Percent(u8),
    Ms(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RuleSettings {
    pub enabled: bool,
    pub threshold: Option<Threshold>,
    /// How long the condition must hold before the alert fires.
    pub for_ms: u64,
}

/// One occurrence of a rule's condition, from firing to resolution.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alert {
    pub id: String,
    pub rule: AlertRule,
    /// A node, app, domain, store or role, `APP/JOB`, `APP/QUEUE`, `APP/WORKER`,
    /// `NODE/LIMIT`, `DC/DC` or `cluster`.
    pub subject: String,
    pub app: Option<String>,
    pub node: Option<String>,
    pub release: Option<u32>,
    /// The condition at the time of firing.
    pub summary: String,
    /// When the condition began.
    pub started_ms: u64,
    pub fired_ms: u64,
    pub resolved: Option<AlertResolution>,
    /// By receiver. It stays empty if the alert is silenced from start to end.
    pub deliveries: BTreeMap<String, Delivered>,
}

impl Alert {
    pub fn is_firing(&self) -> bool {
        self.resolved.is_none()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlertResolution {
    pub at_ms: u64,
    pub reason: String,
}

/// The last notification of an alert that a receiver has accepted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Delivered {
    Nothing,
    Firing,
    Resolved,
}

/// A firing alert in `ctl status`. The rule is a string so that clients can read new rules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FiringAlert {
    pub id: String,
    pub rule: String,
    pub subject: String,
    pub app: Option<String>,
    pub summary: String,
    pub started_ms: u64,
    pub silenced: bool,
}

/// The alerts that a silence covers. An absent field matches all.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AlertMatcher {
    pub rule: Option<AlertRule>,
    /// Compared with the alert's subject and with its app.
    pub subject: Option<String>,
}

impl AlertMatcher {
    pub fn matches(&self, alert: &Alert) -> bool {
        let is_about = |name: &String| *name == alert.subject || alert.app.as_ref() == Some(name);
        self.rule.is_none_or(|rule| rule == alert.rule)
            && self.subject.as_ref().is_none_or(is_about)
    }
}

impl fmt::Display for AlertMatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} alerts", self.rule.map_or("all", AlertRule::name))?;
        self.subject.as_ref().map_or(Ok(()), |subject| write!(f, " about {subject}"))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Silence {
    pub matcher: AlertMatcher,
    pub until_ms: u64,
    pub comment: String,
}

/// The address and credentials of a receiver. All of it is secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertEndpoint {
    Webhook {
        url: String,
    },
    Mail(Box<MailEndpoint>),
    Discord {
        url: String,
    },
    Teams {
        url: String,
    },
    PagerDuty {
        url: String,
        routing_key: String,
    },
    /// An external monitor, which gets a periodic request instead of alerts.
    Heartbeat {
        url: String,
    },
}

impl fmt::Debug for AlertEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AlertEndpoint(..)")
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailEndpoint {
    pub host: String,
    pub port: u16,
    pub tls: MailTls,
    pub from: String,
    pub to: Vec<String>,
    pub login: Option<MailLogin>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailLogin {
    pub user: String,
    pub password: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MailTls {
    /// Required, not opportunistic.
    Starttls,
    Implicit,
    /// For a local relay, without a login.
    None,
}

/// The part of a receiver that is not secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ReceiverKind {
    Webhook,
    Mail { to: Vec<String> },
    Discord,
    Teams,
    PagerDuty,
    Heartbeat,
}

impl AlertEndpoint {
    pub fn kind(&self) -> ReceiverKind {
        match self {
            Self::Webhook { .. } => ReceiverKind::Webhook,
            Self::Mail(mail) => ReceiverKind::Mail { to: mail.to.clone() },
            Self::Discord { .. } => ReceiverKind::Discord,
            Self::Teams { .. } => ReceiverKind::Teams,
            Self::PagerDuty { .. } => ReceiverKind::PagerDuty,
            Self::Heartbeat { .. } => ReceiverKind::Heartbeat,
        }
    }
}

/// Why deliveries to a receiver fail.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReceiverFailure {
    pub since_ms: u64,
    pub error: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertChange {
    AddReceiver {
        name: String,
        endpoint: AlertEndpoint,
        replace: bool,
    },
    RemoveReceiver {
        name: String,
    },
    /// Changes the given settings, starting from the defaults if `reset` is set.
    SetRule {
        rule: AlertRule,
        reset: bool,
        enabled: Option<bool>,
        threshold: Option<Threshold>,
        for_ms: Option<u64>,
    },
    /// Replaces a silence with the same matcher.
    Silence {
        matcher: AlertMatcher,
        for_ms: u64,
        comment: String,
    },
    Unsilence {
        matcher: AlertMatcher,
    },
}

/// The response to `GET /api/v1/roles/control/alerts`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alerts {
    /// Firing alerts, then resolved ones; the newest first in each group.
    pub alerts: Vec<ListedAlert>,
    pub receivers: Vec<ListedReceiver>,
    pub rules: BTreeMap<AlertRule, RuleSettings>,
    pub silences: Vec<Silence>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedAlert {
    #[serde(flatten)]
    pub alert: Alert,
    pub silenced: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedReceiver {
    pub name: String,
    #[serde(flatten)]
    pub kind: ReceiverKind,
    /// Notifications that it has not accepted yet.
    pub pending: u32,
    pub failure: Option<ReceiverFailure>,
}

/// The result of a test notification to one receiver.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReceiverTest {
    pub receiver: String,
    /// The node that sent it.
    pub node: String,
    pub error: Option<String>,
}
