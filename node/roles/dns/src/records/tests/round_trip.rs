//! Exports import to the same records, and stored records mean the same to every release.

use hickory_proto::rr::{RData, RecordType};
use hickory_proto::serialize::binary::BinEncodable;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const APEX: &str = "photos.test";

/// The data that a release before format 11 serves for a stored record.
fn served_by_older_node(record: &DnsRecord) -> Vec<u8> {
    let kind: RecordType = record.kind.replace(ALIAS, "ANAME").parse().unwrap();
    RData::try_from_str(kind, &record.data).unwrap().to_bytes().unwrap()
}

fn served(record: &DnsRecord) -> Vec<u8> {
    compile(record).unwrap().1.to_bytes().unwrap()
}

#[test]
fn records_of_earlier_releases_keep_their_data_and_import_without_a_change() {
    let record = |(name, kind, data): (&str, &str, &str)| DnsRecord {
        name: name.to_owned(),
        kind: kind.to_owned(),
        ttl: 1,
        data: data.to_owned(),
    };
    let records = [
        ("@", "ALIAS", "outside.test."),
        ("@", "HTTPS", "1 . alpn=h3,h2, ipv4hint=192.0.2.1,"),
        ("a", "CNAME", "bücher.test."),
        ("b", "CNAME", "_Key.other.test."),
        ("c", "TXT", r#""tab\009" "BB\\""#),
    ]
    .map(record);
    for record in &records {
        assert_eq!(served(record), served_by_older_node(record));
    }
    let domains = BTreeMap::from([(APEX.to_owned(), records.to_vec())]);
    let existing = Existing { domains: &domains, hosts: &[] };
    let export = write_zone_file(APEX, &[], 1, &records);
    assert_eq!(existing.read(&export, None).unwrap().records, records);
    let older_export = export.replace(BALANCER_MARK, "");
    assert_eq!(existing.read(&older_export, None).unwrap().records, records);
}

#[test]
fn data_without_a_plain_form_is_stored_in_the_generic_one() {
    for (kind, data) in [("TXT", r#""\200\010""#), ("CNAME", "my_host.other.test.")] {
        let record = read_record(APEX, "a", kind, 60, data).unwrap();
        assert_eq!(readable(&record).data, data);
        assert!(record.is_generic());
    }
    let record = read_record(APEX, "a", "TXT", 60, &"é".repeat(200)).unwrap();
    assert!(!record.is_generic());
}

fn escaped(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\{byte:03}")).collect()
}

/// The type and data of a valid record.
fn valid_data() -> impl Strategy<Value = (&'static str, String)> {
    let host = || r"(@|[a-z_][a-zA-Z0-9_-]{0,6}(\.other\.test\.)?|bücher\.|a\\\.b|\\200)";
    let string = || {
        let binary = prop::collection::vec(any::<u8>(), 0..20).prop_map(|bytes| escaped(&bytes));
        prop_oneof![binary, r#"([a-z ;()@$é]|\\"|\\\\){0,20}"#].prop_map(|it| format!("\"{it}\""))
    };
    prop_oneof![
        any::<std::net::Ipv6Addr>().prop_map(|address| ("AAAA", address.to_string())),
        host().prop_map(|host| ("CNAME", host)),
        host().prop_map(|host| ("ALIAS", host)),
        host().prop_map(|host| ("NS", host)),
        (any::<u16>(), host()).prop_map(|(rank, host)| ("MX", format!("{rank} {host}"))),
        host().prop_map(|host| ("SRV", format!("1 2 3 {host}"))),
        prop::collection::vec(string(), 1..4).prop_map(|parts| ("TXT", parts.join(" "))),
        "[aé; ]{200,600}".prop_map(|text| ("TXT", text)),
        string().prop_map(|value| ("CAA", format!("128 issue {value}"))),
        (string(), string()).prop_map(|(cpu, os)| ("HINFO", format!("{cpu} {os}"))),
        (string(), host()).prop_map(|(rule, to)| ("NAPTR", format!("1 2 u s {rule} {to}"))),
        (host(), string()).prop_map(|(to, value)| ("HTTPS", format!("1 {to} key9={value} port=1"))),
        "([0-9A-F]{2}){1,32}".prop_map(|hex| ("TLSA", format!("3 1 1 {hex}"))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn an_export_imports_to_the_same_records(
        entries in prop::collection::vec((r"(\*\.|_a\.|A-)?", 0..4_u32, valid_data()), 0..12),
    ) {
        let mut records = Vec::new();
        for (number, (prefix, ttl, (kind, data))) in entries.iter().enumerate() {
            let record = read_record(APEX, &format!("{prefix}{number}"), kind, *ttl, data).unwrap();
            if !record.is_generic() {
                prop_assert_eq!(served_by_older_node(&record), served(&record));
            }
            records.push(record);
        }
        records.sort();
        let export = write_zone_file(APEX, &[format!("ns1.{APEX}")], 1, &records);
        prop_assert_eq!(read_zone_file(&export, None).unwrap().records, records);
    }

    #[test]
    fn any_bytes_of_a_string_are_served_as_written(
        bytes in prop::collection::vec(any::<u8>(), 0..255),
    ) {
        let record = read_record(APEX, "a", "TXT", 1, &format!("\"{}\"", escaped(&bytes))).unwrap();
        prop_assert_eq!(&served(&record)[1..], &bytes[..]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        cases: 5000,
        ..Default::default()
    })]

    #[test]
    fn arbitrary_input_is_refused_or_round_trips(
        name in r"(@|www|\*|a\\.b| )( [0-9]{1,4})?( IN)?",
        kind in "TXT|MX|CAA|SRV|HINFO|A|HTTPS|CNAME|CERT|CSYNC|OPENPGPKEY|SSHFP",
        data in r#"( ([012]|\\# [1-4] (0[0-3]|c0){1,4}|alpn=[a,\\]{0,3}|[a0"\\;().=é@$]{1,6})){1,4}"#,
    ) {
        if let Ok(file) = read_zone_file(&format!("{name} {kind}{data}"), Some(APEX)) {
            let export = write_zone_file(APEX, &[], 1, &file.records);
            prop_assert_eq!(read_zone_file(&export, None).unwrap().records, file.records);
        }
    }
}
