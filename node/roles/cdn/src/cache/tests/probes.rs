//! Sites whose visitors all have a cookie.

use super::*;
use crate::probes::{REFUSED_MS, RETRY_MS};

const TAGGED: [Field<'static>; 2] = [FOR_ALL, (b"etag", b"\"1\"")];
const EXPIRED: u64 = NOW + 61_000;

fn visit(cache: &Arc<Cache>, now: u64) -> Look {
    cache.look(&get("/a", &[ALICE]), now)
}

#[track_caller]
fn probe(cache: &Arc<Cache>, now: u64) -> Look {
    let look = visit(cache, now);
    assert!(matches!(look, Look::Probe(_)));
    look
}

fn cache_after(response: &[Field<'_>]) -> Arc<Cache> {
    let cache = cache();
    fetch(&cache, "/a", &[ALICE], response, "alice's");
    cache
}

#[test]
fn a_public_response_is_fetched_and_renewed_anonymously() {
    let cache = cache_after(&TAGGED);
    let first = probe(&cache, NOW);
    assert!(matches!(visit(&cache, NOW), Look::Record(_)), "the client does not wait");
    respond(first, &[], &ok(&TAGGED), b"public", NOW);
    assert_eq!(body(&cache, "/a", &[ALICE]).as_deref(), Some("public"));

    let renewal = probe(&cache, EXPIRED);
    assert!(matches!(visit(&cache, EXPIRED), Look::Wait(_)));
    respond(renewal, &[], &Response { status: 304, ..ok(&TAGGED) }, b"", EXPIRED);
    assert_eq!(answer(&cache, &get("/a", &[ALICE]), EXPIRED).unwrap().1, "public");
    probe(&cache, EXPIRED + 61_000);
}

#[test]
fn only_a_response_for_shared_caches_leads_to_a_probe() {
    for response in [
        &[FOR_NOBODY_KNOWN][..],
        &[FOR_ALL, (b"vary", b"cookie")],
        &[FOR_ALL, (b"set-cookie", b"a=1")],
    ] {
        assert!(matches!(visit(&cache_after(response), NOW), Look::Record(_)), "{response:?}");
    }
}

#[test]
fn a_refusal_is_remembered_and_a_failure_is_retried() {
    for (status, fields, pause_ms) in [
        (401, &[][..], REFUSED_MS),
        (302, &[FOR_ALL], REFUSED_MS),
        (200, &[], REFUSED_MS),
        (503, &[], RETRY_MS),
    ] {
        let cache = cache_after(&[FOR_ALL]);
        respond(probe(&cache, NOW), &[], &Response { status, ..ok(fields) }, b"log in", NOW);
        for at in [NOW, NOW + pause_ms - 1] {
            let look = visit(&cache, at);
            assert!(matches!(look, Look::Record(_)), "{status}");
            respond(look, &[ALICE], &ok(&[FOR_ALL]), b"alice's", at);
            assert_eq!(answer(&cache, &get("/a", &[]), at), None, "{status}");
        }
        probe(&cache, NOW + pause_ms);
    }
}

#[test]
fn a_member_does_not_renew_a_response_for_strangers() {
    for status in [200, 304] {
        let cache = cache();
        fetch(&cache, "/a", &[], &TAGGED, "public");
        drop(probe(&cache, EXPIRED));
        let response = Response { status, ..ok(&TAGGED) };
        respond(visit(&cache, EXPIRED), &[ALICE], &response, b"secret", EXPIRED);
        assert_eq!(answer(&cache, &get("/a", &[]), EXPIRED), None, "{status}");
    }
}
