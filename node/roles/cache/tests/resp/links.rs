//! Clients that share a link to the node that owns their keys.

use crate::nodes::{Nodes, members};
use crate::support::{Client, Reply, await_blocked, eventually};

#[test]
fn clients_share_one_stream_per_thread() {
    const CLIENTS: usize = 12;
    let nodes = Nodes::with(&members([(2, 1)]), ["dc"; 3]);
    let before = nodes.accepted_streams(1);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| nodes.client(0)).collect();
    for (database, client) in clients.iter_mut().enumerate() {
        client.ask(&format!("SELECT {database}"));
        client.raw("INCR counter\r\n".repeat(100).as_bytes());
    }
    for client in &mut clients {
        (1..=100).for_each(|count| assert_eq!(client.hear(), Reply::Int(count)));
    }
    let streams = nodes.accepted_streams(1) - before;
    assert!(streams < CLIENTS, "{streams} streams");
    drop(clients);
    eventually("the sessions close", || !nodes.server(1).has_peer_sessions());
}

#[test]
fn blocked_clients_and_unread_replies_stall_no_other_client() {
    let nodes = Nodes::with_owner(2);
    let mut owner = [nodes.client(1)];
    owner[0].ask("SETRANGE large 2000000 x");
    // Two of each kind, because the server has two threads.
    let pair = || [nodes.client(0), nodes.client(0)];
    let (mut blocked, mut slow, mut others) = (pair(), pair(), pair());
    blocked.iter_mut().for_each(|client| client.say("BLPOP jobs 0"));
    await_blocked(&mut owner, 2);
    for client in &mut slow {
        client.raw(("GET large\r\n".repeat(60) + "SET finished 1\r\n").as_bytes());
        assert_eq!(client.read(8), "$2000001");
    }
    // The owner pauses the pipelines, so neither node buffers their 240 MB of replies.
    for client in &mut others {
        (0..100).for_each(|_| assert_eq!(client.ask("GET finished"), Reply::Null));
    }
    let [disconnected, mut waiting] = blocked;
    drop((disconnected, slow));
    await_blocked(&mut owner, 1);
    assert_eq!(others[0].ask("RPUSH jobs first"), Reply::Int(1));
    assert_eq!(waiting.hear(), Reply::texts(&["jobs", "first"]));
}

#[test]
fn a_script_runs_on_a_cache_thread_and_other_sessions_survive_the_move() {
    let nodes = Nodes::with_owner(2);
    let (mut blocked, mut client) = ([nodes.client(0), nodes.client(0)], nodes.client(0));
    blocked.iter_mut().for_each(|client| client.say("BLPOP jobs 0"));
    await_blocked(&mut [nodes.client(1)], 2);
    let mut listener = nodes.client(2);
    listener.ask("SUBSCRIBE thread-name");
    let script =
        "redis.call('PUBLISH', 'thread-name', '') return redis.call('RPUSH', KEYS[1], 1, 1)";
    assert_eq!(client.eval("EVAL", script, "1 jobs"), Reply::Int(2));
    let message = format!("{:?}", listener.hear());
    assert!(message.contains("rung-cache-"), "{message}");
    for client in &mut blocked {
        assert_eq!(client.hear(), Reply::texts(&["jobs", "1"]));
    }
}

#[test]
fn a_stopped_server_closes_its_links_and_new_clients_reach_its_successor() {
    let nodes = Nodes::with_owner(2);
    let mut idle = [nodes.client(0), nodes.client(0)];
    for client in &mut idle {
        assert_eq!(client.ask("SET key old"), Reply::text("OK"));
    }
    nodes.stop_node(1);
    idle[0].say("GET key");
    assert!(idle[0].is_closed());
    let change = nodes.change(&members([(2, 2)]));
    nodes.start_node(1, &change);
    [0, 2].into_iter().for_each(|node| nodes.apply(node, &change));
    for mut client in [nodes.client(0), nodes.client(0)] {
        assert_eq!(client.ask("GET key"), Reply::Null);
    }
}
