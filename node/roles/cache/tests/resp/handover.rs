//! Slots move while clients use their keys.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::churn::Churn;
use crate::nodes::{Nodes, members};
use crate::support::{Client, Reply, eventually, scale};

const KEYS: usize = 12;

fn ok() -> Reply {
    Reply::text("OK")
}

fn fill(client: &mut Client, value: &str) {
    let pairs: String = (0..300).map(|number| format!(" key-{number} {value}")).collect();
    assert_eq!(client.ask(&format!("MSET{pairs}")), ok());
}

fn all_three() -> Vec<rung_cache_server::Member> {
    members([(1, 1), (2, 1), (3, 1)])
}

/// Repeats `round` on a thread for each worker while the members change.
fn under_churn(nodes: &Nodes, workers: Vec<Box<dyn FnMut(i64) + Send + '_>>) {
    let mut churn = Churn::new(nodes, 7);
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for mut round in workers {
            let rounds = (1..).take_while(|_| !is_over.load(Ordering::Relaxed));
            scope.spawn(move || rounds.for_each(&mut round));
        }
        let changes = scope.spawn(|| {
            for step in 0..20 * scale() {
                churn.step();
                if step % 2 == 0 {
                    nodes.await_handover();
                }
            }
        });
        let result = changes.join();
        is_over.store(true, Ordering::Relaxed);
        result.unwrap();
    });
    churn.finish();
}

#[test]
fn no_write_is_lost_and_no_lock_is_granted_twice_while_slots_move() {
    let nodes = Nodes::start();
    let [mut plain, mut scripted, mut watching, mut jobs] = [0; 4].map(|node| nodes.client(node));
    let mut memcached = Client::stranger(nodes.server(0).memcached_address());
    memcached.raw(b"set login 0 0 13\r\nphotos secret\r\n");
    assert_eq!(memcached.read(8), "STORED\r\n");
    for key in 0..KEYS {
        assert_eq!(plain.ask(&format!("MSET lock-{key} first count-{key} 0")), ok());
    }
    let pipelines = move |round| {
        for key in 0..KEYS {
            plain.say(&format!("RPUSH list-{key} x"));
            plain.say(&format!("SET lock-{key} second NX"));
            plain.say(&format!("LLEN list-{key}"));
        }
        for _ in 0..KEYS {
            let expected = [Reply::Int(round), Reply::Null, Reply::Int(round)];
            assert_eq!([plain.hear(), plain.hear(), plain.hear()], expected);
        }
    };
    let scripts = move |round| {
        for key in 0..KEYS {
            let script = "return redis.call('INCR', KEYS[1] .. ':undeclared')";
            assert_eq!(scripted.eval("EVAL", script, &format!("1 {{{key}}}")), Reply::Int(round));
        }
    };
    let transactions = move |round: i64| {
        let before = if round == 1 { Reply::Null } else { Reply::text(&(round - 1).to_string()) };
        loop {
            assert_eq!(watching.ask("WATCH watched"), ok());
            assert_eq!(watching.ask("GET watched"), before);
            watching.ask("MULTI");
            watching.ask("INCR watched");
            match watching.ask("EXEC") {
                Reply::Null => {}
                reply => break assert_eq!(reply, Reply::Array(vec![Reply::Int(round)])),
            }
        }
    };
    let blocking = move |round: i64| {
        let queue = format!("jobs-{}", round % 7);
        jobs.say(&format!("RPUSH {queue} {round}"));
        jobs.say(&format!("BLPOP {queue} 0"));
        assert_eq!(jobs.hear(), Reply::Int(1));
        assert_eq!(jobs.hear(), Reply::texts(&[&queue, &round.to_string()]));
    };
    let counters = move |round: i64| {
        for key in 0..KEYS {
            let expected = format!("{round}\r\n");
            memcached.raw(format!("incr count-{key} 1\r\n").as_bytes());
            assert_eq!(memcached.read(expected.len()), expected);
        }
    };
    under_churn(
        &nodes,
        vec![
            Box::new(pipelines),
            Box::new(scripts),
            Box::new(transactions),
            Box::new(blocking),
            Box::new(counters),
        ],
    );
}

#[test]
fn a_new_owner_waits_for_the_previous_one_to_stop_serving() {
    let nodes = Nodes::with_owner(1);
    let (mut old, mut new) = (nodes.client(0), nodes.client(1));
    let change = nodes.change(&members([(2, 2)]));
    nodes.apply(1, &change);
    nodes.apply(2, &change);
    new.say("SET lock second NX");
    assert_eq!(old.ask("SET lock first NX"), ok());
    nodes.apply(0, &change);
    assert_eq!(new.hear(), Reply::Null);
    assert_eq!(old.ask("GET lock"), Reply::text("first"));
}

