use super::*;
use crate::inherit::tests::cluster;

const LETS_ENCRYPT: Option<&str> = Some("https://acme-v02.api.letsencrypt.org/directory");

/// The messages of `ctl doctor`, and of `ctl dns check`, for the last domain.
fn messages(domains: &[(&str, &str, &[&str])], directory: Option<&str>) -> [Vec<String>; 2] {
    let (zones, stored) = cluster(domains);
    let check = ZoneCheck { zones: &zones, stored: &stored, directory };
    let zone = zones.last().unwrap();
    [check.current(zone), check.all(zone)]
        .map(|findings| findings.into_iter().map(|finding| finding.message).collect())
}

#[test]
fn caa_records_are_evaluated_as_a_ca_does() {
    let zerossl = Some("https://acme.zerossl.com/v2/DV90");
    let all = Some("shop.z.test, *.shop.z.test");
    for (text, directory, refused) in [
        ("@ MX 10 m.", LETS_ENCRYPT, None),
        ("@ CAA 0 iodef \"mailto:a@z.test\"", LETS_ENCRYPT, None),
        ("@ CAA 0 issue a.test\n@ CAA 0 ISSUE \"LetsEncrypt.org; x=y\"", LETS_ENCRYPT, None),
        ("@ CAA 0 issue a.test\nshop CAA 0 issue letsencrypt.org", LETS_ENCRYPT, None),
        ("@ CAA 0 issue sectigo.com", zerossl, None),
        ("@ CAA 0 issue ca.internal", Some("https://ca.internal:9000/acme"), None),
        ("@ CAA 0 issuewild \";\"", LETS_ENCRYPT, Some("*.shop.z.test")),
        (
            "@ CAA 0 issue a.test\n@ CAA 0 issuewild letsencrypt.org",
            LETS_ENCRYPT,
            Some("shop.z.test"),
        ),
        ("@ CAA 0 issue org", LETS_ENCRYPT, all),
        ("@ CAA 0 issue letsencrypt.org", zerossl, all),
        ("@ CAA 0 issue letsencrypt.org\n@ CAA 128 future x", LETS_ENCRYPT, all),
    ] {
        let [doctor, check] =
            messages(&[("z.test", text, &[]), ("shop.z.test", "", &["@", "*"])], directory);
        let hosts: Vec<_> = doctor.iter().filter_map(|it| it.split(" for ").nth(1)).collect();
        assert_eq!(hosts, Vec::from_iter(refused), "{text}");
        assert_eq!(doctor, check);
    }
}

#[test]
fn before_certificates_are_enabled_only_the_check_reports_caa() {
    let [doctor, check] = messages(&[("z.test", "@ CAA 0 issue other-ca.test", &[])], None);
    assert_eq!(doctor, [""; 0]);
    assert!(check[0].contains("CAA records of z.test do not allow"), "{check:?}");
}

#[test]
fn old_name_server_addresses_and_misleading_aliases_are_reported() {
    let text = "ns1 A 192.0.2.53\nns1 A 192.0.2.11\nns1 TXT x\nfine ALIAS @\n\
        blog ALIAS site.pages.test. ; rung:load-balancers\nm ALIAS mail\nmail A 192.0.2.25";
    let [doctor, _] = messages(&[("z.test", text, &["@"])], None);
    let expected = [
        "ns1.z.test has the old record A 192.0.2.53, which is ignored: that name server is now \
         at 192.0.2.11",
        "the ALIAS blog.z.test resolves to the load balancers, not to site.pages.test",
        "the ALIAS m.z.test resolves to the load balancers, not to mail.z.test",
    ];
    assert_eq!(doctor, expected);
}

#[test]
fn an_address_that_an_app_replaces_is_reported() {
    let parent = "shop A 192.0.2.1\nshop MX 10 shop\nmail.shop A 192.0.2.25";
    let [doctor, _] = messages(&[("z.test", parent, &[]), ("shop.z.test", "", &["@"])], None);
    let [message] = &doctor[..] else { panic!("{doctor:?}") };
    assert!(message.contains("shop.z.test A 192.0.2.1 of z.test is not served"), "{message}");
}
