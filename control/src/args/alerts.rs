//! `ctl alert`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use rung_api::{AlertRule, MailTls, Threshold};

use super::ChangeOptions;
use crate::render::time::parse_duration;

#[derive(Subcommand, Debug)]
pub enum AlertCommand {
    /// List alerts, receivers, silences and rules
    #[command(after_help = "Examples:\n  ctl alert ls\n  ctl alert ls --all -o wide")]
    Ls {
        /// Show all retained alerts, not only the last 10 resolved ones
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        filter: super::AppFilter,
    },
    /// Add a receiver: a webhook, a chat, a pager, a heartbeat monitor, or mail recipients
    #[command(after_help = "Examples:\n  \
        ctl alert add chat --webhook-file slack-url.txt\n  \
        ctl alert add monitor --type heartbeat --webhook-file ping-url.txt\n  \
        ctl alert add ops --smtp mail.example.org --from rung@example.org \\\n    \
        --to ops@example.org --user rung --password-file password.txt")]
    Add(Box<AddReceiver>),
    /// Remove a receiver, and discard its pending notifications
    #[command(after_help = "Example:\n  ctl alert rm chat")]
    Rm {
        /// Receiver name
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Send a test notification from this node; exit 1 if a receiver does not accept it
    #[command(after_help = "Examples:\n  ctl alert test\n  ctl alert test chat")]
    Test {
        /// Receiver name [default: all receivers]
        name: Option<String>,
    },
    /// Change, disable or enable a rule
    #[command(after_help = "Examples:\n  \
        ctl alert rule error-rate --threshold 10% --for 2m\n  \
        ctl alert rule queue-growing --threshold 30m\n  \
        ctl alert rule cron-failed --disable")]
    Rule(SetRule),
    /// Withhold notifications for a time, such as during maintenance
    #[command(after_help = "Examples:\n  \
        ctl alert silence --subject n2 --for 1h --comment 'kernel upgrade'\n  \
        ctl alert silence error-rate --subject shop --for 20m\n  \
        ctl alert silence --for 30m")]
    Silence {
        #[command(flatten)]
        matcher: Matcher,
        /// How long the silence lasts, at most 30d
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
        duration: Duration,
        /// A note for other operators
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// End the silence with this rule and subject
    #[command(after_help = "Example:\n  ctl alert unsilence --subject n2")]
    Unsilence {
        #[command(flatten)]
        matcher: Matcher,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("endpoint").required(true))]
pub struct AddReceiver {
    /// Receiver name
    pub name: String,
    /// URL to post JSON to; prefer --webhook-file if it contains a secret
    #[arg(long, value_name = "URL", group = "endpoint")]
    pub webhook: Option<String>,
    /// File with the webhook's URL; - for standard input
    #[arg(long, value_name = "FILE", group = "endpoint")]
    pub webhook_file: Option<PathBuf>,
    /// The service behind the webhook's URL [default: webhook]
    #[arg(long = "type", value_name = "TYPE", conflicts_with = "smtp")]
    pub kind: Option<WebhookKind>,
    /// File with the integration key for --type pagerduty; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "smtp")]
    pub routing_key_file: Option<PathBuf>,
    /// SMTP server [default port: 587, or 465 with --tls implicit, or 25 with --tls none]
    #[arg(long, value_name = "HOST[:PORT]", group = "endpoint", requires_all = ["from", "to"])]
    pub smtp: Option<String>,
    /// Encryption of the SMTP connection [default: implicit on port 465, otherwise starttls]
    #[arg(long, conflicts_with_all = WEBHOOK, value_parser = tls_parser())]
    pub tls: Option<MailTls>,
    /// Sender address
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = WEBHOOK)]
    pub from: Option<String>,
    /// Recipient address; can be repeated
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = WEBHOOK, value_delimiter = ',')]
    pub to: Vec<String>,
    /// SMTP user
    #[arg(long, conflicts_with_all = WEBHOOK, requires = "password_file")]
    pub user: Option<String>,
    /// File with the SMTP password; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = WEBHOOK, requires = "user")]
    pub password_file: Option<PathBuf>,
    /// Replace a receiver of the same name; its pending notifications go to the new endpoint
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum WebhookKind {
    /// JSON for Slack or your own endpoint
    #[value(alias = "slack")]
    Webhook,
    /// A Discord channel's webhook
    Discord,
    /// A Microsoft Teams workflow
    Teams,
    /// PagerDuty's Events API v2
    Pagerduty,
    /// A monitor that gets a GET request every 30 s, and no alerts
    Heartbeat,
}

const WEBHOOK: [&str; 2] = ["webhook", "webhook_file"];

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("setting").required(true).multiple(true))]
pub struct SetRule {
    /// The rule to change
    #[arg(value_parser = rule_parser())]
    pub rule: AlertRule,
    /// A percentage such as 10%, or a duration such as 30m, depending on the rule
    #[arg(long, value_name = "VALUE", group = "setting", value_parser = parse_threshold)]
    pub threshold: Option<Threshold>,
    /// How long the condition must hold before the alert fires
    #[arg(long = "for", value_name = "TIME", group = "setting", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Turn the rule off, and resolve its alerts
    #[arg(long, group = "setting", conflicts_with = "enable")]
    pub disable: bool,
    /// Turn the rule on again
    #[arg(long, group = "setting")]
    pub enable: bool,
    /// Restore the rule's defaults
    #[arg(long, group = "setting")]
    pub reset: bool,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Args, Debug)]
pub struct Matcher {
    /// Only alerts of this rule [default: all rules]
    #[arg(value_parser = rule_parser())]
    pub rule: Option<AlertRule>,
    /// Only alerts about this node, app, domain, APP/JOB or APP/QUEUE
    #[arg(long, value_name = "NAME")]
    pub subject: Option<String>,
}

fn rule_parser() -> impl TypedValueParser<Value = AlertRule> {
    PossibleValuesParser::new(AlertRule::ALL.map(AlertRule::name)).try_map(|name| {
        AlertRule::ALL.into_iter().find(|rule| rule.name() == name).ok_or("unknown rule")
    })
}

fn tls_parser() -> impl TypedValueParser<Value = MailTls> {
    PossibleValuesParser::new(["starttls", "implicit", "none"]).map(|name| match name.as_str() {
        "implicit" => MailTls::Implicit,
        "none" => MailTls::None,
        _ => MailTls::Starttls,
    })
}

fn parse_threshold(text: &str) -> Result<Threshold, &'static str> {
    let threshold = match text.strip_suffix('%') {
        Some(percent) => percent.parse().ok().map(Threshold::Percent),
        None => {
            let duration = rung_duration::parse(text).ok();
            duration.and_then(|it| u64::try_from(it.as_millis()).ok()).map(Threshold::Ms)
        }
    };
    threshold.ok_or("expected a whole percentage such as 10%, or a duration such as 30m")
}
