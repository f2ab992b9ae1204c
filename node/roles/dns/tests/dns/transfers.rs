//! Zone transfers, with BIND's `dig` as the client. It verifies the signature of every message.

use std::collections::BTreeSet;
use std::process::Command;

use rung_api::{DnsRecord, TsigAlgorithm, TsigSecret};
use rung_dns::{DnsServer, LbTarget, NameServer, TransferKey, Transfers, Zone, Zones};
use rung_test_support::skipped;

/// In Base64, 30 zero bytes.
const SECRET: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const SOA: &str =
    "photos.test. 5 IN SOA ns1.photos.test. hostmaster.photos.test. 70 3600 600 604800 5";

fn has_no_dig() -> bool {
    skipped(Command::new("dig").arg("-v").output().err().map(|_| "dig is not installed"))
}

fn record(name: &str, kind: &str, data: &str) -> DnsRecord {
    DnsRecord { name: name.to_owned(), kind: kind.to_owned(), ttl: 60, data: data.to_owned() }
}

fn zone(apex: &str) -> Zone {
    let addresses = vec![[192, 0, 2, 53].into()];
    let mut zone = Zone::new(apex, vec![NameServer { name: format!("ns1.{apex}"), addresses }]);
    let target = |(address, dc): (&str, &str)| LbTarget {
        address: address.parse().unwrap(),
        dc: dc.to_owned(),
    };
    let targets = [("192.0.2.1", "east"), ("192.0.2.2", "west"), ("2001:db8::1", "east")];
    (zone.serial, zone.targets) = (70, targets.map(target).to_vec());
    zone
}

/// Serves zones with a key for each algorithm, named like it, and one only for `other.test`.
fn serve(zones: Vec<Zone>) -> DnsServer {
    let key = |name: &str, algorithm, domains: &[&str]| TransferKey {
        name: name.to_owned(),
        algorithm,
        secret: TsigSecret(vec![0; 30]),
        domains: domains.iter().map(|domain| (*domain).to_owned()).collect(),
    };
    let mut keys = TsigAlgorithm::ALL.map(|it| key(it.name(), it, &[])).to_vec();
    keys.push(key("key.other.test", TsigAlgorithm::HmacSha256, &["other.test"]));
    let transfers = Transfers { keys, zones: zones.clone() };
    let server = DnsServer::start(super::config()).unwrap();
    server.update(Zones { zones, transfers, ..Zones::default() }).unwrap();
    server
}

