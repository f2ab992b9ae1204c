//! Which domains should have a certificate, and when it is asked for. Pure: the node that
//! leads does the asking.

mod chain;

use std::collections::BTreeSet;

use rung_proto::api::IssuedCertificate;

use crate::state::{CertificateRecord, State, Trouble};
pub use chain::{has_private_key, only_certificates};

const MINUTE_MS: u64 = 60_000;
/// How long to wait after one failure, two of them and so on. Authorities take five failures
/// for a name in an hour.
const PATIENCE_MIN: [u64; 6] = [1, 5, 15, 60, 360, 1440];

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
    let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}"));
    certificate.names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
}

/// The certificate that is shown for a host, if the cluster has one.
pub fn shown<'a>(host: &str, state: &'a State) -> Option<(&'a String, &'a CertificateRecord)> {
    let has = |record: &CertificateRecord| {
        record.issued.as_ref().is_some_and(|issued| covers(issued, host))
    };
    let own = state.certificates.get_key_value(host).filter(|(_, record)| has(record));
    own.or_else(|| state.certificates.iter().find(|(_, record)| has(record)))
}

/// The host names of apps and of their buckets.
pub fn hosts(state: &State) -> Vec<String> {
    let hosts = state.apps.values().flat_map(|app| [app.site_hosts(), app.bucket_hosts()].concat());
    hosts.collect::<BTreeSet<String>>().into_iter().collect()
}

/// The hosts that a certificate is to be asked for now.
pub fn due(state: &State, now_ms: u64) -> Vec<String> {
    let Some(authority) = &state.authority else { return Vec::new() };
    let gives = |host: &String| authority.ca.is_some() || is_public(host);
    hosts(state).into_iter().filter(gives).filter(|host| is_due(host, state, now_ms)).collect()
}

fn is_due(host: &str, state: &State, now_ms: u64) -> bool {
    let own = state.certificates.get(host);
    if own.is_some_and(|own| own.wanted) {
        return true;
    }
    if own.and_then(|own| own.trouble.as_ref()).is_some_and(|it| it.next_ms > now_ms) {
        return false;
    }
    match shown(host, state) {
        None => true,
        // Of two that are for it the other one may be renewed, or be somebody's own.
        Some((name, record)) => name == host && !record.given && renews_ms(record) <= now_ms,
    }
}

/// At two thirds of its life.
fn renews_ms(record: &CertificateRecord) -> u64 {
    record.issued.as_ref().map_or(0, |issued| {
        issued.until_ms.saturating_sub(issued.until_ms.saturating_sub(issued.from_ms) / 3)
    })
}

/// What to remember of an attempt that failed. `least_ms` is how long the authority wants
/// to be left alone.
pub fn trouble(host: &str, why: String, least_ms: u64, state: &State, now_ms: u64) -> Trouble {
    let before = state.certificates.get(host).and_then(|record| record.trouble.as_ref());
    let tries = before.map_or(0, |trouble| trouble.tries).saturating_add(1);
    let patience = PATIENCE_MIN.get(tries as usize - 1).unwrap_or(&PATIENCE_MIN[5]);
    Trouble { why, tries, next_ms: now_ms + (patience * MINUTE_MS).max(least_ms) }
}

#[cfg(test)]
mod tests {
    use rung_bundle::manifest::Bucket;
    use rung_proto::api::{CertificateAuthority, CertificateChange, Change};

    use super::*;
    use crate::command::{CertificateCommand, Command};
    use crate::plan::{Prepared, plan};
    use crate::samples::{Applies, cluster, put_release, view};
    use crate::sealed::ClusterKey;
    use crate::{Machine, certificates};

    const DAY: u64 = 86_400_000;

    /// A cluster with the app `photos`, whose domain is `photos.test`.
    fn with_authority(ca: Option<&str>) -> Machine {
        let mut machine = cluster(&["east"]);
        machine.done(put_release("photos", 1, 1));
        machine.done(Command::SetCurrent { app: "photos".to_owned(), release: 1 });
        let authority = CertificateAuthority {
            directory: "https://ca.test/dir".to_owned(),
            ca: ca.map(str::to_owned),
            email: None,
        };
        let change = CertificateChange::Automatic { authority, external: None };
        begin(&mut machine, change);
        machine
    }

    fn begin(machine: &mut Machine, change: CertificateChange) {
        let (seen, change) = (view(&machine.state), Change::Certificates { change });
        let sealed = ClusterKey::generate().seal("x", b"x");
        let prepared = Prepared { secret: Some(sealed), ..Prepared::default() };
        let new = plan(&change, prepared, &machine.state, &seen).unwrap().unwrap();
        for command in new.initial {
            machine.done(command);
        }
    }

