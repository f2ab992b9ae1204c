//! Keys on three nodes, and a client that knows one of them.

use std::time::Duration;

use rung_cache_server::TopKey;

use crate::nodes::{Nodes, members};
use crate::support::{Client, Reply};

/// Keys of which every node has some.
fn keys() -> impl Iterator<Item = String> {
    (0..300).map(|number| format!("key-{number}"))
}

fn fill(client: &mut Client) {
    for key in keys() {
        assert_eq!(client.ask(&format!("SET {key} of-{key}")), Reply::text("OK"));
    }
}

#[test]
fn whatever_node_is_asked_finds_every_key() {
    let nodes = Nodes::start();
    fill(&mut nodes.client(0));
    for node in 0..3 {
        let mut client = nodes.client(node);
        for key in keys() {
            assert_eq!(client.ask(&format!("GET {key}")), Reply::text(&format!("of-{key}")));
        }
        assert_eq!(client.ask("DBSIZE"), Reply::Int(300));
        let Reply::Array(all) = client.ask("KEYS *") else { panic!() };
        assert_eq!(all.len(), 300);
        assert_eq!(
            client.ask("MGET key-1 nothing key-2 key-3 key-4"),
            Reply::Array(vec![
                Reply::text("of-key-1"),
                Reply::Null,
                Reply::text("of-key-2"),
                Reply::text("of-key-3"),
                Reply::text("of-key-4"),
            ])
        );
    }
    let mut client = nodes.client(1);
    let (mut cursor, mut scanned) = ("0".to_owned(), 0);
    loop {
        let Reply::Array(reply) = client.ask(&format!("SCAN {cursor} COUNT 20")) else { panic!() };
        let [Reply::Text(next), Reply::Array(keys)] = &reply[..] else { panic!("{reply:?}") };
        scanned += keys.len();
        if next == "0" {
            break;
        }
        cursor.clone_from(next);
    }
    assert_eq!(scanned, 300);
    assert_eq!(client.ask("MSET a 1 b 2 c 3 d 4 e 5"), Reply::text("OK"));
    assert_eq!(client.ask("DEL a b c d e f"), Reply::Int(5));
    assert!(
        matches!(client.ask("SINTER a b c d e f"), Reply::Error(why) if why.starts_with("CROSSSLOT"))
    );
    assert_eq!(client.ask("FLUSHALL"), Reply::text("OK"));
    assert_eq!(nodes.client(2).ask("DBSIZE"), Reply::Int(0));
}

#[test]
fn replies_come_in_the_order_of_the_commands_wherever_their_keys_are() {
    let nodes = Nodes::start();
    let mut client = nodes.client(0);
    fill(&mut client);
    client.ask("SELECT 3");
    client.ask("SET key-7 other");
    client.ask("SELECT 0");
    for key in keys() {
        client.say(&format!("GET {key}"));
    }
    client.say("PING");
    client.say("SELECT 3");
    client.say("GET key-7");
    for key in keys() {
        assert_eq!(client.hear(), Reply::text(&format!("of-{key}")));
    }
    assert_eq!(client.hear(), Reply::text("PONG"));
    assert_eq!(client.hear(), Reply::text("OK"));
    assert_eq!(client.hear(), Reply::text("other"));
}

