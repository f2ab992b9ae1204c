//! Apps without `[cdn]`.

use super::*;

const ASSET: Field<'static> = (b"cache-control", b"public, max-age=60, immutable");

fn request<'a>(fields: &'a [Field<'a>]) -> Request<'a> {
    Request { policy: Policy::Assets, ..get("/a", fields) }
}

fn cache_after(fields: &[Field<'_>], response: &[Field<'_>]) -> Arc<Cache> {
    let cache = cache();
    respond(cache.look(&request(fields), NOW), fields, &ok(response), b"body", NOW);
    cache
}

#[test]
fn other_responses_than_immutable_assets_are_counted_and_not_stored() {
    for response in [
        &[FOR_ALL][..],
        &[FOR_NOBODY_KNOWN],
        &[(b"cache-control", b"s-maxage=60, immutable")],
        &[(b"cdn-cache-control", b"public, max-age=60")],
        &[ASSET, (b"Content-Type", b"Text/HTML; charset=utf-8")],
    ] {
        let cache = cache_after(&[], response);
        assert_eq!(answer(&cache, &request(&[]), NOW), None, "{response:?}");
        assert_eq!(cache.declined().get("photos"), Some(&1), "{response:?}");
    }
}

#[test]
fn an_asset_is_stored_only_for_an_anonymous_request_and_then_served_to_all() {
    let cache = cache_after(&[ALICE], &[ASSET]);
    assert_eq!(answer(&cache, &request(&[]), NOW), None);
    let probe = cache.look(&request(&[ALICE]), NOW);
    assert!(matches!(probe, Look::Probe(_)));
    respond(probe, &[], &ok(&[ASSET]), b"public", NOW);
    for fields in [&[][..], &[ALICE]] {
        assert_eq!(answer(&cache, &request(fields), NOW).unwrap().1, "public");
    }
}

#[test]
fn purges_and_writes_remove_its_responses() {
    assert_eq!(cache_after(&[], &[ASSET]).purge(&Purge::url("photos.test/a").unwrap()), 1);
    let cache = cache_after(&[], &[ASSET]);
    let post = Request { method: b"POST", https: true, ..request(&[ALICE]) };
    respond(cache.look(&post, NOW), &[ALICE], &ok(&[]), b"", NOW);
    assert_eq!(answer(&cache, &request(&[]), NOW), None);
}
