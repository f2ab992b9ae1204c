//! Plans for the TSIG keys of secondary name servers.

use std::ops::RangeInclusive;

use rung_api::{Secondary, SecondaryChange, TsigSecret};
use rung_proto::{Code, Failure};

use super::{Planned, Prepared};
use crate::state::command::{Command, SecondaryCommand};
use crate::state::operation::NewOperation;
use crate::state::{MAX_DOMAINS, MAX_SECONDARIES, State};

const MAX_SERVERS: usize = 16;
const SECRET_BYTES: RangeInclusive<usize> = 16..=512;

pub(super) fn change(
    change: &SecondaryChange,
    prepared: Prepared,
    state: &State,
) -> Result<Planned, Failure> {
    let known = &state.transfers.secondaries;
    let (summary, result, command) = match change {
        SecondaryChange::Add { secondary, secret, replace } => {
            check(secondary, secret)?;
            let name = &secondary.name;
            if known.contains_key(name) && !replace {
                return Err(Failure::new(Code::AlreadyExists, format!("the key {name} exists"))
                    .next("choose another name, or pass --replace"));
            }
            if !known.contains_key(name) && known.len() >= MAX_SECONDARIES {
                let what = format!("a cluster can have {MAX_SECONDARIES} TSIG keys");
                return Err(Failure::new(Code::Precondition, what).next("remove one first"));
            }
            let Some(secret) = prepared.secret else {
                return Err(Failure::new(Code::Internal, "the TSIG secret was not sealed"));
            };
            let put = SecondaryCommand::Put { secondary: secondary.clone(), secret };
            (
                format!("allow zone transfers with the key {name}"),
                format!("zone transfers with the key {name} are allowed"),
                put,
            )
        }
        SecondaryChange::Remove { name } => {
            if !known.contains_key(name) {
                return Err(Failure::new(Code::NotFound, format!("there is no key {name}"))
                    .next("`ctl dns secondary ls` lists the keys"));
            }
            (
                format!("remove the key {name}"),
                format!("the key {name} was removed"),
                SecondaryCommand::Remove { name: name.clone() },
            )
        }
    };
    Ok(Some(NewOperation {
        kind: "dns-secondary".to_owned(),
        summary,
        result,
        subjects: vec!["secondaries".to_owned()],
        initial: vec![Command::Secondary(command)],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}

fn check(secondary: &Secondary, secret: &TsigSecret) -> Result<(), Failure> {
    let usage = |what: String| Failure::new(Code::Usage, what);
    let mut names =
        std::iter::once(&secondary.name).chain(&secondary.domains).chain(&secondary.name_servers);
    if let Some(name) = names.find(|name| !is_domain_name(name)) {
        return Err(usage(format!("{name:?} is not a valid domain name"))
            .next("use letters, digits, hyphens and underscores, in labels separated by dots"));
    }
    let servers = secondary.notify.len().max(secondary.name_servers.len());
    if secondary.domains.len() > MAX_DOMAINS || servers > MAX_SERVERS {
        return Err(usage(format!(
            "a key can have {MAX_DOMAINS} domains, {MAX_SERVERS} NOTIFY addresses and \
             {MAX_SERVERS} name servers"
        )));
    }
    for address in &secondary.notify {
        if address.port() == 0 || address.ip().is_unspecified() || address.ip().is_multicast() {
            return Err(usage(format!("{address} is not the address of a name server")));
        }
    }
    if !SECRET_BYTES.contains(&secret.0.len()) {
        let (min, max) = SECRET_BYTES.into_inner();
        return Err(usage(format!("a TSIG secret must have {min} to {max} bytes"))
            .because(format!("this one has {}", secret.0.len()))
            .next("omit --secret-file to generate one"));
    }
    Ok(())
}

fn is_domain_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    name.len() <= 253 && name.split('.').all(is_label)
}