fn dig(server: &DnsServer, arguments: &str) -> String {
    let port = server.local_addr().port().to_string();
    let mut command = Command::new("dig");
    command.args(["-r", "@127.0.0.1", "-p", &port, "+tries=1", "+time=10", "+comments"]);
    let output = command.args(arguments.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn signed(server: &DnsServer, arguments: &str) -> String {
    signed_with(server, "hmac-sha256:hmac-sha256", arguments)
}

fn signed_with(server: &DnsServer, key: &str, arguments: &str) -> String {
    let output = dig(server, &format!("-y {key}:{SECRET} {arguments}"));
    assert!(output.contains("TSIG") && output.contains("NOERROR 0"), "{output}");
    assert!(!output.contains("verify") && !output.contains("validated"), "{output}");
    output
}

fn records(output: &str) -> Vec<String> {
    let lines = output.lines().filter(|line| !line.starts_with(';'));
    let lines = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| line.contains(" IN ")).collect()
}

#[test]
fn a_transfer_has_every_record_and_all_load_balancers() {
    if has_no_dig() {
        return;
    }
    let mut photos = zone("photos.test");
    photos.names = ["@", "www", "*.preview"].map(str::to_owned).to_vec();
    photos.records = vec![
        record("@", "MX", "10 mail.photos.test."),
        record("www", "CNAME", "elsewhere.example."),
        record("_sip._tcp", "SRV", "1 2 5060 mail.photos.test."),
        record("lab", "NS", "ns.lab.photos.test."),
        record("ns.lab", "A", "192.0.2.99"),
        record("hidden.lab", "TXT", "\"below a delegation\""),
        record("hidden.eu", "TXT", "\"in another zone\""),
    ];
    let server = serve(vec![photos, zone("eu.photos.test"), zone("other.test")]);
    let expected = BTreeSet::from(
        [
            "photos.test. 300 IN NS ns1.photos.test.",
            "photos.test. 5 IN A 192.0.2.1",
            "photos.test. 5 IN A 192.0.2.2",
            "photos.test. 5 IN AAAA 2001:db8::1",
            "photos.test. 60 IN MX 10 mail.photos.test.",
            "ns1.photos.test. 300 IN A 192.0.2.53",
            "www.photos.test. 60 IN CNAME elsewhere.example.",
            "*.preview.photos.test. 5 IN A 192.0.2.1",
            "*.preview.photos.test. 5 IN A 192.0.2.2",
            "*.preview.photos.test. 5 IN AAAA 2001:db8::1",
            "_sip._tcp.photos.test. 60 IN SRV 1 2 5060 mail.photos.test.",
            "lab.photos.test. 60 IN NS ns.lab.photos.test.",
            "ns.lab.photos.test. 60 IN A 192.0.2.99",
            "eu.photos.test. 300 IN NS ns1.eu.photos.test.",
            "ns1.eu.photos.test. 300 IN A 192.0.2.53",
        ]
        .map(str::to_owned),
    );
    for algorithm in TsigAlgorithm::ALL.map(TsigAlgorithm::name) {
        let key = format!("{algorithm}:{}", algorithm.to_uppercase());
        let all = records(&signed_with(&server, &key, "photos.test AXFR"));
        let [first, between @ .., last] = &all[..] else { panic!("{all:?}") };
        assert_eq!((first.as_str(), last.as_str()), (SOA, SOA));
        assert_eq!(between.iter().cloned().collect::<BTreeSet<_>>(), expected);
        assert_eq!(between.len(), expected.len());
    }
}

#[test]
fn a_large_zone_takes_several_signed_messages() {
    if has_no_dig() {
        return;
    }
    let mut photos = zone("photos.test");
    let text = format!("\"{}\"", "x".repeat(120));
    photos.records = (0..2000).map(|n| record(&format!("r{n}"), "TXT", &text)).collect();
    photos.weights = [("east".to_owned(), 1), ("west".to_owned(), 0)].into();
    let output = signed(&serve(vec![photos]), "photos.test AXFR");
    assert!(output.matches("NOERROR 0").count() > 10, "one signature for each message");
    assert_eq!(records(&output).iter().filter(|line| line.ends_with(&text)).count(), 2000);
    assert!(!output.contains("192.0.2.2"), "west has the weight 0");
}

#[test]
fn a_secondary_can_poll_with_signed_soa_and_ixfr_queries() {
    if has_no_dig() {
        return;
    }
    let server = serve(vec![zone("photos.test")]);
    for query in ["SOA", "SOA +tcp", "SOA +noedns", "IXFR=70", "IXFR=71", "IXFR=69 +notcp"] {
        assert_eq!(records(&signed(&server, &format!("photos.test {query}"))), [SOA], "{query}");
    }
    let full = records(&signed(&server, "photos.test AXFR"));
    assert_eq!(records(&signed(&server, "photos.test IXFR=69")), full);
}

#[test]
fn a_transfer_without_a_valid_key_is_refused() {
    if has_no_dig() {
        return;
    }
    let server = serve(vec![zone("photos.test"), zone("other.test")]);
    let wrong = SECRET.replace('A', "B");
    for (arguments, error) in [
        ("photos.test AXFR".to_owned(), "REFUSED"),
        ("photos.test IXFR=1".to_owned(), "REFUSED"),
        (format!("-y hmac-sha256:hmac-sha256:{wrong} photos.test AXFR"), "BADSIG"),
        (format!("-y hmac-sha256:unknown:{SECRET} photos.test AXFR"), "BADKEY"),
        (format!("-y hmac-sha512:hmac-sha256:{SECRET} photos.test AXFR"), "BADKEY"),
        (format!("-y hmac-sha256:key.other.test:{SECRET} photos.test AXFR"), "REFUSED"),
        (format!("-y hmac-sha256:hmac-sha256:{SECRET} www.photos.test AXFR"), "NOTAUTH"),
    ] {
        let output = dig(&server, &arguments);
        assert!(output.contains(error) && records(&output).is_empty(), "{output}");
    }
    let allowed = signed_with(&server, "hmac-sha256:key.other.test", "other.test AXFR");
    assert!(records(&allowed).len() > 2, "{allowed}");
}