#[test]
fn transactions_and_waiting_work_across_nodes() {
    let nodes = Nodes::start();
    let (mut client, mut other) = (nodes.client(0), nodes.client(1));
    for line in ["MULTI", "SET a 1", "SET b 2", "SET c 3", "INCR c", "GET a"] {
        client.ask(line);
    }
    let ok = || Reply::text("OK");
    let expected = vec![ok(), ok(), ok(), Reply::Int(4), Reply::text("1")];
    assert_eq!(client.ask("EXEC"), Reply::Array(expected));
    // Commands with keys on several nodes are taken apart there as well.
    for line in ["MULTI", "MSET a 1 b 2 c 3 d 4", "MGET d nothing a b c", "DEL a d x", "PING"] {
        client.ask(line);
    }
    let found = ["4", "", "1", "2", "3"].map(|it| match it {
        "" => Reply::Null,
        text => Reply::text(text),
    });
    let expected = vec![ok(), Reply::Array(found.into()), Reply::Int(2), Reply::text("PONG")];
    assert_eq!(client.ask("EXEC"), Reply::Array(expected));
    // One key at a time is watched wherever it is.
    for key in ["a", "b", "c"] {
        for (change, is_broken) in [(key, true), ("unrelated", false)] {
            client.ask(&format!("WATCH {key}"));
            assert_eq!(other.ask(&format!("SET {change} 7")), ok());
            client.ask("MULTI");
            client.ask(&format!("GET {key}"));
            let expected =
                if is_broken { Reply::Null } else { Reply::Array(vec![Reply::text("7")]) };
            assert_eq!(client.ask("EXEC"), expected, "{key} {change}");
        }
    }
    for number in 0..10 {
        client.say(&format!("BLPOP jobs-{number} 0"));
        assert_eq!(other.ask(&format!("RPUSH jobs-{number} x")), Reply::Int(1));
        assert_eq!(client.hear(), Reply::texts(&[&format!("jobs-{number}"), "x"]));
    }
}

#[test]
fn copies_are_known_to_be_old_wherever_the_key_is_and_whoever_changes_it() {
    let nodes = Nodes::start();
    let (mut keeper, mut other) = (nodes.client(0), nodes.client(1));
    keeper.ask("HELLO 3");
    assert_eq!(keeper.ask("CLIENT TRACKING ON"), Reply::text("OK"));
    let outdated = |name: &str| Reply::Push(vec![Reply::text("invalidate"), Reply::texts(&[name])]);
    for key in keys().take(30) {
        assert_eq!(keeper.ask(&format!("GET {key}")), Reply::Null);
        assert_eq!(other.ask(&format!("SET {key} 1")), Reply::text("OK"));
        assert_eq!(keeper.hear(), outdated(&key));
    }
    // When keys move, nobody knows any more who has copies.
    keeper.ask("GET key-1");
    nodes.tell(&members([(1, 1), (2, 1)]));
    let all = Reply::Push(vec![Reply::text("invalidate"), Reply::Null]);
    assert_eq!(keeper.hear(), all);
}

#[test]
fn client_side_caches_are_invalidated_when_the_server_of_their_keys_stops() {
    let nodes = Nodes::with_owner(2);
    let mut client = nodes.client(0);
    client.ask("HELLO 3");
    assert_eq!(client.ask("CLIENT TRACKING ON"), Reply::text("OK"));
    assert_eq!(client.ask("GET key"), Reply::Null);
    // The members do not change, as when the cache actor restarts.
    nodes.stop_node(1);
    assert_eq!(client.hear(), Reply::Push(vec![Reply::text("invalidate"), Reply::Null]));
}

#[test]
fn the_keys_that_stand_out_are_found_on_all_nodes() {
    let nodes = Nodes::start();
    let mut client = nodes.client(1);
    fill(&mut client);
    client.ask("SELECT 2");
    client.ask(&format!("SET long {}", "x".repeat(5_000)));
    let server = nodes.server(0);
    let top = std::thread::scope(|scope| {
        let lasts = Duration::from_secs(1);
        let runtime = &nodes.runtime;
        let looking = scope.spawn(move || runtime.block_on(server.top("photos", 2, lasts)));
        while !looking.is_finished() {
            assert_eq!(client.ask("STRLEN long"), Reply::Int(5_000));
        }
        looking.join().unwrap().unwrap()
    });
    let names = |keys: &[TopKey]| -> Vec<(Vec<u8>, u8)> {
        keys.iter().map(|key| (key.name.clone(), key.database)).collect()
    };
    assert_eq!(names(&top.used), [(b"long".to_vec(), 2)]);
    assert!(top.used[0].commands == top.commands && top.commands > 0);
    assert_eq!(names(&top.largest)[0], (b"long".to_vec(), 2));
    assert!(top.largest[0].bytes > 5_000 && top.largest[1].bytes < 200);
}

