//! The plans of `ctl log-drain`. No message quotes the URL or a header.

use http::{HeaderName, HeaderValue};
use rung_api::LogDrainSettings;
use rung_proto::{Code, Failure};

use super::alerts::check_url;
use super::{Planned, Prepared, find_app};
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::NewOperation;

/// Each one reads every log again.
const MAX_DRAINS: usize = 8;
const MAX_HEADER_BYTES: usize = 8 << 10;

pub(super) fn add(
    name: &str,
    settings: &LogDrainSettings,
    replace: bool,
    prepared: Prepared,
    state: &State,
) -> Result<Planned, Failure> {
    if rung_bundle::check_name(name).is_err() {
        return Err(Failure::new(Code::Usage, "the log drain's name is invalid")
            .next("use lowercase letters, digits and hyphens"));
    }
    check(settings)?;
    settings.apps.iter().try_for_each(|app| find_app(app, state).map(drop))?;
    let exists = state.log_drains.contains_key(name);
    if exists && !replace {
        return Err(Failure::new(Code::AlreadyExists, format!("the log drain {name} exists"))
            .next("choose another name, or pass --replace"));
    }
    if !exists && state.log_drains.len() >= MAX_DRAINS {
        return Err(Failure::new(
            Code::Precondition,
            format!("a cluster can have {MAX_DRAINS} log drains"),
        )
        .next("remove one, or let a collector forward to several receivers"));
    }
    let sealed = prepared
        .secret
        .ok_or_else(|| Failure::new(Code::Internal, "the log drain's settings were not sealed"))?;
    let (apps, no_requests) = (settings.apps.clone(), settings.no_requests);
    let put = Command::PutLogDrain { name: name.to_owned(), apps, no_requests, settings: sealed };
    Ok(Some(operation(name, "add", "is configured", put)))
}

pub(super) fn remove(name: &str, state: &State) -> Result<Planned, Failure> {
    if !state.log_drains.contains_key(name) {
        return Err(Failure::new(Code::NotFound, "there is no log drain of this name")
            .next("see `ctl log-drain ls`"));
    }
    Ok(Some(operation(
        name,
        "remove",
        "was removed",
        Command::RemoveLogDrain { name: name.to_owned() },
    )))
}

fn check(LogDrainSettings { url, headers, .. }: &LogDrainSettings) -> Result<(), Failure> {
    check_url(url)?;
    if url.contains(['@', '?', '#']) {
        return Err(Failure::new(Code::Usage, "the URL has credentials or a query")
            .next("put credentials into --header-file"));
    }
    let is_valid =
        |(name, value)| HeaderName::try_from(name).is_ok() && HeaderValue::try_from(value).is_ok();
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_HEADER_BYTES || !headers.iter().all(is_valid) {
        return Err(Failure::new(Code::Usage, "a header is invalid").because(format!(
            "expected HTTP headers of at most {MAX_HEADER_BYTES} bytes in total"
        )));
    }
    Ok(())
}

fn operation(name: &str, verb: &str, result: &str, command: Command) -> NewOperation {
    NewOperation {
        kind: "log-drain".to_owned(),
        summary: format!("{verb} the log drain {name}"),
        result: format!("the log drain {name} {result}"),
        subjects: Vec::new(),
        initial: vec![command],
        steps: Vec::new(),
        compensation: Vec::new(),
    }
}
