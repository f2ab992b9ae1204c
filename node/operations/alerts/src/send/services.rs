//! The request bodies of chat and paging services. Names that apps chose stay plain text.

use serde_json::{Value, json};

use crate::Notification;

/// Four lines of at most 400 characters fit Discord's limit of 2,000.
pub(super) fn discord(notification: &Notification) -> Value {
    let text = format!("{}\n{}", notification.title(), notification.body()).replace('`', "'");
    json!({ "content": format!("```\n{text}\n```"), "allowed_mentions": { "parse": [] } })
}

/// Without `wait=true`, Discord confirms a message before it has stored it.
pub(super) fn discord_url(url: &str) -> String {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let others = query.split('&').filter(|it| !it.is_empty() && !it.starts_with("wait="));
    others.fold(format!("{path}?wait=true"), |url, pair| format!("{url}&{pair}"))
}

/// An Adaptive Card for a Teams workflow. Unlike a `TextBlock`, a `TextRun` is not Markdown.
pub(super) fn teams(notification: &Notification) -> Value {
    let paragraph = |text: &str, weight: &str| {
        let run = json!({ "type": "TextRun", "text": text, "weight": weight });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    };
    let mut body = vec![paragraph(&notification.title(), "bolder")];
    body.extend(notification.body().lines().map(|line| paragraph(line, "default")));
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": body,
            },
        }],
    })
}

/// An event of the Events API v2. The alert's ID ties the resolution to the incident.
pub(super) fn pagerduty(notification: &Notification, routing_key: &str) -> Value {
    json!({
        "routing_key": routing_key,
        "event_action": if notification.resolved_at.is_some() { "resolve" } else { "trigger" },
        "dedup_key": notification.alert_id,
        "payload": {
            "summary": format!("{}: {}", notification.title(), notification.summary),
            "source": notification.cluster,
            "severity": if notification.status == "test" { "info" } else { "critical" },
            "timestamp": notification.started_at,
            "component": notification.subject,
            "class": notification.rule,
            "custom_details": { "details": notification.body() },
        },
    })
}
