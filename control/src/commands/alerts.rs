//! `ctl alert`.

use std::time::Duration;

use rung_api::endpoints::{ListAlerts, TestReceiver, TestReceivers};
use rung_api::{
    AlertChange, AlertEndpoint, AlertMatcher, Change, MailEndpoint, MailLogin, MailTls,
};
use rung_proto::{Code, Failure};

use crate::args::AppFilter;
use crate::args::alerts::{AddReceiver, AlertCommand, Matcher, SetRule, WebhookKind};
use crate::client::Client;
use crate::files::read_text;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::alerts;

pub async fn run(screen: &Screen, client: &Client, command: AlertCommand) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        AlertCommand::Ls { all, filter } => return list(screen, client, all, &filter).await,
        AlertCommand::Test { name } => return test(screen, client, name.as_deref()).await,
        AlertCommand::Add(arguments) => {
            let endpoint = endpoint(&arguments)?;
            let AddReceiver { name, replace, options, .. } = *arguments;
            (AlertChange::AddReceiver { name, endpoint, replace }, options)
        }
        AlertCommand::Rm { name, options } => (AlertChange::RemoveReceiver { name }, options),
        AlertCommand::Rule(arguments) => {
            let SetRule { rule, threshold, duration, disable, enable, reset, options } = arguments;
            let (enabled, for_ms) = ((enable || disable).then_some(enable), duration.map(millis));
            (AlertChange::SetRule { rule, reset, enabled, threshold, for_ms }, options)
        }
        AlertCommand::Silence { matcher, duration, comment, options } => {
            let (matcher, comment) = (to_matcher(matcher), comment.unwrap_or_default());
            if let Some(subject) = &matcher.subject {
                super::typos::warn_if_unknown_subject(screen, client, subject).await;
            }
            (AlertChange::Silence { matcher, for_ms: millis(duration), comment }, options)
        }
        AlertCommand::Unsilence { matcher, options } => {
            (AlertChange::Unsilence { matcher: to_matcher(matcher) }, options)
        }
    };
    mutation::run_single_write(screen, client, Change::Alert { change }, &options, Vec::new()).await
}

async fn list(
    screen: &Screen,
    client: &Client,
    all: bool,
    filter: &AppFilter,
) -> Result<Exit, Trouble> {
    let mut listed = client.fetch(ListAlerts).await?;
    listed
        .alerts
        .retain(|it| filter.is_named_in(it.alert.app.as_ref().unwrap_or(&it.alert.subject)));
    screen.show(
        &listed,
        |listed| {
            let firing = listed.alerts.iter().filter(|it| it.alert.is_firing());
            firing.map(|it| it.alert.id.clone()).collect()
        },
        |listed| alerts::page(listed, all, screen.columns(), screen.color, now_ms()),
    );
    Ok(Exit::Done)
}

async fn test(screen: &Screen, client: &Client, name: Option<&str>) -> Result<Exit, Trouble> {
    let results = match name {
        Some(name) => client.call(TestReceiver::new(name), &()).await?,
        None => client.call(TestReceivers, &()).await?,
    };
    screen.show(
        &results,
        |all| all.iter().filter(|it| it.error.is_none()).map(|it| it.receiver.clone()).collect(),
        |all| alerts::test_results(all, screen.color),
    );
    Ok(if results.iter().all(|result| result.error.is_none()) { Exit::Done } else { Exit::Failed })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn to_matcher(Matcher { rule, subject }: Matcher) -> AlertMatcher {
    AlertMatcher { rule, subject }
}

fn webhook(arguments: &AddReceiver) -> Result<AlertEndpoint, Failure> {
    let from_file = arguments.webhook_file.as_deref().map(read_text).transpose()?;
    let url = from_file.as_deref().or(arguments.webhook.as_deref()).unwrap_or_default();
    let url = url.trim().to_owned();
    Ok(match (arguments.kind.unwrap_or(WebhookKind::Webhook), &arguments.routing_key_file) {
        (WebhookKind::Webhook, None) => AlertEndpoint::Webhook { url },
        (WebhookKind::Discord, None) => AlertEndpoint::Discord { url },
        (WebhookKind::Teams, None) => AlertEndpoint::Teams { url },
        (WebhookKind::Heartbeat, None) => AlertEndpoint::Heartbeat { url },
        (WebhookKind::Pagerduty, Some(file)) => {
            AlertEndpoint::PagerDuty { url, routing_key: read_text(file)?.trim().to_owned() }
        }
        (WebhookKind::Pagerduty, None) | (_, Some(_)) => {
            let what = "--type pagerduty and --routing-key-file must be used together";
            return Err(Failure::new(Code::Usage, what));
        }
    })
}

fn endpoint(arguments: &AddReceiver) -> Result<AlertEndpoint, Failure> {
    let Some(server) = &arguments.smtp else { return webhook(arguments) };
    let (host, port) = split_server(server).ok_or_else(|| {
        Failure::new(Code::Usage, "--smtp is invalid").because("expected HOST or HOST:PORT")
    })?;
    let tls = match (arguments.tls, port) {
        (Some(tls), _) => tls,
        (None, Some(465)) => MailTls::Implicit,
        (None, _) => MailTls::Starttls,
    };
    let port = port.unwrap_or(match tls {
        MailTls::Starttls => 587,
        MailTls::Implicit => 465,
        MailTls::None => 25,
    });
    let password = arguments.password_file.as_deref().map(read_text).transpose()?;
    let login = arguments.user.clone().zip(password).map(|(user, password)| MailLogin {
        user,
        password: password.trim_end_matches(['\r', '\n']).to_owned(),
    });
    let from = arguments.from.clone().unwrap_or_default();
    let to = arguments.to.iter().map(|address| address.trim().to_owned()).collect();
    let host = host.to_owned();
    Ok(AlertEndpoint::Mail(Box::new(MailEndpoint { host, port, tls, from, to, login })))
}

/// Splits `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`.
fn split_server(server: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (server, None),
    };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    Some((bracketed.or((!host.contains(':')).then_some(host))?, port))
}
