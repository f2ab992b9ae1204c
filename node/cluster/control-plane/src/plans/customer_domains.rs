//! The plan of `ctl domain add` and `ctl domain rm`.

use std::collections::BTreeMap;

use rung_bundle::Manifest;
use rung_bundle::manifest::check_domain;
use rung_proto::{Code, Failure};

use super::{Planned, find_app};
use crate::state::State;
use crate::state::command::Command;
use crate::state::customer_domains::{MAX_BYTES, MAX_DOMAINS, normalized};
use crate::state::operation::NewOperation;

/// The operation's record retains them.
const MAX_PER_CHANGE: usize = 1000;

/// The exact names that an app cannot add. An exact name wins over a wildcard.
pub(super) struct Taken<'a> {
    app: &'a str,
    state: &'a State,
    declared: BTreeMap<String, &'a str>,
}

impl<'a> Taken<'a> {
    pub fn of(app: &'a str, state: &'a State) -> Self {
        let mut declared = BTreeMap::new();
        for other in state.apps.values() {
            let sites = other.active_manifests().flat_map(Manifest::hosts);
            let edges = other.manifest().map(|it| format!("cdn.{}", it.domain));
            let hosts = sites.chain(edges).chain(other.bucket_hosts());
            declared.extend(hosts.map(|host| (host, other.name.as_str())));
        }
        Self { app, state, declared }
    }

    pub fn check(&self, domain: &str) -> Result<(), Failure> {
        let added =
            self.state.app_of_domain(domain).map(|it| &*it.name).filter(|it| *it != self.app);
        let Some(owner) = added.or(self.declared.get(domain).copied()) else { return Ok(()) };
        Err(Failure::new(
            Code::AlreadyExists,
            format!("the domain {domain} belongs to the app {owner}"),
        )
        .next(match added {
            Some(_) => format!("run `ctl domain rm {owner} {domain}` first"),
            None => "remove it from that app's rung.toml first".to_owned(),
        }))
    }
}

pub(super) fn set(
    name: &str,
    domains: &[String],
    on: bool,
    state: &State,
) -> Result<Planned, Failure> {
    let app = find_app(name, state)?;
    if domains.len() > MAX_PER_CHANGE {
        return Err(Failure::new(
            Code::Usage,
            format!("one change takes at most {MAX_PER_CHANGE} domains"),
        ));
    }
    let mut domains = Vec::from_iter(domains.iter().map(|it| normalized(it)));
    domains.sort_unstable();
    domains.dedup();
    if on {
        if !app.current_manifest().is_some_and(Manifest::has_site) {
            return Err(Failure::new(
                Code::Precondition,
                format!("{name} serves no public requests"),
            )
            .next("deploy it with a `domain` of its own first"));
        }
        domains.retain(|it| !app.domains.contains(it));
        let taken = Taken::of(name, state);
        for domain in &domains {
            check_domain(domain).map_err(|why| {
                Failure::new(Code::Usage, why)
                    .next("write an international name in Punycode; wildcards belong in rung.toml")
            })?;
            taken.check(domain)?;
        }
        let count: usize = state.apps.values().map(|it| it.domains.len()).sum();
        let bytes: usize = app.domains.iter().chain(&domains).map(String::len).sum();
        if count + domains.len() > MAX_DOMAINS || bytes > MAX_BYTES {
            let what = format!(
                "a cluster can have {MAX_DOMAINS} added domains, and an app {} KiB of names",
                MAX_BYTES >> 10
            );
            return Err(Failure::new(Code::Precondition, what)
                .next("remove unused ones with `ctl domain rm`"));
        }
    } else if let Some(unknown) = domains.iter().find(|it| !app.domains.contains(*it)) {
        return Err(Failure::new(Code::NotFound, format!("{unknown:?} was not added to {name}"))
            .next(format!("see `ctl domain ls {name}`")));
    }
    let what = match &domains[..] {
        [] => return Ok(None),
        [domain] => domain.clone(),
        _ => format!("{} domains", domains.len()),
    };
    Ok(Some(NewOperation {
        kind: "domain".to_owned(),
        summary: if on {
            format!("add {what} to {name}")
        } else {
            format!("remove {what} from {name}")
        },
        result: format!("{name} {} {what}", if on { "serves" } else { "no longer serves" }),
        // Not the app's subject, so that it also works during a deploy.
        subjects: vec![format!("domains/{name}")],
        initial: vec![Command::SetDomains { app: name.to_owned(), domains, on }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}
