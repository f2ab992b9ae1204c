//! The content of a notification.

use rung_api::{Alert, AlertRule, Delivered};
use rung_control_plane::state::ClusterRecord;
use serde::Serialize;

use crate::text::{one_line, span, stable_id, time};

/// With these, a group fits Discord's limit of 2,000 characters.
const MAX_GROUP_LINES: usize = 9;
const MAX_GROUP_LINE_CHARS: usize = 150;

/// One message to a receiver. Its fields are those of a webhook's JSON, apart from `text`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Notification {
    /// The same in every attempt, from every node.
    pub id: String,
    pub alert_id: String,
    /// `firing`, `resolved` or `test`.
    pub status: &'static str,
    pub cluster: String,
    pub rule: &'static str,
    pub subject: String,
    pub app: Option<String>,
    pub node: Option<String>,
    pub release: Option<u32>,
    pub summary: String,
    pub started_at: String,
    pub resolved_at: Option<String>,
    /// The lines below the title.
    #[serde(skip)]
    details: Vec<String>,
}

impl Notification {
    /// The notification after which an alert's delivery mark is `stage`.
    pub fn new(cluster: &ClusterRecord, alert: &Alert, stage: Delivered) -> Self {
        let resolution = alert.resolved.as_ref().filter(|_| stage == Delivered::Resolved);
        let started_at = time(alert.started_ms);
        let (status, summary, details) = match resolution {
            None => {
                let next = format!("Next: {}", next_step(alert, &started_at));
                ("firing", &alert.summary, vec![format!("Began at {started_at}"), next])
            }
            Some(resolution) => {
                let lasted = span(resolution.at_ms.saturating_sub(alert.started_ms));
                let period = format!("Began at {started_at}, resolved after {lasted}");
                ("resolved", &resolution.reason, vec![format!("Was: {}", alert.summary), period])
            }
        };
        Self {
            id: format!("{}-{status}", alert.id),
            alert_id: alert.id.clone(),
            status,
            cluster: cluster.name.clone(),
            rule: alert.rule.name(),
            subject: alert.subject.clone(),
            app: alert.app.clone(),
            node: alert.node.clone(),
            release: alert.release,
            summary: summary.clone(),
            started_at,
            resolved_at: resolution.map(|resolution| time(resolution.at_ms)),
            details,
        }
    }

    /// One message for notifications with the same status, with the fields of the first.
    pub fn group(notifications: &[Self]) -> Option<Self> {
        let (first, others) = notifications.split_first()?;
        if others.is_empty() {
            return Some(first.clone());
        }
        let line = |it: &Self| {
            let line = format!("{} {}: {}", it.rule, it.subject, it.summary);
            line.chars().take(MAX_GROUP_LINE_CHARS).collect::<String>()
        };
        let mut details: Vec<_> = others.iter().take(MAX_GROUP_LINES).map(line).collect();
        details.push(format!("All {} alerts: ctl alert ls --all", notifications.len()));
        // A receiver must not discard another group as a duplicate of this one.
        let ids: String = notifications.iter().map(|it| it.id.as_str()).collect();
        let id = format!("{}-{}", stable_id(&ids), first.status);
        let subject = format!("{} and {} more", first.subject, others.len());
        Some(Self { id, subject, summary: line(first), details, ..first.clone() })
    }

    /// The notification of `ctl alert test`.
    pub fn test(cluster: &ClusterRecord, node: &str, now_ms: u64) -> Self {
        let alert_id = stable_id(&format!("{} test {node} {now_ms}", cluster.id));
        Self {
            id: format!("{alert_id}-test"),
            alert_id,
            status: "test",
            cluster: cluster.name.clone(),
            rule: "test",
            subject: node.to_owned(),
            node: Some(node.to_owned()),
            summary: format!("{node} can deliver alerts to this receiver"),
            started_at: time(now_ms),
            ..Self::default()
        }
    }

    /// One line, for the subject of a mail.
    pub(crate) fn title(&self) -> String {
        let (status, cluster) = (self.status.to_uppercase(), &self.cluster);
        one_line(&format!("[{status}] {cluster}: {} {}", self.rule, self.subject))
    }

    pub(crate) fn body(&self) -> String {
        let lines = std::iter::once(&self.summary).chain(&self.details);
        lines.map(|line| one_line(line)).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        #[derive(Serialize)]
        struct Webhook<'a> {
            text: String,
            #[serde(flatten)]
            fields: &'a Notification,
        }
        // Slack reads `<...>` as a link or a mention, and expects these three escapes.
        let text = format!("{}\n{}", self.title(), self.body());
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        serde_json::to_vec(&Webhook { text, fields: self })
    }
}

fn next_step(alert: &Alert, started_at: &str) -> String {
    let app = alert.app.as_deref().unwrap_or_default();
    match alert.rule {
        AlertRule::NodeDown => "ctl status".to_owned(),
        AlertRule::QuorumLost => "start the voters that are down; see ctl doctor".to_owned(),
        AlertRule::ErrorRate => format!("ctl logs {app} --since {started_at}"),
        AlertRule::DiskFilling => "ctl top".to_owned(),
        AlertRule::BackupBehind => "ctl backup status".to_owned(),
        AlertRule::CertificateExpiring => "ctl cert ls".to_owned(),
        AlertRule::CronFailed => format!("ctl cron ls; ctl logs {app}"),
        AlertRule::QueueGrowing => "ctl queue ls".to_owned(),
        AlertRule::ProcessDown => format!("ctl doctor; ctl logs {app}"),
        AlertRule::StoreDown
        | AlertRule::RoleDown
        | AlertRule::LimitReached
        | AlertRule::LinkDown
        | AlertRule::StorageFault
        | AlertRule::ToleranceLost => "ctl doctor".to_owned(),
    }
}
