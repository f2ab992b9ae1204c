use std::task::{Context, Poll, Waker};

use proptest::prelude::*;

use super::*;
use crate::body::Body;
use crate::fill::{Response, Verdict};
use crate::storable::is_personal;

mod assets;
mod fills;
mod probes;

pub(crate) const NOW: u64 = 1_800_000_000_000;
pub(crate) const FOR_ALL: Field<'static> = (b"cache-control", b"public, max-age=60");
const FOR_NOBODY_KNOWN: Field<'static> = (b"cache-control", b"max-age=60");
const ALICE: Field<'static> = (b"cookie", b"session=alice");

fn cache() -> Arc<Cache> {
    Cache::new(CacheConfig { memory: 64 << 20 })
}

pub(crate) fn get<'a>(path: &'a str, fields: &'a [Field<'a>]) -> Request<'a> {
    Request {
        app: "photos",
        policy: Policy::Full,
        https: false,
        host: b"photos.test:8080",
        path: path.as_bytes(),
        method: b"GET",
        fields,
    }
}

pub(crate) fn ok<'a>(fields: &'a [Field<'a>]) -> Response<'a> {
    Response { status: 200, reason: b"OK", fields, length: None }
}

/// Gives the response to whoever wants to record one, as an app would.
fn respond(look: Look, request: &[Field<'_>], response: &Response<'_>, body: &[u8], now: u64) {
    let (Look::Record(mut fill) | Look::AnswerAndFetch(_, mut fill) | Look::Probe(mut fill)) = look
    else {
        panic!("nobody asks the app")
    };
    if matches!(fill.head(request, response, now), Verdict::Consume(_)) && fill.data(body) {
        fill.end(now);
    }
}

/// The bytes of a body in memory that are available now, and whether it has ended, has failed
/// (`Some(false)`) or is still arriving.
fn available(body: &mut Body) -> (Vec<u8>, Option<bool>) {
    let mut bytes = Vec::new();
    loop {
        let next = match body {
            Body::Memory(all) => return (all.to_vec(), Some(true)),
            Body::File(..) => panic!("it is on disk"),
            Body::Stream(reader) => reader.poll_next(&mut Context::from_waker(Waker::noop())),
        };
        match next {
            Poll::Ready(Ok(Some(mut piece))) => bytes.extend(available(&mut piece).0),
            Poll::Ready(end) => return (bytes, Some(end.is_ok())),
            Poll::Pending => return (bytes, None),
        }
    }
}

fn text(mut answer: Answer) -> (String, String) {
    let (body, _) = available(&mut answer.body);
    (String::from_utf8(answer.head).unwrap(), String::from_utf8(body).unwrap())
}

/// Fetches `path` once as `request`.
fn fetch(
    cache: &Arc<Cache>,
    path: &str,
    request: &[Field<'_>],
    response: &[Field<'_>],
    body: &str,
) {
    let look = cache.look(&get(path, request), NOW);
    respond(look, request, &ok(response), body.as_bytes(), NOW);
}

/// The head and body that a request gets from the cache.
fn answer(cache: &Arc<Cache>, request: &Request<'_>, now: u64) -> Option<(String, String)> {
    match cache.look(request, now) {
        Look::Answer(answer) | Look::AnswerAndFetch(answer, _) => Some(text(answer)),
        _ => None,
    }
}

fn body(cache: &Arc<Cache>, path: &str, fields: &[Field<'_>]) -> Option<String> {
    answer(cache, &get(path, fields), NOW).map(|(_, body)| body)
}

#[test]
fn nothing_that_was_made_for_somebody_is_given_to_anybody() {
    let basic: Field<'_> = (b"authorization", b"Basic YWxpY2U6eA==");
    let session: Field<'_> = (b"set-cookie", b"session=alice");
    let private: Field<'_> = (b"cache-control", b"private, max-age=60");
    let no_store: Field<'_> = (b"cache-control", b"no-store");
    let vary: Field<'_> = (b"vary", b"cookie");
    for (request, response) in [
        (&[ALICE][..], &[FOR_NOBODY_KNOWN][..]),
        (&[basic], &[FOR_NOBODY_KNOWN]),
        (&[ALICE], &[FOR_ALL]),
        (&[(b"x-api-key", b"alice")], &[FOR_NOBODY_KNOWN]),
        (&[ALICE], &[FOR_ALL, vary]),
        (&[], &[FOR_ALL, session]),
        (&[], &[private]),
        (&[ALICE], &[private]),
        (&[], &[no_store]),
        (&[ALICE], &[]),
    ] {
        let cache = cache();
        fetch(&cache, "/me", request, response, "alice's");
        for other in [&[][..], &[ALICE], &[(b"cookie", b"session=bob")], &[basic]] {
            assert_eq!(body(&cache, "/me", other), None, "{request:?} {response:?} {other:?}");
        }
    }
}

#[test]
fn who_tells_who_he_is_gets_only_what_is_said_to_be_for_everybody() {
    let cache = cache();
    fetch(&cache, "/home", &[], &[FOR_NOBODY_KNOWN], "log in!");
    fetch(&cache, "/logo", &[], &[FOR_ALL], "logo");
    assert_eq!(body(&cache, "/home", &[]).as_deref(), Some("log in!"));
    assert_eq!(body(&cache, "/home", &[ALICE]), None);
    fetch(&cache, "/home", &[ALICE], &[FOR_NOBODY_KNOWN], "hello alice");
    assert_eq!(body(&cache, "/home", &[]).as_deref(), Some("log in!"), "it stays for others");
    for who in [&[][..], &[ALICE]] {
        assert_eq!(body(&cache, "/logo", who).as_deref(), Some("logo"));
    }
}

#[test]
fn hosts_schemes_apps_and_queries_are_apart() {
    let cache = cache();
    fetch(&cache, "/a?v=1", &[], &[FOR_ALL], "one");
    let same = get("/a?v=1", &[]);
    assert!(answer(&cache, &Request { host: b"Photos.Test:8080", ..same }, NOW).is_some());
    for other in [
        Request { https: true, ..same },
        Request { host: b"other.test:8080", ..same },
        Request { host: b"photos.test", ..same },
        Request { app: "shop", ..same },
        get("/a?v=2", &[]),
        get("/a", &[]),
    ] {
        assert!(answer(&cache, &other, NOW).is_none(), "{other:?}");
    }
}

#[test]
fn an_answer_tells_its_age_and_comes_in_parts_or_not_at_all() {
    let cache = cache();
    let etag: Field<'_> = (b"ETag", b"\"v1\"");
    let kind: Field<'_> = (b"Content-Type", b"image/png");
    let hop: [Field<'_>; 3] =
        [(b"connection", b"x-hop"), (b"x-hop", b"1"), (b"transfer-encoding", b"chunked")];
    fetch(&cache, "/a", &[], &[&[FOR_ALL, etag, kind][..], &hop].concat(), "0123456789");
    let at = NOW + 10_000;
    let (head, whole) = answer(&cache, &get("/a", &[]), at).unwrap();
    assert_eq!(whole, "0123456789");
    assert_eq!(
        head,
        "HTTP/1.1 200 OK\r\ncache-control: public, max-age=60\r\nETag: \"v1\"\r\n\
         date: Fri, 15 Jan 2027 08:00:00 GMT\r\n\
         Content-Type: image/png\r\nage: 10\r\ncache-status: rung; hit; ttl=50\r\n\
         content-length: 10\r\n\r\n"
    );
    let (head, part) = answer(&cache, &get("/a", &[(b"range", b"bytes=2-4")]), at).unwrap();
    assert_eq!(part, "234");
    assert!(head.starts_with("HTTP/1.1 206 Partial Content\r\n"));
    assert!(head.contains("content-range: bytes 2-4/10\r\ncontent-length: 3\r\n"));
    let (head, none) = answer(&cache, &get("/a", &[(b"range", b"bytes=10-")]), at).unwrap();
    assert_eq!(none, "");
    assert!(head.starts_with("HTTP/1.1 416 ") && head.contains("content-range: bytes */10\r\n"));
    let (head, none) = answer(&cache, &get("/a", &[(b"if-none-match", b"\"v1\"")]), at).unwrap();
    assert_eq!(none, "");
    assert!(head.starts_with("HTTP/1.1 304 ") && head.contains("ETag: \"v1\""));
    assert!(!head.to_lowercase().contains("content-"));
    let head_only = Request { method: b"HEAD", ..get("/a", &[(b"range", b"bytes=2-4")]) };
    let (head, none) = answer(&cache, &head_only, at).unwrap();
    assert_eq!(none, "");
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.contains("content-length: 10\r\n"));
}

#[test]
fn languages_and_codings_are_stored_beside_each_other() {
    let cache = cache();
    let vary: Field<'_> = (b"vary", b"accept-language");
    let (german, english): (Field<'_>, Field<'_>) =
        ((b"accept-language", b"de"), (b"accept-language", b"en"));
    fetch(&cache, "/", &[german], &[FOR_ALL, vary], "hallo");
    assert_eq!(body(&cache, "/", &[english]), None);
    fetch(&cache, "/", &[english], &[FOR_ALL, vary], "hello");
    assert_eq!(body(&cache, "/", &[german]).as_deref(), Some("hallo"));
    assert_eq!(body(&cache, "/", &[english]).as_deref(), Some("hello"));
}

#[tokio::test]
async fn many_who_miss_the_same_wait_for_one() {
    let cache = cache();
    let first = cache.look(&get("/a", &[]), NOW);
    let Look::Wait(turn) = cache.look(&get("/a", &[]), NOW) else { panic!("it does not wait") };
    assert!(matches!(cache.look(&get("/a", &[ALICE]), NOW), Look::Record(_)), "has her own");
    respond(first, &[], &ok(&[FOR_ALL]), b"a", NOW);
    turn.over().await;
    assert_eq!(body(&cache, "/a", &[]).as_deref(), Some("a"));
    assert_eq!(cache.counts().waited, 1);
}

#[tokio::test]
async fn nobody_waits_for_what_is_not_kept() {
    let cache = cache();
    let Look::Record(mut fill) = cache.look(&get("/feed", &[]), NOW) else { panic!() };
    let Look::Wait(turn) = cache.look(&get("/feed", &[]), NOW) else { panic!() };
    assert!(matches!(fill.head(&[], &ok(&[]), NOW), Verdict::Forward));
    // The response still runs; its head was enough.
    turn.over().await;
    for _ in 0..3 {
        assert!(matches!(cache.look(&get("/feed", &[]), NOW), Look::Record(_)));
    }
    fetch(&cache, "/feed", &[], &[FOR_ALL], "now it is kept");
    assert!(body(&cache, "/feed", &[]).is_some());
}

#[test]
fn a_stale_answer_is_given_while_one_request_fetches_a_new_one() {
    let cache = cache();
    let stale: Field<'_> = (b"cache-control", b"max-age=60, stale-while-revalidate=60");
    let etag: Field<'_> = (b"etag", b"\"v1\"");
    fetch(&cache, "/a", &[], &[stale, etag], "old");
    let at = NOW + 70_000;
    let Look::AnswerAndFetch(answer, mut fill) = cache.look(&get("/a", &[]), at) else { panic!() };
    assert!(String::from_utf8(answer.head).unwrap().contains("hit; ttl=-10"));
    assert_eq!(fill.rewrite().unwrap().add, [("if-none-match", b"\"v1\"".to_vec())]);
    assert!(matches!(cache.look(&get("/a", &[]), at), Look::Answer(_)), "one fetch is enough");
    let unchanged = Response { status: 304, reason: b"", fields: &[stale], length: None };
    assert!(matches!(fill.head(&[], &unchanged, at), Verdict::Replace(_)));
    drop(fill);
    let (head, body) = super::tests::answer(&cache, &get("/a", &[]), at + 5_000).unwrap();
    assert_eq!(body, "old");
    assert!(head.contains("\r\nage: 5\r\n") && head.contains("etag: \"v1\""), "{head}");
    assert_eq!(head.matches("cache-control").count(), 1);
}

#[test]
fn an_app_that_fails_is_covered_by_what_it_said_before() {
    let cache = cache();
    fetch(&cache, "/a", &[], &[FOR_ALL], "old");
    let at = NOW + 100_000;
    let Look::Record(mut fill) = cache.look(&get("/a", &[]), at) else { panic!() };
    let down = Response { status: 503, reason: b"", fields: &[], length: None };
    let Verdict::Replace(stale) = fill.head(&[], &down, at) else { panic!() };
    assert_eq!(text(stale).1, "old");
    drop(fill);
    // Nobody waits for an app that has just failed, and it is asked again now and then.
    assert!(matches!(cache.look(&get("/a", &[]), at + 100), Look::Answer(_)));
    let again = cache.look(&get("/a", &[]), at + 3_000);
    assert!(matches!(again, Look::AnswerAndFetch(..)));
    respond(again, &[], &ok(&[FOR_ALL]), b"new", at + 3_000);
    assert_eq!(answer(&cache, &get("/a", &[]), at + 3_000).unwrap().1, "new");
    // Not for ever.
    assert!(matches!(cache.look(&get("/a", &[]), at + 4_000_000), Look::Record(_)));
}

#[test]
fn a_response_that_was_cut_off_is_not_kept() {
    let cache = cache();
    let Look::Record(mut fill) = cache.look(&get("/a", &[]), NOW) else { panic!() };
    let long = Response { length: Some(10), ..ok(&[FOR_ALL]) };
    assert!(matches!(fill.head(&[], &long, NOW), Verdict::Consume(_)) && fill.data(b"0123"));
    drop(fill);
    respond(cache.look(&get("/a", &[]), NOW), &[], &long, b"0123", NOW);
    assert_eq!(body(&cache, "/a", &[]), None);
    assert_eq!(cache.filling.load(Relaxed), 0);
}

#[test]
fn what_is_too_large_passes() {
    let cache = cache();
    let large = usize::try_from(cache.largest()).unwrap() + 1;
    let known = Response { length: Some(large as u64), ..ok(&[FOR_ALL]) };
    respond(cache.look(&get("/film", &[]), NOW), &[], &known, b"", NOW);
    let look = cache.look(&get("/film", &[(b"range", b"bytes=5-")]), NOW);
    assert!(matches!(look, Look::Record(fill) if fill.rewrite().is_none()));
    respond(cache.look(&get("/other", &[]), NOW), &[], &ok(&[FOR_ALL]), &vec![0; large], NOW);
    assert_eq!(body(&cache, "/other", &[]), None);
    assert_eq!(cache.filling.load(Relaxed), 0);
}

#[test]
fn a_change_of_a_url_removes_what_was_stored_for_it() {
    let cache = cache();
    for (status, stays) in [(500, true), (204, false)] {
        fetch_if_missing(&cache);
        let post = Request { method: b"POST", https: true, ..get("/a", &[]) };
        let response = Response { status, ..ok(&[]) };
        respond(cache.look(&post, NOW), &[], &response, b"", NOW);
        assert_eq!(body(&cache, "/a", &[]).is_some(), stays, "{status}");
    }
    let post = Request { method: b"POST", ..get("/unknown", &[]) };
    assert!(matches!(cache.look(&post, NOW), Look::Pass));
}

fn fetch_if_missing(cache: &Arc<Cache>) {
    if body(cache, "/a", &[]).is_none() {
        fetch(cache, "/a", &[], &[FOR_ALL], "a");
    }
}

#[test]
fn a_purge_removes_what_it_names_and_what_is_on_its_way() {
    let cache = cache();
    let tags: Field<'_> = (b"surrogate-key", b"user-1 album-7");
    let commas: Field<'_> = (b"cache-tag", b"album-8,album-7");
    fetch(&cache, "/1", &[], &[FOR_ALL, tags], "1");
    fetch(&cache, "/2", &[], &[FOR_ALL, commas], "2");
    fetch(&cache, "/3", &[], &[FOR_ALL], "3");
    let there = |cache| ["/1", "/2", "/3"].map(|path| body(cache, path, &[]).is_some());
    assert_eq!(cache.purge(&Purge::Tag("album".into())), 0);
    assert_eq!(cache.purge(&Purge::Tag("album-8".into())), 1);
    assert_eq!(there(&cache), [true, false, true]);
    let on_its_way = cache.look(&get("/2", &[]), NOW);
    assert_eq!(cache.purge(&Purge::url("https://photos.test/1").unwrap()), 1);
    respond(on_its_way, &[], &ok(&[FOR_ALL]), b"old", NOW);
    assert_eq!(there(&cache), [false, false, true]);
    assert_eq!(cache.purge(&Purge::App("shop".into())), 0);
    assert_eq!(cache.purge(&Purge::App("photos".into())), 1);
    assert_eq!(there(&cache), [false; 3]);
}

#[test]
fn memory_is_bounded_and_what_is_wanted_stays() {
    let cache = Cache::new(CacheConfig { memory: 8 << 20 });
    let picture = "x".repeat(10_000);
    for round in 0..3_000 {
        let path = format!("/once/{round}");
        fetch(&cache, &path, &[], &[FOR_ALL], &picture);
        if body(&cache, "/often", &[]).is_none() {
            fetch(&cache, "/often", &[], &[FOR_ALL], &picture);
        }
    }
    let counts = cache.counts();
    assert!(counts.stored_bytes <= 8 << 20, "{counts:?}");
    assert!(counts.stored_bytes > 4 << 20, "{counts:?}");
    let top = cache.assets(1, |asset| std::cmp::Reverse(asset.hits));
    assert_eq!(top[0].url, "photos.test:8080/often");
    assert!(top[0].hits > 2_900, "{top:?}");
    assert_eq!(top[0].saved, top[0].hits * 10_000);
    assert_eq!(counts.hits, top[0].hits);
}

/// Fields that requests and responses are put together from, in any mixture.
fn some_of(pool: &'static [Field<'static>]) -> impl Strategy<Value = Vec<Field<'static>>> {
    proptest::sample::subsequence(pool, 0..=pool.len())
}

const REQUESTS: &[Field<'static>] = &[
    ALICE,
    (b"Authorization", b"Basic eDp5"),
    (b"accept-language", b"de"),
    (b"range", b"bytes=1-"),
    (b"if-none-match", b"\"v1\""),
];
const RESPONSES: &[Field<'static>] = &[
    (b"cache-control", b"max-age=60"),
    (b"Cache-Control", b"public"),
    (b"cache-control", b"s-maxage=60, stale-if-error=60"),
    (b"cache-control", b"no-store"),
    (b"cache-control", b"private"),
    (b"cache-control", b"private=\"x, y\""),
    (b"Set-Cookie", b"session=alice"),
    (b"expires", b"Sun, 06 Nov 2044 08:49:37 GMT"),
    (b"etag", b"\"v1\""),
    (b"vary", b"accept-language, cookie"),
    (b"vary", b"*"),
];

proptest! {
    #[test]
    fn no_mixture_of_fields_shares_what_is_private(
        first in some_of(REQUESTS),
        response in some_of(RESPONSES),
        second in some_of(REQUESTS),
        later_s in 0_u64..200,
    ) {
        let cache = cache();
        let look = cache.look(&get("/a", &first), NOW);
        let anonymous = |fields: &[Field<'_>]| !is_personal(fields);
        respond(look, &first, &ok(&response), b"body", NOW);
        let Some((_, _)) = answer(&cache, &get("/a", &second), NOW + later_s * 1000) else {
            return Ok(());
        };
        let says = |word: &str| response.iter().any(|(name, value)| {
            name.eq_ignore_ascii_case(b"cache-control")
                && String::from_utf8_lossy(value).contains(word)
        });
        prop_assert!(!says("private") && !says("no-store"));
        prop_assert!(!response.iter().any(|(name, _)| *name == b"Set-Cookie"));
        prop_assert!(!response.contains(&(b"vary", b"*")));
        let for_all = says("public") || says("s-maxage");
        prop_assert!(anonymous(&first) && (for_all || anonymous(&second)));
    }
}
