//! Cases that `dig` cannot produce. `tests/dns/transfers.rs` checks the signatures against it.

use std::net::UdpSocket;

use hickory_proto::op::{MessageType, Query};
use hickory_proto::rr::Name;
use rung_api::{TsigAlgorithm, TsigSecret};

use super::tsig::Signer;
use super::*;
use crate::zones::NameServer;

const NOW: u32 = 1_800_000_000;

fn key() -> TransferKey {
    TransferKey {
        name: "outside".to_owned(),
        algorithm: TsigAlgorithm::HmacSha256,
        secret: TsigSecret(vec![7; 32]),
        domains: Default::default(),
    }
}

fn snapshot() -> Snapshot {
    let server =
        NameServer { name: "ns1.a.test".to_owned(), addresses: vec![[192, 0, 2, 1].into()] };
    let zones = vec![Zone::new("a.test", vec![server])];
    let transfers = Transfers { keys: vec![key()], zones: zones.clone() };
    let zones = Zones { zones, transfers, ..Zones::default() };
    Snapshot::new(zones, CookieSecret::random(), Duration::ZERO).unwrap()
}

fn signed_transfer(at: u32) -> Vec<u8> {
    let mut message = Message::new(9, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii("a.test.").unwrap(), RecordType::AXFR));
    let mut bytes = message.to_vec().unwrap();
    Signer::for_request(&Key::new(key()).unwrap(), 9, at.into()).sign(&mut bytes);
    bytes
}

fn asker(transport: Transport) -> Asker {
    Asker { address: [192, 0, 2, 9].into(), transport, now: NOW, ticket: 0 }
}

fn is_transferred(snapshot: &Snapshot, query: &[u8]) -> bool {
    stream(snapshot, query, &asker(Transport::Tcp), &mut Vec::new()).is_some()
}

#[test]
fn a_replayed_request_gets_badtime_with_the_time_of_the_server() {
    let snapshot = snapshot();
    assert!(is_transferred(&snapshot, &signed_transfer(NOW - 300)));
    for at in [NOW - 301, NOW + 301] {
        let query = signed_transfer(at);
        assert!(!is_transferred(&snapshot, &query));
        let response = crate::respond(&snapshot, &query, &asker(Transport::Tcp)).unwrap();
        assert_eq!((response[3] & 15, response[7]), (9, 0), "NOTAUTH without records");
        assert!(response.ends_with(&[&[0, 18, 0, 6, 0, 0][..], &NOW.to_be_bytes()].concat()));
    }
}

#[test]
fn no_changed_or_truncated_request_gets_the_zone() {
    let (snapshot, query) = (snapshot(), signed_transfer(NOW));
    // The ID is not signed: a forwarder may change it.
    for at in 2..query.len() {
        assert!(!is_transferred(&snapshot, &query[..at]), "cut at {at}");
        for bit in 0..8 {
            let mut changed = query.clone();
            changed[at] ^= 1 << bit;
            // Key names and algorithm names ignore case.
            let is_same = changed.eq_ignore_ascii_case(&query);
            assert!(is_same || !is_transferred(&snapshot, &changed), "bit {bit} of byte {at}");
            let response = crate::respond(&snapshot, &changed, &asker(Transport::Udp));
            assert!(response.is_none_or(|bytes| Message::from_vec(&bytes).is_ok()), "{at} {bit}");
        }
    }
}

#[test]
fn a_transfer_over_udp_is_refused() {
    let response = crate::respond(&snapshot(), &signed_transfer(NOW), &asker(Transport::Udp));
    let response = Message::from_vec(&response.unwrap()).unwrap();
    assert_eq!(response.metadata.response_code, ResponseCode::Refused);
    assert!(response.answers.is_empty());
}

#[tokio::test]
async fn a_notify_is_signed_and_reports_the_response() {
    let secondary = UdpSocket::bind("127.0.0.1:0").unwrap();
    secondary.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let (key, to) = (key(), secondary.local_addr().unwrap());
    let keys = [Key::new(key.clone()).unwrap()];
    let responder = std::thread::spawn(move || {
        for code in [0, 5] {
            let mut buffer = [0; 512];
            let (length, from) = secondary.recv_from(&mut buffer).unwrap();
            let notify = Message::from_vec(&buffer[..length]).unwrap();
            assert_eq!(notify.metadata.op_code, OpCode::Notify);
            assert_eq!(notify.queries[0].name.to_ascii(), "a.test.");
            let flags = std::mem::take(&mut buffer[2]);
            let mut signed = SignedQuery::read(&buffer[..length]).unwrap();
            signed.message[2] = flags;
            let now = crate::server::unix_seconds().into();
            assert!(signed.verify(&keys, now).verified_key().is_some());
            (signed.message[2], signed.message[3]) = (flags | 0x80, code);
            secondary.send_to(&signed.message, from).unwrap();
        }
    });
    let notification = Notification { from: to.ip(), to, apex: "a.test", key: &key };
    notification.send().await.unwrap();
    assert!(matches!(notification.send().await, Err(NotifyError::Rejected(5))));
    responder.join().unwrap();
    assert!(matches!(notification.send().await, Err(NotifyError::Io(_))), "the port is closed");
}