#[test]
fn data_centers_share_the_keys_of_apps_that_want_it() {
    let nodes = Nodes::with(&members([(1, 1), (2, 1), (3, 1)]), ["east", "west", "north"]);
    let client = |node: usize, user: &str| {
        let mut client = Client::stranger(nodes.server(node).address());
        assert_eq!(client.ask(&format!("AUTH {user}")), Reply::text("OK"));
        client
    };
    for (user, wanted) in [("photos secret", Reply::Null), ("shared wide", Reply::text("1"))] {
        let (mut east, mut west) = (client(0, user), client(1, user));
        for key in keys().take(30) {
            assert_eq!(east.ask(&format!("SET {key} 1 NX")), Reply::text("OK"));
            assert_eq!(west.ask(&format!("GET {key}")), wanted, "{user} {key}");
        }
    }
}

#[test]
fn a_node_that_dies_takes_its_keys_along_and_comes_back_without_them() {
    let nodes = Nodes::start();
    let mut client = nodes.client(0);
    fill(&mut client);
    nodes.tell_but(Some(2), &members([(1, 1), (3, 1)]));
    let mut client = nodes.client(0);
    let Reply::Int(left) = client.ask("DBSIZE") else { panic!() };
    assert!((140..260).contains(&left), "{left} of 300 are left");
    // What is written meanwhile is not forgotten when the node comes back, but what it had is.
    fill(&mut client);
    nodes.tell(&members([(1, 1), (2, 9), (3, 1)]));
    for key in keys() {
        assert_eq!(nodes.client(1).ask(&format!("GET {key}")), Reply::text(&format!("of-{key}")));
    }
    assert_eq!(nodes.client(0).ask("DBSIZE"), Reply::Int(300));
}

#[test]
fn who_asks_for_keys_of_a_node_that_has_just_died_is_answered_when_others_have_them() {
    let nodes = Nodes::start();
    nodes.tell(&members([(1, 1), (2, 1), (4, 1)]));
    let mut client = nodes.client(0);
    keys().for_each(|key| client.say(&format!("SET {key} 1")));
    // It has come so far, and the next key is on the fourth.
    assert_eq!(client.hear(), Reply::text("OK"));
    nodes.tell(&members([(1, 1), (2, 1), (3, 2)]));
    keys().skip(1).for_each(|_| assert_eq!(client.hear(), Reply::text("OK")));
    assert_eq!(nodes.client(2).ask("DBSIZE"), Reply::Int(300));
}

#[test]
fn keys_move_to_a_node_that_comes_and_from_one_that_goes() {
    let nodes = Nodes::start();
    nodes.tell(&members([(1, 1)]));
    let mut client = nodes.client(0);
    fill(&mut client);
    for line in ["HSET hash a 1 b 2", "RPUSH list a b", "SADD set a", "ZADD sorted 1.5 a"] {
        for number in 0..10 {
            client.ask(&line.replacen(' ', &format!(" {number}-"), 1));
        }
    }
    client.ask("SET key-7 other EX 1000");
    let all = |client: &mut Client| {
        let mut all: Vec<Reply> = keys().map(|key| client.ask(&format!("GET {key}"))).collect();
        for number in 0..10 {
            all.push(client.ask(&format!("HGETALL {number}-hash")));
            all.push(client.ask(&format!("LRANGE {number}-list 0 -1")));
            all.push(client.ask(&format!("SMEMBERS {number}-set")));
            all.push(client.ask(&format!("ZRANGE {number}-sorted 0 -1 WITHSCORES")));
        }
        all
    };
    let before = all(&mut client);
    for have in [vec![1, 2], vec![1, 2, 3], vec![2, 3], vec![3]] {
        nodes.tell(&members(have.iter().map(|node| (*node, 1))));
        for node in 0..3 {
            assert_eq!(all(&mut nodes.client(node)), before, "{have:?}");
        }
        assert_eq!(nodes.client(0).ask("DBSIZE"), Reply::Int(340));
    }
    let Reply::Int(left) = nodes.client(0).ask("TTL key-7") else { panic!() };
    assert!((900..=1000).contains(&left), "{left}");
}
