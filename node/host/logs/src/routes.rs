//! Summarizes requests by route and by client.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rung_api::{ClientTop, LogMatch, LoggedRequest, RouteOrder, RouteTop, TrafficTop};

const MAX_ROUTES: usize = 50;
const MAX_CLIENTS: usize = 10;
/// Deeper segments are collapsed into one.
const MAX_SEGMENTS: usize = 8;
const MAX_SEGMENT_BYTES: usize = 64;
/// A position with more different names than this holds slugs or user names.
const MAX_NAMES: usize = 20;
const ID: &str = ":id";
const ANY: &str = "*";

/// Ranks the routes and clients of access log lines, which are in the order of time.
pub fn summarize(lines: &[LogMatch], order: RouteOrder) -> TrafficTop {
    let requests = lines.iter().filter_map(|line| line.request.as_deref());
    let requests = Vec::from_iter(requests.filter(|request| !request.app.is_empty()));
    TrafficTop {
        requests: requests.len() as u64,
        from_ms: lines.first().map_or(0, |line| line.at_ms),
        to_ms: lines.last().map_or(0, |line| line.at_ms),
        routes: routes(&requests, order),
        clients: clients(&requests),
        warnings: Vec::new(),
    }
}

fn service_us(request: &LoggedRequest) -> u64 {
    request.took_us.saturating_sub(request.queued_us)
}

fn routes(requests: &[&LoggedRequest], order: RouteOrder) -> Vec<RouteTop> {
    let mut groups: BTreeMap<_, Vec<&LoggedRequest>> = BTreeMap::new();
    for (request, pattern) in requests.iter().zip(patterns(requests)) {
        groups.entry((pattern, &request.method)).or_default().push(request);
    }
    let mut routes = Vec::from_iter(groups.into_iter().map(|((pattern, method), requests)| {
        // A request that was rejected in the queue has no service time.
        let served = requests.iter().filter(|it| it.attempts > 0 || it.queued_us == 0);
        let mut times = Vec::from_iter(served.map(|it| service_us(it)));
        times.sort_unstable();
        let count = requests.len() as u64;
        RouteTop {
            app: pattern[0].to_owned(),
            method: method.clone(),
            route: format!("/{}", pattern[1..].join("/")),
            requests: count,
            errors: requests.iter().filter(|it| it.outcome().is_failure()).count() as u64,
            total_us: times.iter().fold(0, |sum, time| time.saturating_add(sum)),
            p95_us: times
                .get((times.len() * 95).div_ceil(100).saturating_sub(1))
                .map_or(0, |it| *it),
            queue_us: requests.iter().fold(0, |sum, it| it.queued_us.saturating_add(sum)) / count,
        }
    }));
    routes.sort_by_key(|route| {
        let key = match order {
            RouteOrder::Time => 0,
            RouteOrder::P95 => route.p95_us,
            RouteOrder::Errors => route.errors,
        };
        Reverse((key, route.total_us))
    });
    routes.truncate(MAX_ROUTES);
    routes
}

/// The app and the path segments of each request, with placeholders for those that vary.
fn patterns<'a>(requests: &[&'a LoggedRequest]) -> Vec<Vec<&'a str>> {
    let mut patterns = Vec::from_iter(requests.iter().map(|request| segments(request)));
    for depth in 1..=MAX_SEGMENTS {
        let mut names: BTreeMap<Vec<&str>, BTreeMap<&str, usize>> = BTreeMap::new();
        for pattern in patterns.iter().filter(|pattern| pattern.len() > depth) {
            *names
                .entry(pattern[..depth].to_vec())
                .or_default()
                .entry(pattern[depth])
                .or_default() += 1;
        }
        // Among many names, the frequent ones stay: they are pages of their own.
        let varied = names.into_iter().filter(|(_, names)| names.len() > MAX_NAMES);
        let frequent = BTreeMap::from_iter(varied.map(|(prefix, names)| {
            let min = (names.values().sum::<usize>() / MAX_NAMES).max(2);
            let names = names.into_iter().filter(|(name, count)| *count >= min || *name == ID);
            (prefix, BTreeSet::from_iter(names.map(|(name, _)| name)))
        }));
        for pattern in patterns.iter_mut().filter(|pattern| pattern.len() > depth) {
            if frequent.get(&pattern[..depth]).is_some_and(|names| !names.contains(pattern[depth]))
            {
                pattern[depth] = ANY;
            }
        }
    }
    patterns
}

fn segments(request: &LoggedRequest) -> Vec<&str> {
    let path = request.path.split('?').next().unwrap_or_default();
    let segments = path.strip_prefix('/').unwrap_or(path).splitn(MAX_SEGMENTS, '/');
    let segments = segments.map(|segment| match segment {
        _ if segment.contains('/') => ANY,
        _ if is_id(segment) => ID,
        _ => segment,
    });
    std::iter::once(request.app.as_str()).chain(segments).collect()
}

