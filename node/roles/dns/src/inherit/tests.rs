use std::time::Duration;

use super::*;
use crate::snapshot::{Found, Holds};
use crate::{CookieSecret, NameServer, Snapshot, Zones, name, read_zone_file};

/// The zones of domains that have these files and these app names.
pub(crate) fn cluster(
    domains: &[(&str, &str, &[&str])],
) -> (Vec<Zone>, BTreeMap<String, Vec<DnsRecord>>) {
    let read = |apex: &str, text| read_zone_file(text, Some(apex)).unwrap().records;
    let mut stored: BTreeMap<_, _> =
        domains.iter().map(|(apex, text, _)| ((*apex).to_owned(), read(apex, text))).collect();
    stored.retain(|_, records| !records.is_empty());
    let zone = |(apex, text, names): &(&str, &str, &[&str])| {
        let addresses = vec![[192, 0, 2, 11].into()];
        let mut zone =
            Zone::new(*apex, vec![NameServer { name: format!("ns1.{apex}"), addresses }]);
        zone.names = names.iter().map(|name| (*name).to_owned()).collect();
        zone.records = read_zone_file(text, Some(apex)).unwrap().records;
        inherit_records(&mut zone, &stored);
        zone
    };
    (domains.iter().map(zone).collect(), stored)
}

/// Checks what each name in `z.test` has: `app` for the load balancers, and its records' data.
fn assert_served(domains: &[(&str, &str, &[&str])], expected: &[(&str, &str)]) {
    let zones = Zones { zones: cluster(domains).0, ..Zones::default() };
    let snapshot = Snapshot::new(zones, CookieSecret::random(), Duration::ZERO).unwrap();
    for (short, expected) in expected {
        let mut found = Vec::new();
        let wire = name::from_text(&absolute(short, "z.test")).unwrap();
        if let Found::Present(_, holds, own) = snapshot.find(&wire) {
            if holds == Holds::Balancers && !own.is_some_and(|own| own.has_addresses()) {
                found.push("app".to_owned());
            }
            let sets = own.into_iter().flat_map(|own| own.sets.values());
            found.extend(sets.flat_map(|set| &set.data).map(ToString::to_string));
        }
        assert_eq!(found.join(", "), *expected, "{short}");
    }
}

#[test]
fn an_app_on_a_subdomain_keeps_the_records_at_and_below_it() {
    let parent = "shop MX 10 m.\nshop A 192.0.2.1\nshop TXT old\nk._domainkey.shop TXT key\n\
        www.shop CNAME old.\nmail.shop A 192.0.2.25\nlists.shop MX 20 m.\nworkshop MX 30 m.";
    assert_served(
        &[("z.test", parent, &[]), ("shop.z.test", "@ TXT new", &["@", "www", "*"])],
        &[
            ("shop", "app, 10 m., new"),
            ("k._domainkey.shop", "key"),
            ("www.shop", "app"),
            ("mail.shop", "192.0.2.25"),
            ("lists.shop", "app, 20 m."),
            ("other.shop", "app"),
            ("workshop", "30 m."),
        ],
    );
}

#[test]
fn wildcard_records_still_match_the_names_of_apps_and_buckets() {
    let parent = "* MX 10 m.\n* A 192.0.2.1\nown TXT x";
    let names = &["@", "www", "files", "photos.files", "*.preview", "own"];
    assert_served(
        &[("z.test", parent, names), ("shop.eu.z.test", "", &["@", "www"])],
        &[
            ("@", "app"),
            ("www", "app, 10 m."),
            ("files", "app, 10 m."),
            ("photos.files", "app, 10 m."),
            ("preview", "192.0.2.1, 10 m."),
            ("a.preview", "app, 10 m."),
            ("own", "app, x"),
            ("shop.eu", "app, 10 m."),
            ("www.shop.eu", "app, 10 m."),
            ("a.shop.eu", "192.0.2.1, 10 m."),
        ],
    );
    assert_served(
        &[("z.test", "*.shop MX 10 m.", &[]), ("shop.z.test", "", &["@", "www"])],
        &[("shop", "app"), ("www.shop", "app, 10 m."), ("a.shop", "10 m.")],
    );
}

#[test]
fn an_inherited_record_does_not_take_the_name_above_it_from_an_app() {
    let parent = "_dmarc.eu.shop TXT policy\n_dmarc.mail.shop TXT x\nmail.shop A 192.0.2.25";
    assert_served(
        &[("z.test", parent, &[]), ("shop.z.test", "", &["@", "*"])],
        &[("eu.shop", "app"), ("_dmarc.eu.shop", "policy"), ("mail.shop", "192.0.2.25")],
    );
}

#[test]
fn an_invalid_stored_name_does_not_stop_zone_updates() {
    let (mut zones, _) = cluster(&[("shop.z.test", "", &["@", "*"])]);
    let (name, kind) = ("a.*.shop".to_owned(), "TXT".to_owned());
    let record = DnsRecord { name, kind, ttl: 60, data: "x".to_owned() };
    inherit_records(&mut zones[0], &[("z.test".to_owned(), vec![record])].into());
    let zones = Zones { zones, ..Zones::default() };
    Snapshot::new(zones, CookieSecret::random(), Duration::ZERO).unwrap();
}

#[test]
fn a_delegated_zone_inherits_nothing() {
    let parent = "shop NS ns.other.test.\nstale.shop TXT x\n* MX 10 m.";
    assert_served(
        &[("z.test", parent, &[]), ("shop.z.test", "", &["@"])],
        &[("shop", "app"), ("stale.shop", "")],
    );
}
