//! Each rule of the protocol by example.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinEncodable;
use proptest::prelude::*;

mod oracle;
mod own;

use super::*;
use crate::cookie::CookieSecret;
use crate::locations::Locations;
use crate::slow::Asked;
use crate::zones::{FarTargets, LbTarget, NameServer, Zone, Zones};

fn target(address: &str, dc: &str) -> LbTarget {
    LbTarget { address: address.parse().unwrap(), dc: dc.to_owned() }
}

fn photos() -> Zone {
    let server = |name: &str, addresses: &[&str]| NameServer {
        name: name.to_owned(),
        addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
    };
    let servers = vec![
        server("ns1.photos.test", &["192.0.2.53", "2001:db8::53"]),
        server("ns2.photos.test", &["198.51.100.53"]),
        server("ns.elsewhere.example", &["203.0.113.53"]),
    ];
    let mut zone = Zone::new("photos.test", servers);
    zone.serial = 7;
    zone.names = ["@", "www", "cdn", "*.preview"].map(str::to_owned).to_vec();
    zone.targets = vec![
        target("192.0.2.1", "east"),
        target("192.0.2.2", "east"),
        target("198.51.100.1", "west"),
        target("2001:db8::1", "east"),
    ];
    zone.edges = vec![target("192.0.2.8", "east"), target("198.51.100.8", "west")];
    zone
}

fn locations() -> Locations {
    let order = |first: &str, then: &str| vec![first.to_owned(), then.to_owned()];
    Locations {
        default: order("east", "west"),
        entries: vec![
            ("10.20.0.0/16".parse().unwrap(), order("west", "east")),
            ("2001:db8:20::/48".parse().unwrap(), order("west", "east")),
        ],
        geo: None,
    }
}

fn snapshot(zones: Vec<Zone>) -> Snapshot {
    let zones = Zones { version: 1, zones, locations: locations(), ..Zones::default() };
    let secret = CookieSecret { current: [9; 16], previous: None };
    Snapshot::new(zones, secret, Duration::from_secs(10)).unwrap()
}

