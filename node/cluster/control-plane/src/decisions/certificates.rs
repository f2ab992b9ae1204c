//! Which domains should have a certificate, and when it is asked for. Pure: the node that
//! leads does the asking.

pub mod customers;
mod orders;
pub mod schedule;

use std::collections::BTreeSet;

use rung_api::IssuedCertificate;

use crate::state::{CertificateRecord, State};
pub use orders::{ManagedNames, Order, Windows, due, merged_companions, trouble};

/// Names that no public authority knows (RFC 2606, 6761, 6762, 8375, 9476).
const PRIVATE: [&str; 10] = [
    "test",
    "localhost",
    "invalid",
    "example",
    "local",
    "internal",
    "home.arpa",
    "alt",
    "onion",
    "lan",
];

/// Whether the whole world may know a host of this name.
pub fn is_public(name: &str) -> bool {
    let is_below = |zone: &&str| {
        name == *zone || name.strip_suffix(*zone).is_some_and(|rest| rest.ends_with('.'))
    };
    name.contains('.') && !PRIVATE.iter().any(is_below)
}

/// Whether one of a certificate's names stands for a host.
pub fn covers(certificate: &IssuedCertificate, host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    let is_wildcard = |name: &str| parent.is_some() && name.strip_prefix("*.") == parent;
    certificate.names.iter().any(|name| name == host || is_wildcard(name))
}

/// The rank of a certificate among those that cover a host. The highest one is served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Precedence {
    pub is_unexpired: bool,
    /// Added by the operator, or ordered for this very host. The renewal of an automatic wildcard
    /// therefore displaces neither.
    pub is_chosen: bool,
    /// The most recently installed one wins.
    pub version: u64,
}

impl Precedence {
    /// The rank of the record stored under `domain`, or `None` if it does not cover `host`.
    pub fn of(host: &str, domain: &str, record: &CertificateRecord, now_ms: u64) -> Option<Self> {
        let issued = record.issued.as_ref().filter(|issued| covers(issued, host))?;
        Some(Self {
            is_unexpired: issued.until_ms > now_ms,
            is_chosen: record.given || domain == host,
            version: record.version,
        })
    }
}

/// The certificate that is served for a host, with the name under which it is stored.
pub fn shown<'a>(
    host: &str,
    state: &'a State,
    now_ms: u64,
) -> Option<(&'a String, &'a CertificateRecord)> {
    let ranked = state.certificates.iter().filter_map(|(domain, record)| {
        Some((Precedence::of(host, domain, record, now_ms)?, (domain, record)))
    });
    ranked.max_by_key(|(precedence, _)| *precedence).map(|(_, found)| found)
}

/// Whether the cluster has a certificate for a host, even an expired one.
pub fn has_certificate(host: &str, state: &State) -> bool {
    state.certificates.values().flat_map(|record| &record.issued).any(|it| covers(it, host))
}

/// The host names of apps and of their buckets.
pub fn hosts(state: &State) -> Vec<String> {
    let hosts = state.apps.values().flat_map(|app| [app.site_hosts(), app.bucket_hosts()].concat());
    hosts.collect::<BTreeSet<String>>().into_iter().collect()
}

#[cfg(test)]
mod tests;
