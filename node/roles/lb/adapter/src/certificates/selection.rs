//! Decides which certificate is served for each name.

use std::collections::{BTreeMap, BTreeSet};

use rung_control_plane::State;
use rung_control_plane::decisions::certificates::Precedence;
use rung_lb::{Certificate, covers};

use super::files::Pair;

/// The operator's files in `tls/`, and the local files of the cluster's certificates.
pub struct Candidates {
    pub own: Vec<Pair>,
    pub cluster: Vec<Pair>,
}

impl Candidates {
    /// Each certificate with the names for which it is served. No name occurs twice.
    pub fn assign(mut self, domains: &[String], state: &State, now_ms: u64) -> Vec<Certificate> {
        // Others, such as the one of the SQL port, are not for browsers.
        self.own.retain(|pair| {
            domains.iter().any(|domain| serves(pair, domain))
                || pair.keyed.names.iter().any(|name| covers(domains, name))
        });
        let all = || self.own.iter().chain(&self.cluster);
        let stems = self.own.iter().map(|pair| &pair.stem);
        let names: BTreeSet<&String> = all().flat_map(|it| &it.keyed.names).chain(stems).collect();
        let mut won: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for name in names {
            let (own, cluster) =
                (best_own(&self.own, name, now_ms), self.best_of_cluster(name, state, now_ms));
            let winner = match (own, cluster) {
                (Some(own), Some(cluster)) if !overrides(own, cluster, name, now_ms) => cluster,
                (Some(pair), _) | (None, Some(pair)) => pair,
                (None, None) => continue,
            };
            won.entry(winner.path.clone()).or_default().push(name.clone());
        }
        let certificate = |Pair { path, keyed, .. }| {
            Some(Certificate { domains: won.remove(&path)?, chain: keyed.chain, key: keyed.key })
        };
        self.own.into_iter().chain(self.cluster).filter_map(certificate).collect()
    }

    fn best_of_cluster(&self, name: &str, state: &State, now_ms: u64) -> Option<&Pair> {
        let precedence = |pair: &&Pair| {
            let version: u64 = pair.stem.parse().unwrap_or_default();
            let record = state.certificates.iter().find(|(_, record)| record.version == version);
            // The file of a replaced certificate serves until its successor has been stored.
            let replaced = Precedence {
                is_unexpired: pair.keyed.until_ms > now_ms,
                is_chosen: false,
                version: 0,
            };
            let current = record.and_then(|(domain, it)| Precedence::of(name, domain, it, now_ms));
            (current.unwrap_or(replaced), version)
        };
        self.cluster.iter().filter(|pair| covers(&pair.keyed.names, name)).max_by_key(precedence)
    }
}

/// The most recently issued of the operator's certificates for `name`.
pub fn best_own<'a>(own: &'a [Pair], name: &str, now_ms: u64) -> Option<&'a Pair> {
    own.iter().filter(|pair| serves(pair, name)).max_by_key(|Pair { keyed, stem, .. }| {
        let is_valid = (keyed.from_ms..keyed.until_ms).contains(&now_ms);
        (is_valid, covers(&keyed.names, name), keyed.from_ms, keyed.until_ms, stem == name)
    })
}

/// Whether the operator's file is served instead of the cluster's certificate with these names
/// and this expiry. It is, unless only the latter is valid or lists the name itself.
pub fn overrides_names(own: &Pair, names: &[String], until_ms: u64, name: &str, now: u64) -> bool {
    let lists = |names: &[String]| names.iter().any(|it| it == name);
    let is_valid = (own.keyed.from_ms..own.keyed.until_ms).contains(&now);
    (is_valid, own.stem == name || lists(&own.keyed.names)) >= (until_ms > now, lists(names))
}

fn overrides(own: &Pair, cluster: &Pair, name: &str, now_ms: u64) -> bool {
    overrides_names(own, &cluster.keyed.names, cluster.keyed.until_ms, name, now_ms)
}

/// A file in `tls/` also serves the name of the file.
fn serves(own: &Pair, name: &str) -> bool {
    covers(&own.keyed.names, name) || covers(std::slice::from_ref(&own.stem), name)
}
