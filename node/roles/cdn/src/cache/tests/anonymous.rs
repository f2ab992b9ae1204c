//! Apps without `[cdn]`.

use super::*;

fn request<'a>(fields: &'a [Field<'a>]) -> Request<'a> {
    Request { policy: Policy::Anonymous, ..get("/a", fields) }
}

fn cache_after(fields: &[Field<'_>], response: &[Field<'_>]) -> Arc<Cache> {
    let cache = cache();
    respond(cache.look(&request(fields), NOW), fields, &ok(response), b"body", NOW);
    cache
}

#[test]
fn responses_to_requests_with_credentials_are_counted_and_not_stored() {
    for credentials in [ALICE, (b"Authorization", b"Bearer x")] {
        for (value, declined) in
            [("public, max-age=60", Some(1)), ("s-maxage=60", Some(1)), ("max-age=60", None)]
        {
            for name in ["cache-control", "cdn-cache-control"] {
                let cache = cache_after(&[credentials], &[(name.as_bytes(), value.as_bytes())]);
                assert_eq!(answer(&cache, &request(&[]), NOW), None, "{name}: {value}");
                assert_eq!(cache.declined().get("photos").copied(), declined, "{name}: {value}");
            }
        }
    }
}

#[test]
fn s_maxage_without_public_can_only_shorten_a_lifetime() {
    for (value, lifetime_s) in [
        ("s-maxage=60", 0),
        ("s-maxage=60, stale-while-revalidate=600", 0),
        ("s-maxage=0, max-age=60", 0),
        ("s-maxage=60, max-age=5", 5),
        ("s-maxage=60, max-age=5, public", 60),
    ] {
        let cache = cache_after(&[], &[(b"cache-control", value.as_bytes())]);
        assert_eq!(answer(&cache, &request(&[ALICE]), NOW).is_some(), value.contains("public"));
        let hits = (0..99).filter_map(|age_s| answer(&cache, &request(&[]), NOW + age_s * 1000));
        assert_eq!(hits.count(), lifetime_s, "{value}");
    }
}

#[test]
fn a_member_does_not_renew_a_response_for_strangers() {
    for status in [200, 304] {
        let (cache, later) = (cache_after(&[], &[FOR_ALL, (b"etag", b"\"1\"")]), NOW + 61_000);
        let response = Response { status, ..ok(&[FOR_ALL]) };
        respond(cache.look(&request(&[ALICE]), later), &[ALICE], &response, b"secret", later);
        assert_eq!(answer(&cache, &request(&[]), later), None, "{status}");
    }
}

#[test]
fn purges_and_writes_remove_its_responses() {
    assert_eq!(cache_after(&[], &[FOR_ALL]).purge(&Purge::url("photos.test/a").unwrap()), 1);
    let cache = cache_after(&[], &[FOR_ALL]);
    let post = Request { method: b"POST", https: true, ..request(&[ALICE]) };
    respond(cache.look(&post, NOW), &[ALICE], &ok(&[]), b"", NOW);
    assert_eq!(answer(&cache, &request(&[]), NOW), None);
}
