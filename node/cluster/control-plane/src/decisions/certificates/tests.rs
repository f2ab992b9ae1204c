use rung_api::{CertificateAuthority, CertificateChange, Change};
use rung_bundle::manifest::Bucket;
use rung_proto::Role;

use super::*;
use crate::apply::Machine;
use crate::plans::{Prepared, plan};
use crate::samples::{Applies, cluster, put_release, view};
use crate::state::command::{CertificateCommand, Command};
use crate::state::sealed::ClusterKey;

const MINUTE_MS: u64 = 60_000;
const DAY: u64 = 86_400_000;

fn due_names(state: &State, now_ms: u64) -> Vec<String> {
    due(state, &Windows::new(), now_ms).into_iter().map(|order| order.domain).collect()
}

/// A cluster with the app `photos`, whose domain is `photos.test`.
fn with_authority(ca: Option<&str>) -> Machine {
    let mut machine = cluster(&["east"]);
    machine.done(put_release("photos", 1, 1));
    machine.done(Command::SetCurrent { app: "photos".to_owned(), release: 1 });
    let authority = CertificateAuthority {
        directory: "https://ca.example.org/dir".to_owned(),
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
    IssuedCertificate { names: vec!["photos.test".to_owned()], chain, from_ms: 0, until_ms: DAY }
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
    assert_eq!(due_names(&with_authority(None).state, DAY), [""; 0]);
    let mut machine = with_authority(Some("PEM"));
    assert_eq!(due_names(&machine.state, DAY), ["photos.test"]);
    put(&mut machine, &["photos.test"], false);
    assert_eq!(due_names(&machine.state, 56 * DAY), ["www.photos.test"]);
    assert_eq!(due_names(&machine.state, 60 * DAY), ["photos.test"]);
    // What somebody gives is his to renew.
    put(&mut machine, &["photos.test", "*.photos.test"], true);
    assert_eq!(due_names(&machine.state, 80 * DAY), [""; 0]);
    begin(&mut machine, CertificateChange::Renew { domain: "photos.test".to_owned() });
    assert_eq!(due_names(&machine.state, 0), ["photos.test"]);
    begin(&mut machine, CertificateChange::Manual);
    assert_eq!(due_names(&machine.state, 80 * DAY), [""; 0]);
    assert!(machine.state.certificates["photos.test"].issued.is_some());
}

#[test]
fn both_hosts_of_a_bucket_get_a_certificate() {
    let mut machine = with_authority(Some("PEM"));
    let release = machine.state.apps.get_mut("photos").unwrap().releases.get_mut(&1).unwrap();
    let domain = Some("files.test".to_owned());
    release.manifest.bucket = Some(Bucket { domain, ..Bucket::default() });
    let expected = ["files.test", "photos.files.test", "photos.test"];
    assert_eq!(due_names(&machine.state, DAY), expected);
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
    for (wait, base) in waits.into_iter().zip([1, 5, 15, 60, 360, 1440, 1440]) {
        assert!((base..=base + base / 5).contains(&wait), "{wait} minutes for {base}");
    }
    assert!(fail(&mut machine, 2 * DAY) >= 2 * DAY);
    assert_eq!(due_names(&machine.state, 2 * DAY), ["www.photos.test"]);
    assert_eq!(due_names(&machine.state, 4 * DAY), [host]);
    begin(&mut machine, CertificateChange::Renew { domain: host.to_owned() });
    assert_eq!(due_names(&machine.state, DAY), [host]);
}

fn served_by<'a>(machine: &'a Machine, host: &str) -> &'a str {
    shown(host, &machine.state, DAY).unwrap().0
}

fn add(machine: &mut Machine, names: &[&str]) {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    let certificate = IssuedCertificate { names, until_ms: 30 * DAY, ..with_key() };
    begin(machine, CertificateChange::Add { certificate, key: String::new() });
}

