//! The policies that refuse writes instead of evicting keys without a TTL.

use rung_cache::Policy;
use rung_cache_server::{AppRecord, Scope, Server};
use rung_scram::ScramVerifier;

use crate::support::{Client, PASSWORD, Reply, server};

const LIMIT: usize = 1 << 20;

fn small(policy: Policy) -> Server {
    let (server, verifier) = (server(), ScramVerifier::new(PASSWORD));
    let (name, scope) = ("photos".to_owned(), Scope::Near);
    server.set_apps(vec![AppRecord { name, verifier, memory: LIMIT, policy, scope, epoch: 0 }]);
    server
}

/// Writes keys until that fails or three times the limit is written. Returns their number.
fn fill(client: &mut Client, prefix: &str, options: &str) -> usize {
    let value = "x".repeat(2000);
    let written = (0..3 * LIMIT / value.len()).take_while(|number| {
        let reply = client.ask(&format!("SET {prefix}{number} {value}{options}"));
        assert!(reply == Reply::text("OK") || reply.is_error("OOM command not allowed"));
        reply == Reply::text("OK")
    });
    written.count()
}

#[test]
fn noeviction_refuses_what_adds_data_and_nothing_halfway() {
    let server = small(Policy::NoEviction);
    let mut client = Client::new(&server);
    client.ask("RPUSH jobs a b c");
    let keys = fill(&mut client, "key", " EX 1000");
    assert!((400..530).contains(&keys), "{keys}");
    assert_eq!(client.ask("DBSIZE"), Reply::Int(keys as i64 + 1));
    for line in ["XADD s * a 1", "XGROUP CREATE s g $ MKSTREAM", "RPUSH jobs d", "INCR n"] {
        assert!(client.ask(line).is_error("OOM"), "{line}");
    }
    for line in ["MULTI", "LPOP jobs", "SET a 1"] {
        client.ask(line);
    }
    assert!(client.ask("EXEC").is_error("EXECABORT Transaction discarded because of: OOM"));
    let (push, pop) = ("redis.call('RPUSH', 'done', 1)", "redis.call('LPOP', 'jobs')");
    for (script, is_refused) in [
        (format!("{push} {pop}"), true),
        (format!("#!lua\n{pop}"), true),
        (format!("{pop} {push}"), false),
        (format!("#!lua flags=allow-oom\n{push}"), false),
    ] {
        assert_eq!(client.eval("EVAL", &script, "0").is_error("OOM"), is_refused, "{script}");
    }
    assert_eq!((client.ask("LLEN jobs"), client.ask("LLEN done")), (Reply::Int(2), Reply::Int(2)));
    (0..keys).step_by(9).for_each(|number| _ = client.ask(&format!("DEL key{number}")));
    assert_eq!(client.ask("SET a 1"), Reply::text("OK"));
    assert_eq!(server.figures()[0].store.evicted, 0);
}

#[test]
fn volatile_lru_evicts_only_keys_with_a_ttl() {
    let server = small(Policy::VolatileLru);
    let mut client = Client::new(&server);
    (0..200).for_each(|number| _ = client.ask(&format!("XADD jobs * job {number}")));
    assert_eq!(fill(&mut client, "page", " EX 1000"), 3 * LIMIT / 2000);
    let keys = fill(&mut client, "session", "");
    assert!((400..530).contains(&keys), "{keys}");
    assert_eq!(client.ask("DBSIZE"), Reply::Int(keys as i64 + 1));
    assert_eq!(client.ask("XLEN jobs"), Reply::Int(200));
    assert_eq!(server.figures()[0].store.evicted_without_ttl, 0);
    let Reply::Text(info) = client.ask("INFO") else { panic!() };
    assert!(info.contains("maxmemory_policy:volatile-lru\r\n") && info.contains(",expires=0,"));
    (0..keys).for_each(|number| _ = client.ask(&format!("EXPIRE session{number} 1000")));
    assert_eq!(client.ask("SET a 1"), Reply::text("OK"));
}