    fn put(machine: &mut Machine, names: &[&str], given: bool) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        machine.done(Command::Certificates(CertificateCommand::Put {
            domain: names[0].clone(),
            certificate: IssuedCertificate {
                names,
                chain: "PEM".to_owned(),
                from_ms: 0,
                until_ms: 90 * DAY,
            },
            key: ClusterKey::generate().seal("x", b"x"),
            given,
        }));
    }

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\npublic\n-----END CERTIFICATE-----\n";

    fn with_key() -> IssuedCertificate {
        let chain = format!("{CERTIFICATE}-----BEGIN PRIVATE KEY-----\nsecret\n");
        IssuedCertificate {
            names: vec!["photos.test".to_owned()],
            chain,
            from_ms: 0,
            until_ms: DAY,
        }
    }

    #[test]
    fn a_key_in_a_chain_is_never_proposed() {
        let mut machine = cluster(&["east"]);
        begin(&mut machine, CertificateChange::Add { certificate: with_key(), key: String::new() });
        let record = &machine.state.certificates["photos.test"];
        assert_eq!(record.issued.as_ref().unwrap().chain, CERTIFICATE);
        assert!(!record.key_was_exposed);
    }

    #[test]
    fn a_key_that_is_stored_in_a_chain_is_removed_with_format_8() {
        let mut machine = cluster(&["east"]);
        machine.state.format = 7;
        machine.done(Command::Certificates(CertificateCommand::Put {
            domain: "photos.test".to_owned(),
            certificate: with_key(),
            key: ClusterKey::generate().seal("x", b"x"),
            given: true,
        }));
        let before = machine.state.certificates["photos.test"].version;
        machine.done(Command::SetFormat { format: 8 });
        let record = &machine.state.certificates["photos.test"];
        assert_eq!(record.issued.as_ref().unwrap().chain, CERTIFICATE);
        assert!(record.key_was_exposed && record.version > before);
        put(&mut machine, &["photos.test"], true);
        assert!(!machine.state.certificates["photos.test"].key_was_exposed);
    }

    #[test]
    fn public_names_are_those_that_the_world_can_look_up() {
        for name in ["photos.org", "www.shop.example.org", "test.dev"] {
            assert!(is_public(name), "{name}");
        }
        for name in ["photos.test", "photos", "a.localhost", "nas.home.arpa", "b.internal"] {
            assert!(!is_public(name), "{name}");
        }
    }

    #[test]
    fn every_host_of_an_app_has_one_and_it_is_renewed_at_two_thirds_of_its_life() {
        assert_eq!(due(&with_authority(None).state, DAY), [""; 0]);
        let mut machine = with_authority(Some("PEM"));
        assert_eq!(due(&machine.state, DAY), ["photos.test", "www.photos.test"]);
        put(&mut machine, &["photos.test"], false);
        assert_eq!(due(&machine.state, 59 * DAY), ["www.photos.test"]);
        assert_eq!(due(&machine.state, 60 * DAY), ["photos.test", "www.photos.test"]);
        // What somebody gives is his to renew.
        put(&mut machine, &["photos.test", "*.photos.test"], true);
        assert_eq!(due(&machine.state, 80 * DAY), [""; 0]);
        begin(&mut machine, CertificateChange::Renew { domain: "photos.test".to_owned() });
        assert_eq!(due(&machine.state, 0), ["photos.test"]);
        begin(&mut machine, CertificateChange::Manual);
        assert_eq!(due(&machine.state, 80 * DAY), [""; 0]);
        assert!(machine.state.certificates["photos.test"].issued.is_some());
    }

    #[test]
    fn both_hosts_of_a_bucket_get_a_certificate() {
        let mut machine = with_authority(Some("PEM"));
        let release = machine.state.apps.get_mut("photos").unwrap().releases.get_mut(&1).unwrap();
        let domain = Some("files.test".to_owned());
        release.manifest.bucket = Some(Bucket { domain, ..Bucket::default() });
        let expected = ["files.test", "photos.files.test", "photos.test", "www.photos.test"];
        assert_eq!(due(&machine.state, DAY), expected);
    }

    #[test]
    fn a_failure_is_not_repeated_at_once_unless_somebody_asks() {
        let mut machine = with_authority(Some("PEM"));
        let host = "photos.test";
        let fail = |machine: &mut Machine, least_ms| {
            let trouble = trouble(host, "no".to_owned(), least_ms, &machine.state, DAY);
            let next_ms = trouble.next_ms;
            let domain = host.to_owned();
            machine.done(Command::Certificates(CertificateCommand::Failed { domain, trouble }));
            next_ms - DAY
        };
        let waits: Vec<u64> = (0..7).map(|_| fail(&mut machine, 0) / MINUTE_MS).collect();
        assert_eq!(waits, [1, 5, 15, 60, 360, 1440, 1440]);
        assert_eq!(fail(&mut machine, 2 * DAY), 2 * DAY);
        assert_eq!(due(&machine.state, 2 * DAY), ["www.photos.test"]);
        assert_eq!(due(&machine.state, 3 * DAY), [host, "www.photos.test"]);
        begin(&mut machine, CertificateChange::Renew { domain: host.to_owned() });
        assert_eq!(certificates::due(&machine.state, DAY), [host, "www.photos.test"]);
    }
}