#[test]
fn an_added_certificate_replaces_older_ones_for_every_name_that_it_covers() {
    let mut machine = cluster(&["east"]);
    add(&mut machine, &["a.test", "www.a.test"]);
    add(&mut machine, &["x.a.test", "b.test"]);
    add(&mut machine, &["*.a.test", "a.test"]);
    assert!(machine.state.certificates.keys().eq(["*.a.test", "x.a.test"]));
    for host in ["a.test", "www.a.test", "x.a.test"] {
        assert_eq!(served_by(&machine, host), "*.a.test");
    }
    assert_eq!(served_by(&machine, "b.test"), "x.a.test");
    // An automatic wildcard takes over only when the added certificate has expired.
    put(&mut machine, &["*.test"], false);
    assert_eq!(served_by(&machine, "b.test"), "x.a.test");
    assert_eq!(shown("b.test", &machine.state, 30 * DAY).unwrap().0, "*.test");
    begin(&mut machine, CertificateChange::Remove { domain: "b.test".to_owned() });
    assert!(!machine.state.certificates.contains_key("x.a.test"));
}

#[test]
fn an_expired_added_certificate_is_replaced_automatically() {
    let mut machine = with_authority(Some("PEM"));
    add(&mut machine, &["photos.test", "www.photos.test"]);
    assert_eq!(due_names(&machine.state, 29 * DAY), [""; 0]);
    assert_eq!(due_names(&machine.state, 30 * DAY), ["photos.test"]);
}

#[test]
fn companions_share_the_order_and_are_dropped_only_after_three_failures() {
    let (mut machine, domain) = (with_authority(Some("PEM")), "photos.test".to_owned());
    let order = |machine: &Machine, day| due(&machine.state, &Windows::new(), day * DAY).remove(0);
    assert_eq!(order(&machine, 1).optional, ["www.photos.test"]);
    let node = *machine.state.nodes.keys().next().unwrap();
    for role in [Role::Dns, Role::Cdn] {
        machine.state.roles.entry(role).or_default().owners.insert(node, Default::default());
    }
    assert_eq!(order(&machine, 1).optional, ["www.photos.test", "cdn.photos.test"]);

    put(&mut machine, &["photos.test", "www.photos.test"], false);
    let edge = order(&machine, 1);
    assert_eq!((edge.domain.as_str(), edge.is_implicit), ("cdn.photos.test", true));
    for _ in 0..3 {
        let renewal = order(&machine, 61);
        assert_eq!(
            [renewal.required, renewal.optional],
            [["www.photos.test"], ["cdn.photos.test"]]
        );
        let trouble = trouble(&domain, "no".to_owned(), 0, &machine.state, 60 * DAY);
        let failed = CertificateCommand::Failed { domain: domain.clone(), trouble };
        machine.done(Command::Certificates(failed));
    }
    assert_eq!(order(&machine, 61).optional, ["www.photos.test", "cdn.photos.test"]);
    begin(&mut machine, CertificateChange::Renew { domain: "www.photos.test".to_owned() });
    assert_eq!((order(&machine, 1).domain, order(&machine, 1).is_requested), (domain, true));
}

#[test]
fn the_separate_certificate_of_a_companion_is_merged_at_the_renewal() {
    let mut machine = with_authority(Some("PEM"));
    put(&mut machine, &["www.photos.test"], false);
    put(&mut machine, &["photos.test", "www.photos.test"], false);
    let issued = machine.state.certificates["photos.test"].issued.as_ref().unwrap();
    assert_eq!(merged_companions("photos.test", issued, &machine.state), ["www.photos.test"]);
}

#[test]
fn the_window_of_the_ca_moves_the_renewal() {
    let mut machine = with_authority(Some("PEM"));
    put(&mut machine, &["photos.test", "www.photos.test"], false);
    let version = machine.state.certificates["photos.test"].version;
    for start in [2, 70] {
        let window = schedule::Period { start_ms: start * DAY, end_ms: (start + 1) * DAY };
        let count = |day| due(&machine.state, &[(version, window)].into(), day * DAY).len();
        assert_eq!([count(start - 1), count(start + 1)], [0, 1]);
    }
}
