//! Plans for the receivers, rules and silences of alerts. No message quotes an endpoint.

use rung_api::{
    AlertChange, AlertEndpoint, AlertMatcher, AlertRule, MailEndpoint, MailTls, RuleSettings,
    Silence, Threshold,
};
use rung_proto::{Code, Failure};

use super::{Planned, Prepared};
use crate::queries::view::View;
use crate::state::command::{AlertCommand, Command};
use crate::state::operation::NewOperation;
use crate::state::{AlertSettings, State};

const DAY_MS: u64 = 86_400_000;
const MAX_URL_BYTES: usize = 2048;
const MAX_TEXT_BYTES: usize = 512;
const MAX_RECIPIENTS: usize = 16;

pub(super) fn change(
    change: &AlertChange,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let known = &state.alerting;
    let (summary, result, command) = match change {
        AlertChange::AddReceiver { name, endpoint, replace } => {
            add_receiver(name, endpoint, *replace, prepared, known)?
        }
        AlertChange::RemoveReceiver { name } => {
            if !known.receivers.contains_key(name) {
                return Err(Failure::new(Code::NotFound, format!("there is no receiver {name}"))
                    .next("`ctl alert ls` lists the receivers"));
            }
            let command = AlertCommand::RemoveReceiver { name: name.clone() };
            (
                format!("remove the alert receiver {name}"),
                format!("the alert receiver {name} was removed"),
                command,
            )
        }
        AlertChange::SetRule { rule, reset, enabled, threshold, for_ms } => {
            let base = if *reset { rule.defaults() } else { known.rule(*rule) };
            let settings = RuleSettings {
                enabled: enabled.unwrap_or(base.enabled),
                threshold: threshold.or(base.threshold),
                for_ms: for_ms.unwrap_or(base.for_ms),
            };
            if settings == known.rule(*rule) {
                return Ok(None);
            }
            set_rule(*rule, settings, known)?
        }
        AlertChange::Silence { matcher, for_ms, comment } => {
            check_silence(matcher, *for_ms, comment)?;
            let (until_ms, comment) = (view.now_ms.saturating_add(*for_ms), comment.clone());
            let silence = Silence { matcher: matcher.clone(), until_ms, comment };
            (
                format!("silence {matcher}"),
                format!("{matcher} are silenced"),
                AlertCommand::Silence(silence),
            )
        }
        AlertChange::Unsilence { matcher } => {
            if !known.active_silences(view.now_ms).any(|silence| silence.matcher == *matcher) {
                return Err(Failure::new(
                    Code::NotFound,
                    format!("there is no silence of {matcher}"),
                )
                .next("specify the rule and the subject of a silence in `ctl alert ls`"));
            }
            (
                format!("end the silence of {matcher}"),
                format!("the silence of {matcher} has ended"),
                AlertCommand::Unsilence(matcher.clone()),
            )
        }
    };
    Ok(Some(NewOperation {
        kind: "alert".to_owned(),
        summary,
        result,
        subjects: Vec::new(),
        initial: vec![Command::Alert(command)],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

fn usage(what: impl Into<String>) -> Failure {
    Failure::new(Code::Usage, what)
}

fn add_receiver(
    name: &str,
    endpoint: &AlertEndpoint,
    replace: bool,
    prepared: Prepared,
    known: &AlertSettings,
) -> Result<(String, String, AlertCommand), Failure> {
    // The name is not quoted: it may be a URL in the wrong position.
    if rung_bundle::check_name(name).is_err() {
        return Err(usage("the receiver's name is invalid")
            .next("use lowercase letters, digits and hyphens, as in `ops-chat`"));
    }
    match endpoint {
        AlertEndpoint::Webhook { url }
        | AlertEndpoint::Discord { url }
        | AlertEndpoint::Teams { url }
        | AlertEndpoint::Heartbeat { url } => check_url(url)?,
        AlertEndpoint::PagerDuty { url, routing_key } => {
            check_url(url)?;
            if routing_key.is_empty() || !is_line(routing_key) {
                return Err(usage("the routing key is invalid")
                    .because("expected one line with the key of an Events API v2 integration"));
            }
        }
        AlertEndpoint::Mail(mail) => check_mail(mail)?,
    }
    if known.receivers.contains_key(name) && !replace {
        return Err(Failure::new(Code::AlreadyExists, format!("the receiver {name} exists"))
            .next("choose another name, or pass --replace"));
    }
    let Some(sealed) = prepared.secret else {
        return Err(Failure::new(Code::Internal, "the receiver's endpoint was not sealed"));
    };
    let (name, kind) = (name.to_owned(), endpoint.kind());
    let summary = format!("add the alert receiver {name}");
    let result = format!("the alert receiver {name} is configured");
    Ok((summary, result, AlertCommand::PutReceiver { name, kind, endpoint: sealed }))
}

pub(super) fn check_url(url: &str) -> Result<(), Failure> {
    let is_valid = |uri: http::Uri| {
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let host = uri.host().unwrap_or_default();
        let has_valid_port = authority.ends_with(host) || uri.port_u16().is_some_and(|it| it > 0);
        matches!(uri.scheme_str(), Some("http" | "https")) && !host.is_empty() && has_valid_port
    };
    if url.len() <= MAX_URL_BYTES && url.parse::<http::Uri>().is_ok_and(is_valid) {
        return Ok(());
    }
    Err(usage("the URL is invalid").because(format!(
        "expected https://HOST/PATH or http://HOST/PATH, of at most {MAX_URL_BYTES} bytes"
    )))
}

fn check_mail(mail: &MailEndpoint) -> Result<(), Failure> {
    let is_ip = mail.host.parse::<std::net::IpAddr>().is_ok();
    if mail.port == 0 || !(is_ip || is_host_name(&mail.host)) {
        return Err(usage("the SMTP server is invalid").because("expected HOST or HOST:PORT"));
    }
    if !(1..=MAX_RECIPIENTS).contains(&mail.to.len()) {
        return Err(usage(format!("a receiver has 1 to {MAX_RECIPIENTS} recipients")));
    }
    if let Some(address) = mail.to.iter().chain([&mail.from]).find(|it| !is_mail_address(it)) {
        return Err(usage(format!("{address:?} is not a valid mail address"))
            .because("expected a plain ASCII address such as ops@example.org, without a name"));
    }
    let Some(login) = &mail.login else { return Ok(()) };
    if mail.tls == MailTls::None {
        return Err(usage("a password is never sent without TLS")
            .next("use --tls starttls or --tls implicit, or remove --user"));
    }
    if [&login.user, &login.password].iter().any(|text| text.is_empty() || !is_line(text)) {
        return Err(usage("the SMTP user or password is invalid")
            .because(format!("each must be one line of 1 to {MAX_TEXT_BYTES} bytes")));
    }
    Ok(())
}

fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

fn is_mail_address(address: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~".contains(&byte);
    let is_atom = |atom: &str| !atom.is_empty() && atom.bytes().all(is_allowed);
    address.split_once('@').is_some_and(|(local, domain)| {
        local.len() <= 64 && local.split('.').all(is_atom) && is_host_name(domain)
    })
}

fn is_line(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && !text.chars().any(char::is_control)
}

fn set_rule(
    rule: AlertRule,
    settings: RuleSettings,
    known: &AlertSettings,
) -> Result<(String, String, AlertCommand), Failure> {
    let expected = match (rule.defaults().threshold, settings.threshold) {
        (None, None) | (Some(Threshold::Percent(_)), Some(Threshold::Percent(1..=100))) => None,
        (Some(Threshold::Ms(_)), Some(Threshold::Ms(ms)))
            if (1000..=365 * DAY_MS).contains(&ms) =>
        {
            None
        }
        (None, _) => Some("the rule has no threshold; --for sets its delay"),
        (Some(Threshold::Percent(_)), _) => Some("expected a percentage from 1% to 100%"),
        (Some(Threshold::Ms(_)), _) => Some("expected a duration from 1s to 365d"),
    };
    if let Some(expected) = expected {
        return Err(usage(format!("the threshold is invalid for {rule}")).because(expected));
    }
    if settings.for_ms > DAY_MS {
        return Err(usage("--for is at most 1d"));
    }
    let verb = match (known.rule(rule).enabled, settings.enabled) {
        (true, false) => "disable",
        (false, true) => "enable",
        _ => "change",
    };
    Ok((
        format!("{verb} the alert rule {rule}"),
        format!("the alert rule {rule} was {verb}d"),
        AlertCommand::SetRule { rule, settings },
    ))
}

fn check_silence(matcher: &AlertMatcher, for_ms: u64, comment: &str) -> Result<(), Failure> {
    if !(1000..=30 * DAY_MS).contains(&for_ms) {
        return Err(usage("a silence lasts from 1s to 30d")
            .next("`ctl alert rule RULE --disable` turns a rule off permanently"));
    }
    let subject_is_valid = matcher.subject.as_ref().is_none_or(|it| !it.is_empty() && is_line(it));
    if !subject_is_valid || !is_line(comment) {
        return Err(usage("the subject or the comment is invalid")
            .because(format!("each must be one line of at most {MAX_TEXT_BYTES} bytes")));
    }
    Ok(())
}