#[test]
fn other_policies_count_the_evicted_keys_without_a_ttl() {
    let server = small(Policy::Lru);
    let mut client = Client::new(&server);
    fill(&mut client, "page", " EX 1000");
    assert_eq!(server.figures()[0].store.evicted_without_ttl, 0);
    fill(&mut client, "job", "");
    assert!(server.figures()[0].store.evicted_without_ttl > 500);
}

const EVICTING: [Policy; 4] = [Policy::Default, Policy::Lru, Policy::Lfu, Policy::Fifo];

#[test]
fn job_queues_are_not_evicted_but_other_collections_are() {
    for policy in EVICTING {
        let server = small(policy);
        let mut client = Client::new(&server);
        // The consumers find their queues empty, and stop.
        for line in ["BRPOP mail 0.001", "ZPOPMIN due", "LMOVE new active LEFT LEFT", "LPOP brief"]
        {
            client.ask(line);
        }
        client.ask("XREAD BLOCK 1 STREAMS events $");
        client.ask("XGROUP CREATE tasks workers $ MKSTREAM");
        for key in ["mail", "new", "active", "brief", "timeline"] {
            client.ask(&format!("RPUSH {key} job"));
        }
        for line in
            ["ZADD due 1 job", "ZADD ranking 1 ada", "XADD events * a 1", "EXPIRE brief 999"]
        {
            client.ask(line);
        }
        for round in 0..4 {
            assert_eq!(fill(&mut client, &format!("page{round}:"), ""), 3 * LIMIT / 2000);
        }
        let queues = client.ask("EXISTS mail new active due events tasks");
        assert_eq!(queues, Reply::Int(6), "{policy:?}");
        assert_eq!(client.ask("EXISTS brief timeline ranking"), Reply::Int(0), "{policy:?}");
    }
}

#[test]
fn writes_are_refused_only_while_nothing_but_queues_is_left() {
    for policy in EVICTING {
        let server = small(policy);
        let mut client = Client::new(&server);
        fill(&mut client, "page", "");
        client.ask("LPOP jobs");
        let push = format!("RPUSH jobs {}", "x".repeat(2000));
        let jobs = (0..1000).take_while(|_| !client.ask(&push).is_error("OOM")).count() as i64;
        assert!((350..530).contains(&jobs), "{policy:?} {jobs}");
        assert_eq!(
            (client.ask("LLEN jobs"), client.ask("DBSIZE")),
            (Reply::Int(jobs), Reply::Int(1))
        );
        assert!(client.ask("SET page 1").is_error("OOM"));
        client.ask("LPOP jobs 200");
        assert_eq!(fill(&mut client, "page", ""), 3 * LIMIT / 2000, "{policy:?}");
        assert_eq!(client.ask("LLEN jobs"), Reply::Int(jobs - 200));
    }
}

#[test]
fn an_app_needs_one_node_once_it_relies_on_keys_of_several_slots() {
    let needs_one_node = |lines: &[&str]| {
        let server = small(Policy::Default);
        let mut client = Client::new(&server);
        lines.iter().for_each(|line| _ = client.ask(line));
        server.figures()[0].needs_one_node
    };
    assert!(needs_one_node(&["MULTI", "DECR ada", "INCR bob", "EXEC"]));
    assert!(needs_one_node(&["RENAME ada bob"]));
    assert!(needs_one_node(&["EVAL return 2 ada bob"]));
    assert!(!needs_one_node(&["MSET ada 1 bob 2", "MGET ada bob", "DEL ada bob"]));
    assert!(!needs_one_node(&["MULTI", "INCR {a}1", "EXPIRE {a}1 9", "INCR {a}2", "EXEC"]));
}

#[test]
fn a_key_above_the_limit_is_refused() {
    let server = small(Policy::NoEviction);
    let mut client = Client::new(&server);
    let longest = "k".repeat(16 * 1024);
    assert_eq!(client.ask(&format!("SET {longest} 1")), Reply::text("OK"));
    for key in [format!("{longest}k"), longest.repeat(5)] {
        for line in [format!("SET {key} 1"), format!("RENAME {longest} {key}")] {
            assert!(client.ask(&line).is_error("key is longer"));
        }
    }
    assert_eq!(client.ask("DBSIZE"), Reply::Int(1));
}