fn asker(transport: Transport) -> Asker {
    Asker { address: "203.0.113.9".parse().unwrap(), transport, now: 1_000_000, ticket: 0 }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(0x1234, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn with_options(mut message: Message, options: Vec<EdnsOption>) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    options.into_iter().for_each(|option| edns.options_mut().insert(option));
    message.set_edns(edns);
    message
}

fn ask_over(transport: Transport, snapshot: &Snapshot, query: &Message) -> Message {
    let bytes = respond(snapshot, &query.to_vec().unwrap(), &asker(transport)).unwrap();
    Message::from_vec(&bytes).unwrap()
}

fn ask(snapshot: &Snapshot, query: &Message) -> Message {
    ask_over(Transport::Udp, snapshot, query)
}

fn addresses(records: &[Record]) -> Vec<String> {
    let text = |record: &Record| match &record.data {
        RData::A(a) => Some(a.to_string()),
        RData::AAAA(aaaa) => Some(aaaa.to_string()),
        _ => None,
    };
    records.iter().filter_map(text).collect()
}

fn soa_of(answer: &Message) -> (String, u32, u32) {
    assert_eq!(answer.authorities.len(), 1, "{answer}");
    let record = &answer.authorities[0];
    let RData::SOA(soa) = &record.data else { panic!("no SOA: {answer}") };
    (record.name.to_string(), record.ttl, soa.serial)
}

#[test]
fn addresses_come_with_their_ttl_and_the_near_data_center_first() {
    let snapshot = snapshot(vec![photos()]);
    for name in ["photos.test.", "www.photos.test.", "x.preview.photos.test."] {
        let answer = ask(&snapshot, &query(name, RecordType::A));
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
        assert!(answer.metadata.authoritative);
        assert!(answer.metadata.recursion_desired && !answer.metadata.recursion_available);
        assert_eq!(addresses(&answer.answers), ["192.0.2.1", "192.0.2.2", "198.51.100.1"]);
        assert!(answer.answers.iter().all(|r| r.ttl == 5 && r.name.to_string() == name));
    }
    let answer = ask(&snapshot, &query("photos.test.", RecordType::AAAA));
    assert_eq!(addresses(&answer.answers), ["2001:db8::1"]);
}

#[test]
fn a_client_gets_the_nearest_live_edge() {
    let edges = |zone: &Zone, subnet: &str| {
        let subnet = EdnsOption::Subnet(subnet.parse().unwrap());
        let query = with_options(query("cdn.photos.test.", RecordType::A), vec![subnet]);
        addresses(&ask(&snapshot(vec![zone.clone()]), &query).answers)
    };
    let mut zone = photos();
    assert_eq!(edges(&zone, "10.20.1.0/24"), ["198.51.100.8"]);
    assert_eq!(edges(&zone, "10.99.1.0/24"), ["192.0.2.8", "198.51.100.8"]);
    zone.weights.insert("east".to_owned(), 100);
    assert_eq!(edges(&zone, "10.20.1.0/24"), ["198.51.100.8"], "weights apply to load balancers");
    zone.edges.pop();
    assert_eq!(edges(&zone, "10.20.1.0/24"), ["192.0.2.8"]);
}

#[test]
fn the_case_of_the_question_comes_back() {
    let snapshot = snapshot(vec![photos()]);
    for kind in [RecordType::A, RecordType::TXT, RecordType::SOA, RecordType::NS] {
        let bytes = query("PhOtOs.TeSt.", kind).to_vec().unwrap();
        let answer = respond(&snapshot, &bytes, &asker(Transport::Udp)).unwrap();
        assert_eq!(answer[12..29], bytes[12..29], "{kind}");
        let answer = Message::from_vec(&answer).unwrap();
        let owner = &answer.answers.iter().chain(&answer.authorities).next().unwrap().name;
        assert!(owner.eq_case(&answer.queries[0].name), "{kind}: {owner}");
    }
}

#[test]
fn other_types_of_a_name_have_no_data_and_unknown_names_do_not_exist() {
    let snapshot = snapshot(vec![photos()]);
    let absent = [
        ("photos.test.", RecordType::TXT, ResponseCode::NoError),
        ("www.photos.test.", RecordType::CAA, ResponseCode::NoError),
        ("www.photos.test.", RecordType::HTTPS, ResponseCode::NoError),
        ("www.photos.test.", RecordType::CNAME, ResponseCode::NoError),
        ("www.photos.test.", RecordType::NS, ResponseCode::NoError),
        ("www.photos.test.", RecordType::SOA, ResponseCode::NoError),
        ("www.photos.test.", RecordType::Unknown(65280), ResponseCode::NoError),
        ("preview.photos.test.", RecordType::A, ResponseCode::NoError),
        ("ns2.photos.test.", RecordType::AAAA, ResponseCode::NoError),
        ("nope.photos.test.", RecordType::A, ResponseCode::NXDomain),
        ("nope.photos.test.", RecordType::ANY, ResponseCode::NXDomain),
        ("a.b.c.www.photos.test.", RecordType::NS, ResponseCode::NXDomain),
    ];
    for (name, kind, code) in absent {
        let answer = ask(&snapshot, &query(name, kind));
        assert_eq!(answer.metadata.response_code, code, "{name} {kind}");
        assert!(answer.metadata.authoritative && answer.answers.is_empty());
        assert_eq!(soa_of(&answer), ("photos.test.".to_owned(), 5, 7), "{name} {kind}");
    }
}

#[test]
fn the_apex_has_its_name_servers_with_addresses_and_its_soa() {
    let snapshot = snapshot(vec![photos()]);
    let answer = ask(&snapshot, &query("photos.test.", RecordType::NS));
    assert_eq!(answer.answers.len(), 3);
    let glue = ["192.0.2.53", "2001:db8::53", "198.51.100.53"];
    assert_eq!(addresses(&answer.additionals), glue, "no addresses for a foreign name");
    let answer = ask(&snapshot, &query("photos.test.", RecordType::SOA));
    let RData::SOA(soa) = &answer.answers[0].data else { panic!("{answer}") };
    assert_eq!(soa.mname.to_string(), "ns1.photos.test.");
    assert_eq!(soa.rname.to_string(), "hostmaster.photos.test.");
    assert_eq!((soa.serial, soa.minimum), (7, 5));
    let answer = ask(&snapshot, &query("ns1.photos.test.", RecordType::A));
    assert_eq!(addresses(&answer.answers), ["192.0.2.53"]);
}

#[test]
fn foreign_names_classes_and_transfers_are_refused() {
    let snapshot = snapshot(vec![photos()]);
    let refused = [
        query("example.com.", RecordType::A),
        query("example.com.", RecordType::NS),
        query(".", RecordType::NS),
        query("photos.test.", RecordType::AXFR),
        query("photos.test.", RecordType::IXFR),
    ];
    let mut chaos = query("version.bind.", RecordType::TXT);
    chaos.queries[0].set_query_class(DNSClass::CH);
    let mut any_class = query("photos.test.", RecordType::A);
    any_class.queries[0].set_query_class(DNSClass::ANY);
    for message in refused.iter().chain([&chaos, &any_class]) {
        let answer = ask_over(Transport::Tcp, &snapshot, message);
        assert_eq!(answer.metadata.response_code, ResponseCode::Refused, "{message}");
        assert!(!answer.metadata.authoritative && answer.all_sections().next().is_none());
    }
}

#[test]
fn any_gets_one_small_record() {
    let snapshot = snapshot(vec![photos()]);
    let answer = ask(&snapshot, &query("www.photos.test.", RecordType::ANY));
    assert_eq!(answer.answers.len(), 1);
    let RData::HINFO(hinfo) = &answer.answers[0].data else { panic!("{answer}") };
    assert_eq!((&*hinfo.cpu, &*hinfo.os), (&b"RFC8482"[..], &b""[..]));
}

#[test]
fn malformed_queries_get_a_format_error_and_responses_nothing() {
    let snapshot = snapshot(vec![photos()]);
    let udp = asker(Transport::Udp);
    let code = |bytes: &[u8]| {
        let answer = respond(&snapshot, bytes, &udp)?;
        let message = Message::from_vec(&answer).unwrap();
        assert_eq!(message.metadata.message_type, MessageType::Response);
        assert_eq!(answer[..2], bytes[..2], "the id comes back");
        Some(message.metadata.response_code)
    };
    let good = query("photos.test.", RecordType::A).to_vec().unwrap();
    let changed = |at: usize, byte: u8| {
        let mut bytes = good.clone();
        bytes[at] = byte;
        bytes
    };
    assert_eq!(code(&good[..11]), None, "shorter than a header");
    assert_eq!(code(&changed(2, 0x81)), None, "a response");
    assert_eq!(code(&good[..20]), Some(ResponseCode::FormErr), "cut in the name");
    assert_eq!(code(&[&good[..], b"x"].concat()), Some(ResponseCode::FormErr), "trailing bytes");
    assert_eq!(code(&changed(5, 0)), Some(ResponseCode::FormErr), "no question");
    assert_eq!(code(&changed(5, 2)), Some(ResponseCode::FormErr), "one question too few");
    let mut two = query("photos.test.", RecordType::A);
    two.add_query(two.queries[0].clone());
    assert_eq!(code(&two.to_vec().unwrap()), Some(ResponseCode::FormErr), "two questions");
    assert_eq!(code(&changed(12, 0xC0)), Some(ResponseCode::FormErr), "a pointer as name");
    let mut with_answer = query("photos.test.", RecordType::A);
    with_answer.add_answer(Record::from_rdata(
        Name::root(),
        0,
        RData::A(Ipv4Addr::LOCALHOST.into()),
    ));
    assert_eq!(code(&with_answer.to_vec().unwrap()), Some(ResponseCode::FormErr));
    for opcode in [1u8, 2, 4, 5, 6, 15] {
        let answer = respond(&snapshot, &changed(2, opcode << 3), &udp).unwrap();
        assert_eq!(answer[2] >> 3 & 15, opcode, "the opcode comes back");
        assert_eq!(answer[3] & 15, 4, "NOTIMP for opcode {opcode}");
    }
}

#[test]
fn extra_records_in_a_query_do_not_change_its_answer() {
    let snapshot = snapshot(vec![photos()]);
    let mut message = query("www.photos.test.", RecordType::A);
    let record = Record::from_rdata(Name::root(), 0, RData::A(Ipv4Addr::LOCALHOST.into()));
    message.add_additional(record);
    let answer = ask(&snapshot, &message);
    assert_eq!(addresses(&answer.answers), ["192.0.2.1", "192.0.2.2", "198.51.100.1"]);
}

#[test]
fn a_signed_query_gets_notauth_since_we_know_no_key() {
    let snapshot = snapshot(vec![photos()]);
    let mut bytes = query("www.photos.test.", RecordType::A).to_vec().unwrap();
    bytes[11] = 1;
    bytes.extend_from_slice(b"\x01k\0\0\xfa\0\xff\0\0\0\0\0\x19\x0bhmac-sha256\0");
    bytes.extend_from_slice(&[0, 0, 0, 0, 0, 1, 0, 5, 0, 0, 0x12, 0x34]);
    let answer = respond(&snapshot, &bytes, &asker(Transport::Udp)).unwrap();
    assert!(matches!(answer[3] & 15, 1 | 9), "{answer:?}");
}

#[test]
fn an_unknown_edns_version_gets_badvers_with_ours() {
    let snapshot = snapshot(vec![photos()]);
    let mut message = with_options(query("photos.test.", RecordType::A), Vec::new());
    message.edns.as_mut().unwrap().set_version(1);
    let answer = ask(&snapshot, &message);
    assert_eq!(u16::from(answer.metadata.response_code), 16);
    assert_eq!(answer.edns.as_ref().unwrap().version(), 0);
    assert!(answer.answers.is_empty());
}

#[test]
fn edns_is_answered_with_our_payload_and_the_dnssec_bit() {
    let snapshot = snapshot(vec![photos()]);
    for name in ["photos.test.", "nope.photos.test.", "example.com."] {
        for kind in [RecordType::A, RecordType::NS] {
            let mut message = with_options(query(name, kind), Vec::new());
            message.edns.as_mut().unwrap().set_dnssec_ok(true).set_max_payload(4096);
            let edns = ask(&snapshot, &message).edns.unwrap();
            assert_eq!((edns.max_payload(), edns.version()), (1232, 0));
            assert!(edns.flags().dnssec_ok);
            assert!(ask(&snapshot, &query(name, kind)).edns.is_none(), "only when asked");
        }
    }
}

fn subnet_of(answer: &Message) -> Option<ClientSubnet> {
    match answer.edns.as_ref()?.option(EdnsCode::Subnet)? {
        EdnsOption::Subnet(subnet) => Some(*subnet),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_client_subnet_decides_the_location_and_comes_back_with_its_scope() {
    let snapshot = snapshot(vec![photos()]);
    let with_subnet = |address: &str, source: u8, name: &str, kind: RecordType| {
        let subnet = ClientSubnet::new(address.parse().unwrap(), source, 0);
        ask(&snapshot, &with_options(query(name, kind), vec![EdnsOption::Subnet(subnet)]))
    };
    let only_west = ["198.51.100.1"];
    let answer = with_subnet("10.20.30.0", 24, "photos.test.", RecordType::A);
    assert_eq!(addresses(&answer.answers), only_west);
    let scope = subnet_of(&answer).unwrap();
    assert_eq!((scope.source_prefix(), scope.scope_prefix()), (24, 16));
    let answer = with_subnet("2001:db8:20::", 56, "photos.test.", RecordType::A);
    assert_eq!(addresses(&answer.answers), only_west);
    assert_eq!(subnet_of(&answer).unwrap().scope_prefix(), 48);
    let answer = with_subnet("10.21.0.0", 16, "photos.test.", RecordType::A);
    assert_eq!(addresses(&answer.answers)[0], "192.0.2.1");
    assert_eq!(subnet_of(&answer).unwrap().scope_prefix(), 16, "its neighbour differs");
    // What does not depend on the location holds everywhere.
    for (name, kind) in [
        ("photos.test.", RecordType::AAAA),
        ("photos.test.", RecordType::TXT),
        ("nope.photos.test.", RecordType::A),
        ("photos.test.", RecordType::NS),
    ] {
        let answer = with_subnet("10.20.30.0", 24, name, kind);
        assert_eq!(subnet_of(&answer).unwrap().scope_prefix(), 0, "{name} {kind}");
    }
    let answer = with_subnet("0.0.0.0", 0, "photos.test.", RecordType::A);
    assert_eq!(subnet_of(&answer).unwrap().scope_prefix(), 0, "the client wants no location");
}

#[test]
fn a_located_client_gets_one_data_center_and_fails_over_in_its_order() {
    let response = |order: &[&str], lost: &str, subnet: &str| {
        let mut zone = photos();
        zone.targets.push(target("203.0.113.1", "south"));
        zone.targets.retain(|target| target.dc != lost);
        let order = order.iter().map(|dc| (*dc).to_owned()).collect();
        let entries = vec![("10.20.0.0/16".parse().unwrap(), order)];
        let locations = Locations { default: vec!["west".to_owned()], entries, geo: None };
        let zones = Zones { zones: vec![zone], locations, ..Zones::default() };
        let snapshot = Snapshot::new(zones, CookieSecret::random(), Duration::ZERO).unwrap();
        let subnet = EdnsOption::Subnet(ClientSubnet::new(subnet.parse().unwrap(), 24, 0));
        let answer =
            ask(&snapshot, &with_options(query("photos.test.", RecordType::A), vec![subnet]));
        (addresses(&answer.answers).join(" "), subnet_of(&answer).unwrap().scope_prefix())
    };
    let all = "198.51.100.1 192.0.2.1 192.0.2.2 203.0.113.1";
    assert_eq!(response(&["west"], "", "10.21.0.0"), (all.to_owned(), 16));
    // The name server's own data center is no exception.
    assert_eq!(response(&["west"], "", "10.20.0.0"), ("198.51.100.1".to_owned(), 16));
    assert_eq!(response(&["west", "south"], "west", "10.20.0.0"), ("203.0.113.1".to_owned(), 16));
    let remaining = "192.0.2.1 192.0.2.2 203.0.113.1";
    assert_eq!(response(&["west"], "west", "10.20.0.0"), (remaining.to_owned(), 0));
}

#[test]
fn malformed_options_get_a_format_error_that_still_has_edns() {
    let snapshot = snapshot(vec![photos()]);
    for (code, data) in [
        (10, vec![1; 7]),
        (10, vec![1; 12]),
        (10, vec![1; 41]),
        (8, vec![0, 1, 24, 0, 10, 0]),
        (8, vec![0, 1, 20, 0, 10, 0, 0x0F]),
        (8, vec![0, 9, 0, 0]),
    ] {
        let options = vec![EdnsOption::Unknown(code, data)];
        let answer = ask(&snapshot, &with_options(query("photos.test.", RecordType::A), options));
        assert_eq!(answer.metadata.response_code, ResponseCode::FormErr, "option {code}");
        assert!(answer.edns.is_some());
    }
}

#[test]
fn a_cookie_is_made_and_then_accepted() {
    let snapshot = snapshot(vec![photos()]);
    let udp = asker(Transport::Udp);
    let with_cookie = |data: Vec<u8>| {
        let options = vec![EdnsOption::Unknown(10, data)];
        let bytes = with_options(query("photos.test.", RecordType::A), options).to_vec().unwrap();
        let mut out = Vec::new();
        let outcome = respond_into(&snapshot, &bytes, &udp, &mut out).unwrap();
        let answer = Message::from_vec(&out).unwrap();
        let cookie = match answer.edns.unwrap().option(EdnsCode::Cookie) {
            Some(EdnsOption::Unknown(10, cookie)) => cookie.clone(),
            other => panic!("{other:?}"),
        };
        (cookie, outcome.cookie_valid)
    };
    let (first, valid) = with_cookie(vec![1; 8]);
    assert_eq!((first.len(), valid), (24, false));
    assert_eq!(first[..8], [1; 8]);
    assert_eq!(with_cookie(first.clone()), (first.clone(), true));
    let mut forged = first.clone();
    forged[23] ^= 1;
    assert_eq!(with_cookie(forged), (first, false), "a wrong one counts as none");
}

#[test]
fn a_query_for_a_cookie_alone_gets_one() {
    let snapshot = snapshot(vec![photos()]);
    let mut message = Message::new(5, MessageType::Query, OpCode::Query);
    message = with_options(message, vec![EdnsOption::Unknown(10, vec![3; 8])]);
    let answer = ask(&snapshot, &message);
    assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
    assert!(answer.queries.is_empty());
    assert!(answer.edns.unwrap().option(EdnsCode::Cookie).is_some());
}

#[test]
fn keepalive_is_answered_over_tcp_only() {
    let snapshot = snapshot(vec![photos()]);
    let message =
        with_options(query("photos.test.", RecordType::A), vec![EdnsOption::Unknown(11, vec![])]);
    let keepalive = |transport| {
        let edns = ask_over(transport, &snapshot, &message).edns.unwrap();
        edns.option(EdnsCode::Keepalive).cloned()
    };
    assert_eq!(keepalive(Transport::Tcp), Some(EdnsOption::Unknown(11, vec![0, 100])));
    assert_eq!(keepalive(Transport::Udp), None);
}

#[test]
fn what_does_not_fit_is_truncated_over_udp_and_whole_over_tcp() {
    let mut zone = photos();
    zone.max_addresses = 200;
    zone.targets = (0..100u8).map(|n| target(&format!("192.0.2.{n}"), "east")).collect();
    let snapshot = snapshot(vec![zone]);
    let plain = query("www.photos.test.", RecordType::A);
    let edns = with_options(plain.clone(), vec![EdnsOption::Unknown(10, vec![1; 8])]);
    for message in [&plain, &edns] {
        let answer = ask(&snapshot, message);
        assert!(answer.metadata.truncation && answer.answers.is_empty());
        assert_eq!(answer.edns.is_some(), message.edns.is_some());
        let answer = ask_over(Transport::Tcp, &snapshot, message);
        assert!(!answer.metadata.truncation);
        assert_eq!(answer.answers.len(), 100);
    }
}

#[test]
fn addresses_of_name_servers_are_left_out_before_the_servers_are() {
    let mut zone = photos();
    zone.name_servers = (0..13u8)
        .map(|n| NameServer {
            name: format!("ns-{n}.photos.test"),
            addresses: vec![[192, 0, 2, n].into(), IpAddr::V6(Ipv6Addr::from(u128::from(n)))],
        })
        .collect();
    let snapshot = snapshot(vec![zone]);
    let message = query("photos.test.", RecordType::NS);
    let answer = ask(&snapshot, &message);
    assert_eq!((answer.answers.len(), answer.additionals.len()), (13, 0));
    assert!(!answer.metadata.truncation);
    assert_eq!(ask_over(Transport::Tcp, &snapshot, &message).additionals.len(), 26);
}

#[test]
fn without_a_load_balancer_there_is_no_address_for_as_short_as_the_ttl() {
    let mut zone = photos();
    zone.targets.clear();
    let answer = ask(&snapshot(vec![zone]), &query("photos.test.", RecordType::A));
    assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
    assert_eq!(soa_of(&answer).1, 5);
}

#[test]
fn shares_decide_the_data_center_of_an_answer() {
    let mut zone = photos();
    zone.weights = [("east".to_owned(), 70), ("west".to_owned(), 30)].into_iter().collect();
    let snapshot = snapshot(vec![zone]);
    let bytes = query("photos.test.", RecordType::A).to_vec().unwrap();
    let mut west = 0;
    for ticket in 0..10_000 {
        let asker = Asker { ticket, ..asker(Transport::Udp) };
        let answer = Message::from_vec(&respond(&snapshot, &bytes, &asker).unwrap()).unwrap();
        match addresses(&answer.answers).as_slice() {
            [one] if one == "198.51.100.1" => west += 1,
            [_, _] => {}
            other => panic!("{other:?}"),
        }
    }
    assert!((2800..=3200).contains(&west), "{west} of 10000 for a share of 30%");
}
