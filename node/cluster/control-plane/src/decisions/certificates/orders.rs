//! The ACME orders that are due, and the names in each.
//!
//! `www.DOMAIN` and `cdn.DOMAIN` are *companions* of `DOMAIN`: its order includes them, and goes
//! on without those that the CA cannot validate. A companion that was left out gets an order of
//! its own, and joins the domain's certificate at the next renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rung_api::{CertificateAuthority, IssuedCertificate};
use rung_proto::Role;

use super::schedule::{self, FailedOrder, Period};
use super::{covers, hosts, is_public, shown};
use crate::state::{CertificateRecord, State, Trouble};

/// The label under which name servers list the edges.
const EDGE_LABEL: &str = "cdn";
/// How often a renewal is retried before it drops a companion that the certificate has.
const TRIES_WITH_COMPANIONS: u32 = 3;

/// The renewal windows that the CA has suggested, by the version of the certificate.
pub type Windows = BTreeMap<u64, Period>;

/// A certificate to order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Order {
    /// The name under which the result is stored.
    pub domain: String,
    /// Companions without which the order fails.
    pub required: Vec<String>,
    /// Companions that are left out if the CA cannot validate them.
    pub optional: Vec<String>,
    /// No app lists the name, so it is ordered only if it has an address.
    pub is_implicit: bool,
    /// Requested with `ctl cert renew`.
    pub is_requested: bool,
}

/// The names that get automatic certificates.
pub struct ManagedNames {
    all: BTreeSet<String>,
    /// Those that an app's `rung.toml` lists.
    explicit: BTreeSet<String>,
    edges: BTreeSet<String>,
}

impl ManagedNames {
    pub fn of(state: &State) -> Self {
        let mut explicit = BTreeSet::new();
        for app in state.apps.values() {
            explicit.extend(app.manifest().into_iter().flat_map(|it| it.domains()).cloned());
            explicit.extend(app.bucket_hosts());
        }
        let mut all: BTreeSet<String> = hosts(state).into_iter().collect();
        all.retain(|name| explicit.contains(name) || !name.starts_with("www.www."));
        let edges: BTreeSet<String> = edge_names(state).filter(|it| !all.contains(it)).collect();
        all.extend(edges.iter().cloned());
        Self { all, explicit, edges }
    }

    pub fn iter(&self) -> impl Iterator<Item = &String> {
        self.all.iter()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.all.contains(name)
    }

    /// Whether an app's `rung.toml` lists the name.
    pub fn is_explicit(&self, name: &str) -> bool {
        self.explicit.contains(name)
    }

    /// Whether the name points to the edges instead of the load balancers.
    pub fn is_edge(&self, name: &str) -> bool {
        self.edges.contains(name)
    }

    /// The other names that an order for `domain` includes.
    pub fn companions(&self, domain: &str) -> Vec<String> {
        let www = Some(format!("www.{domain}")).filter(|name| self.contains(name));
        let edge = Some(format!("{EDGE_LABEL}.{domain}")).filter(|name| self.is_edge(name));
        www.into_iter().chain(edge).collect()
    }
}

/// `cdn.DOMAIN` of each app for which the name servers answer with the edges.
fn edge_names(state: &State) -> impl Iterator<Item = String> + '_ {
    let is_served = [Role::Cdn, Role::Dns].iter().all(|it| !state.role(*it).owners.is_empty());
    let is_taken = move |domain: &String| {
        let records = state.domains.get(domain);
        records.is_some_and(|records| records.iter().any(|record| record.name == EDGE_LABEL))
    };
    let domains = state.apps.values().filter_map(|app| app.manifest()).map(|it| &it.domain);
    domains
        .filter(move |_| is_served)
        .filter(move |domain| !domain.is_empty() && !domain.starts_with('*') && !is_taken(domain))
        .map(|domain| format!("{EDGE_LABEL}.{domain}"))
}

/// The orders to place now, requested ones first.
pub fn due(state: &State, windows: &Windows, now_ms: u64) -> Vec<Order> {
    let Some(authority) = &state.authority else { return Vec::new() };
    let (names, is_private_ca) = (ManagedNames::of(state), is_private(authority));
    let mut orders: Vec<Order> = names
        .iter()
        .filter(|name| is_private_ca || is_public(name))
        .filter(|name| is_due(name, &names, state, windows, now_ms))
        .map(|name| order(name, &names, state, now_ms))
        .collect();
    let companions = orders.iter().flat_map(|order| order.required.iter().chain(&order.optional));
    let companions: BTreeSet<String> = companions.cloned().collect();
    orders.retain(|order| order.is_requested || !companions.contains(&order.domain));
    orders.sort_by_key(|order| (!order.is_requested, order.is_implicit));
    orders
}

