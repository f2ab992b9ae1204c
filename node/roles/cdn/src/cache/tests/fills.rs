//! Fills in progress, partial responses and revalidation.

use super::*;

const ALWAYS_STALE: Field<'static> = (b"cache-control", b"max-age=0, stale-while-revalidate=60");

fn start(cache: &Arc<Cache>, request: &[Field<'_>], response: &Response<'_>) -> (Fill, Body) {
    let Look::Record(mut fill) = cache.look(&get("/a", request), NOW) else { panic!("no miss") };
    let Verdict::Consume(answer) = fill.head(request, response, NOW) else { panic!("not stored") };
    (fill, answer.body)
}

fn join(cache: &Arc<Cache>, request: &[Field<'_>]) -> Body {
    let Look::Answer(answer) = cache.look(&get("/a", request), NOW) else { panic!("no hit") };
    answer.body
}

fn range(value: &'static str) -> [Field<'static>; 1] {
    [(b"range", value.as_bytes())]
}

fn store_part(cache: &Arc<Cache>, wanted: &'static str, content_range: &str, body: &str) {
    let fields = [FOR_ALL, (b"content-range", content_range.as_bytes())];
    let response = Response { status: 206, length: Some(body.len() as u64), ..ok(&fields) };
    let request = range(wanted);
    respond(cache.look(&get("/a", &request), NOW), &request, &response, body.as_bytes(), NOW);
}

#[test]
fn clients_read_a_fill_as_it_arrives_and_see_when_it_fails() {
    for length in [Some(10), None] {
        let cache = cache();
        let (mut fill, mut first) = start(&cache, &[], &Response { length, ..ok(&[FOR_ALL]) });
        assert!(fill.data(b"0123"));
        assert_eq!(available(&mut first), (b"0123".to_vec(), None));
        let mut second = join(&cache, &[ALICE]);
        drop(first);
        assert!(fill.data(b"45"));
        assert_eq!(available(&mut second), (b"012345".to_vec(), None));
        if length.is_some() {
            let mut part = join(&cache, &range("bytes=3-4"));
            assert_eq!(available(&mut part), (b"34".to_vec(), Some(true)));
        }
        drop(fill);
        assert_eq!(available(&mut second), (Vec::new(), Some(false)));
        assert_eq!(body(&cache, "/a", &[]), None);
    }
}

#[test]
fn a_purge_affects_only_the_fills_that_it_names() {
    for (url, is_stored) in [("photos.test/a", false), ("photos.test/b", true)] {
        let cache = cache();
        let (mut fill, mut first) = start(&cache, &[], &ok(&[FOR_ALL]));
        cache.purge(&Purge::url(url).unwrap());
        assert_eq!(body(&cache, "/a", &[]).is_some(), is_stored);
        assert!(fill.data(b"old"));
        fill.end(NOW);
        assert_eq!(available(&mut first), (b"old".to_vec(), Some(true)));
        assert_eq!(body(&cache, "/a", &[]).is_some(), is_stored);
    }
}

#[test]
fn a_body_that_outgrows_the_cache_still_reaches_its_clients() {
    let cache = cache();
    let (mut fill, mut first) = start(&cache, &[], &ok(&[FOR_ALL]));
    let (mut sent, mut received, mut waits) = (0, 0, 0);
    while sent < cache.largest() + (4 << 20) {
        if fill.poll_ready(&mut Context::from_waker(Waker::noop())).is_pending() {
            waits += 1;
            received += available(&mut first).0.len() as u64;
        }
        assert!(fill.data(&[7; 50_000]));
        sent += 50_000;
    }
    fill.end(NOW);
    let (rest, end) = available(&mut first);
    assert_eq!((received + rest.len() as u64, end), (sent, Some(true)));
    assert!(waits >= 3, "memory is not bounded");
    assert_eq!(body(&cache, "/a", &[]), None);
}

#[test]
fn a_partial_response_serves_only_the_ranges_that_it_holds() {
    let cache = cache();
    store_part(&cache, "bytes=2-5", "bytes 2-5/10", "2345");
    let (head, part) = answer(&cache, &get("/a", &range("bytes=3-4")), NOW).unwrap();
    assert_eq!(part, "34");
    assert_eq!(head.matches("content-range").count(), 1);
    assert!(head.starts_with("HTTP/1.1 206 ") && head.contains("bytes 3-4/10"), "{head}");
    for other in [&[][..], &range("bytes=1-4"), &range("bytes=3-")] {
        assert_eq!(body(&cache, "/a", other), None);
    }
    store_part(&cache, "bytes=0-", "bytes 0-9/10", "0123456789");
    let (head, whole) = answer(&cache, &get("/a", &[]), NOW).unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK") && !head.contains("content-range"), "{head}");
    assert_eq!(whole, "0123456789");
}

#[test]
fn a_range_is_widened_only_for_a_url_that_is_known_to_be_cacheable() {
    for fields in [&[FOR_ALL][..], &[]] {
        let cache = cache();
        let request = range("bytes=6-7");
        let look = cache.look(&get("/a", &request), NOW);
        assert!(matches!(look, Look::Record(fill) if fill.rewrite().is_none()));
        store_part(&cache, "bytes=0-1", "bytes 0-1/10", "01");
        let Look::Record(mut fill) = cache.look(&get("/a", &request), NOW) else { panic!() };
        assert!(fill.rewrite().unwrap().remove.contains(&"range"));
        let whole = Response { length: Some(10), ..ok(fields) };
        let Verdict::Consume(own) = fill.head(&[], &whole, NOW) else { panic!() };
        assert!(fill.data(b"0123456789"));
        fill.end(NOW);
        assert_eq!(text(own).1, "67");
        assert_eq!(body(&cache, "/a", &[]).is_some(), !fields.is_empty());
    }
}

#[test]
fn a_304_that_sets_a_cookie_goes_to_its_own_client_only() {
    let cache = cache();
    fetch(&cache, "/a", &[], &[FOR_ALL, (b"etag", b"\"v1\"")], "page");
    let at = NOW + 100_000;
    let Look::Record(mut fill) = cache.look(&get("/a", &[]), at) else { panic!() };
    let response = Response { status: 304, ..ok(&[(b"set-cookie", b"session=alice")]) };
    let Verdict::Replace(own) = fill.head(&[], &response, at) else { panic!() };
    let (head, page) = text(own);
    assert!(head.starts_with("HTTP/1.1 200 ") && head.contains("session=alice") && page == "page");
    assert_eq!(answer(&cache, &get("/a", &[]), at), None);
}

#[test]
fn a_stale_response_is_dropped_when_the_app_denies_anonymous_access() {
    for (status, stays) in [(401, false), (403, false), (429, true)] {
        let cache = cache();
        fetch(&cache, "/a", &[], &[ALWAYS_STALE], "was public");
        respond(cache.look(&get("/a", &[]), NOW), &[], &Response { status, ..ok(&[]) }, b"", NOW);
        assert_eq!(body(&cache, "/a", &[]).is_some(), stays, "{status}");
    }
}

#[test]
fn a_fill_that_is_stale_on_arrival_is_neither_replaced_nor_repeated() {
    let (cache, response) = (cache(), ok(&[ALWAYS_STALE]));
    let (mut first, _) = start(&cache, &[], &response);
    let Look::Record(mut second) = cache.look(&get("/a", &[]), NOW) else { panic!("no miss") };
    assert!(matches!(second.head(&[], &response, NOW), Verdict::Forward));
    assert!(first.data(b"old"));
    first.end(NOW);

    let Look::AnswerAndFetch(_, mut fill) = cache.look(&get("/a", &[]), NOW) else { panic!() };
    assert!(matches!(fill.head(&[], &response, NOW), Verdict::Consume(_)));
    assert!(matches!(cache.look(&get("/a", &[]), NOW), Look::Answer(_)));
    assert!(fill.data(b"new"));
    fill.end(NOW);
    assert_eq!(body(&cache, "/a", &[]).as_deref(), Some("new"));
}