#[test]
fn a_node_that_skipped_a_change_and_its_reversal_serves_one_that_saw_only_the_change() {
    let nodes = Nodes::with_owner(1);
    assert_eq!(nodes.client(0).ask("SET key x"), ok());
    let (change, reversal) = (nodes.change(&members([(2, 2)])), nodes.change(&members([(1, 1)])));
    nodes.apply(2, &change);
    nodes.apply(1, &reversal);
    assert_eq!(nodes.client(2).ask("GET key"), Reply::text("x"));
}

#[test]
fn blocked_clients_follow_their_keys_and_watches_break() {
    let nodes = Nodes::with_owner(1);
    let mut blocked: Vec<Client> = (0..3).map(|node| nodes.client(node)).collect();
    let (mut watcher, mut other) = (nodes.client(1), nodes.client(0));
    blocked.iter_mut().for_each(|client| client.say("BLPOP jobs 0"));
    eventually(
        "three clients block",
        || matches!(other.ask("INFO clients"), Reply::Text(text) if text.contains("blocked_clients:3")),
    );
    assert_eq!(watcher.ask("WATCH balance"), ok());
    nodes.tell(&members([(3, 2)]));
    assert_eq!(other.ask("RPUSH jobs x x x"), Reply::Int(3));
    blocked.iter_mut().for_each(|it| assert_eq!(it.hear(), Reply::texts(&["jobs", "x"])));
    assert_eq!(other.ask("SET balance 1"), ok());
    watcher.ask("MULTI");
    watcher.ask("SET balance 2");
    assert_eq!(watcher.ask("EXEC"), Reply::Null);
}

#[test]
fn a_scan_returns_every_key_across_a_move_and_a_flush_leaves_none() {
    let nodes = Nodes::with_owner(1);
    let mut client = nodes.client(0);
    fill(&mut client, "x");
    let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
    for call in 0.. {
        match call {
            3 => nodes.tell(&all_three()),
            9 => nodes.tell(&members([(2, 1)])),
            _ => {}
        }
        let Reply::Array(reply) = client.ask(&format!("SCAN {cursor} COUNT 20")) else { panic!() };
        let [Reply::Text(next), Reply::Array(keys)] = &reply[..] else { panic!("{reply:?}") };
        found.extend(keys.iter().map(|key| format!("{key:?}")));
        if next == "0" {
            break;
        }
        cursor.clone_from(next);
    }
    assert_eq!(found.len(), 300);
    nodes.tell(&members([(1, 5), (2, 1), (3, 5)]));
    assert_eq!(client.ask("FLUSHALL"), ok());
    nodes.await_handover();
    assert_eq!(client.ask("DBSIZE"), Reply::Int(0));
}

#[test]
fn keys_of_a_node_that_was_cut_off_never_come_back() {
    let nodes = Nodes::with_owner(2);
    let mut client = nodes.client(0);
    fill(&mut client, "stale");
    nodes.tell_but(Some(2), &members([(1, 2)]));
    assert_eq!(client.ask("DBSIZE"), Reply::Int(0));
    // It returns just as the slots move again, to it and to another node.
    nodes.tell(&members([(2, 3), (3, 3)]));
    assert_eq!(client.ask("DBSIZE"), Reply::Int(0));
    fill(&mut client, "new");
    nodes.tell(&members([(1, 4)]));
    assert_eq!(client.ask("DBSIZE"), Reply::Int(300));
}

#[test]
fn commands_go_on_when_the_previous_owner_dies_during_a_move() {
    let nodes = Nodes::with_owner(2);
    fill(&mut nodes.client(0), "x");
    let change = nodes.change(&members([(1, 2)]));
    nodes.apply(0, &change);
    nodes.apply(2, &change);
    let mut client = nodes.client(2);
    client.say("GET key-1");
    nodes.stop_node(1);
    assert_eq!(client.hear(), Reply::Null);
}

#[test]
fn a_data_center_inherits_the_keys_of_another_but_never_merges_them() {
    let nodes = Nodes::with(&members([(1, 1)]), ["east", "west", "west"]);
    let (mut east, mut west) = (nodes.client(0), nodes.client(2));
    fill(&mut east, "x");
    nodes.tell(&members([(2, 2), (3, 2)]));
    assert_eq!(east.ask("DBSIZE"), Reply::Int(300));
    nodes.tell(&members([(1, 3), (2, 2), (3, 2)]));
    assert_eq!(east.ask("DBSIZE"), Reply::Int(0));
    assert_eq!(east.ask("MSET a 1 b 1 c 1 d 1 e 1 f 1"), ok());
    nodes.tell(&members([(2, 2)]));
    nodes.await_handover();
    assert_eq!(west.ask("DBSIZE"), Reply::Int(300));
}