/// Whether the CA is the operator's own, which may certify names that are not public.
pub(super) fn is_private(authority: &CertificateAuthority) -> bool {
    let address = authority.directory.trim_start_matches("https://");
    let host = address.split(['/', ':']).next().unwrap_or_default().to_ascii_lowercase();
    authority.ca.is_some() || host.parse::<IpAddr>().is_ok() || !is_public(&host)
}

fn is_due(name: &str, names: &ManagedNames, state: &State, windows: &Windows, now: u64) -> bool {
    let own = state.certificates.get(name);
    if own.is_some_and(|own| own.wanted) {
        return true;
    }
    if own.and_then(|own| own.trouble.as_ref()).is_some_and(|it| it.next_ms > now) {
        return false;
    }
    let Some((owner, record)) = shown(name, state, now) else { return true };
    let Some(issued) = record.issued.as_ref().filter(|it| it.until_ms > now) else { return true };
    // The operator renews an added certificate, and another managed name renews its own.
    if record.given || (owner != name && names.contains(owner)) {
        return false;
    }
    let seed = schedule::seed(owner, issued.from_ms);
    schedule::renewal_ms(validity(issued), windows.get(&record.version).copied(), seed) <= now
}

fn order(domain: &str, names: &ManagedNames, state: &State, now_ms: u64) -> Order {
    let own = state.certificates.get(domain);
    let is_requested = own.is_some_and(|own| own.wanted);
    let tries = own.and_then(|own| own.trouble.as_ref()).map_or(0, |trouble| trouble.tries);
    // A brief outage must not cost a name its certificate while there is time to retry.
    let current = own.and_then(|own| own.issued.as_ref()).filter(|issued| {
        let has_time = issued.until_ms.saturating_sub(now_ms) > validity(issued).length_ms() / 12;
        has_time && !is_requested && tries < TRIES_WITH_COMPANIONS
    });
    let has_added_certificate = |name: &String| {
        shown(name, state, now_ms).is_some_and(|(owner, record)| {
            let is_valid = record.issued.as_ref().is_some_and(|it| it.until_ms > now_ms);
            record.given && is_valid && owner != domain
        })
    };
    let (required, optional) = names
        .companions(domain)
        .into_iter()
        .filter(|name| !has_added_certificate(name))
        .partition(|name| current.is_some_and(|issued| covers(issued, name)));
    let is_implicit = !names.is_explicit(domain);
    Order { domain: domain.to_owned(), required, optional, is_implicit, is_requested }
}

/// The records of companions that the certificate of `domain` has made redundant.
pub fn merged_companions(domain: &str, issued: &IssuedCertificate, state: &State) -> Vec<String> {
    let is_redundant = |record: &CertificateRecord| {
        let mut names = record.issued.iter().flat_map(|own| &own.names);
        !record.given && !record.wanted && names.all(|name| covers(issued, name))
    };
    let others = issued.names.iter().filter(|name| *name != domain);
    others.filter(|name| state.certificates.get(*name).is_some_and(is_redundant)).cloned().collect()
}

/// The record of a failed order for `host`. `retry_after_ms` is the delay that the CA demands.
pub fn trouble(host: &str, why: String, retry_after_ms: u64, state: &State, now: u64) -> Trouble {
    let before = state.certificates.get(host).and_then(|record| record.trouble.as_ref());
    let tries = before.map_or(0, |trouble| trouble.tries).saturating_add(1);
    let current = shown(host, state, now).and_then(|(_, it)| it.issued.as_ref()).map(validity);
    let failed = FailedOrder { tries, current, retry_after_ms };
    let delay = schedule::retry_delay_ms(failed, now, schedule::seed(host, now));
    Trouble { why, tries, next_ms: now.saturating_add(delay) }
}

pub(super) fn validity(issued: &IssuedCertificate) -> Period {
    Period { start_ms: issued.from_ms, end_ms: issued.until_ms }
}