/// Numbers, dates, UUIDs, hashes and tokens, also with a file extension.
fn is_id(segment: &str) -> bool {
    let stem = segment.split('.').next().unwrap_or_default();
    let digits = stem.bytes().filter(u8::is_ascii_digit).count();
    let is_numeric =
        digits > 0 && stem.bytes().all(|it| it.is_ascii_digit() || b"-_".contains(&it));
    is_numeric || (stem.len() >= 8 && digits * 4 >= stem.len()) || segment.len() > MAX_SEGMENT_BYTES
}

fn clients(requests: &[&LoggedRequest]) -> Vec<ClientTop> {
    let mut clients: BTreeMap<_, (u64, u64, &str)> = BTreeMap::new();
    for request in requests {
        let (count, total_us, agent) = clients.entry((&request.app, &request.client)).or_default();
        (*count, *agent) = (*count + 1, &request.user_agent);
        *total_us = total_us.saturating_add(service_us(request));
    }
    let mut clients = Vec::from_iter(clients);
    clients.sort_by_key(|(_, (count, ..))| Reverse(*count));
    let row =
        |((app, address), (requests, total_us, agent)): ((&String, &String), (_, _, &str))| {
            ClientTop {
                app: app.clone(),
                address: address.clone(),
                requests,
                total_us,
                user_agent: agent.to_owned(),
            }
        };
    clients.into_iter().take(MAX_CLIENTS).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(path: &str, status: u16, took_ms: u64) -> LogMatch {
        let request = LoggedRequest {
            app: "shop".to_owned(),
            method: "GET".to_owned(),
            path: path.to_owned(),
            client: format!("192.0.2.{}", status / 100),
            status,
            took_us: took_ms * 1000,
            ..LoggedRequest::default()
        };
        let (at_ms, node, source, instance, line) = Default::default();
        LogMatch { at_ms, node, source, instance, line, request: Some(Box::new(request)) }
    }

    fn ranked(lines: &[LogMatch], order: RouteOrder) -> Vec<String> {
        summarize(lines, order).routes.into_iter().map(|route| route.route).collect()
    }

    #[test]
    fn ids_are_collapsed_and_names_are_not() {
        for (path, route) in [
            ("/", "/"),
            ("/item/17?ref=3", "/item/:id"),
            ("/api/v2/oauth2/", "/api/v2/oauth2/"),
            ("/u/3f2504e0-4f89-11d3-9a0c-0305e82c3301/edit", "/u/:id/edit"),
            ("/archive/2026-01-31/42.json", "/archive/:id/:id"),
            ("/a/b/c/d/e/f/g/h/i/j", "/a/b/c/d/e/f/g/*"),
        ] {
            assert_eq!(ranked(&[line(path, 200, 1)], RouteOrder::Time), [route]);
        }
    }

    #[test]
    fn many_slugs_are_one_route_beside_the_frequent_pages() {
        let slugs = ('a'..='z').map(|letter| line(&format!("/blog/about-{letter}"), 200, 1));
        let lines = Vec::from_iter(slugs.chain((0..5).map(|_| line("/blog/feed", 200, 1))));
        assert_eq!(ranked(&lines, RouteOrder::Time), ["/blog/*", "/blog/feed"]);
    }

    #[test]
    fn each_order_has_its_own_first_route() {
        let mut lines = vec![line("/busy", 200, 100); 50];
        lines.extend([line("/slow", 200, 900), line("/broken", 500, 1)]);
        let first = |order| ranked(&lines, order).swap_remove(0);
        assert_eq!(
            [RouteOrder::Time, RouteOrder::P95, RouteOrder::Errors].map(first),
            ["/busy", "/slow", "/broken"]
        );
        let top = summarize(&lines, RouteOrder::Time);
        assert_eq!((top.routes[0].total_us, top.routes[0].p95_us), (5_000_000, 100_000));
        assert_eq!((top.clients[0].address.as_str(), top.clients[0].requests), ("192.0.2.2", 51));
    }

    proptest::proptest! {
        #[test]
        fn any_paths_give_a_bounded_summary(paths in proptest::collection::vec("[/a-c1.?é]{0,24}", 0..200)) {
            let lines = Vec::from_iter(paths.iter().map(|path| line(path, 200, 1)));
            let top = summarize(&lines, RouteOrder::Time);
            proptest::prop_assert!(top.routes.len() <= MAX_ROUTES && top.requests == paths.len() as u64);
        }
    }
}
