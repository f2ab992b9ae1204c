//! With one cache node, a client of another node notices no difference.

use crate::nodes::Nodes;
use crate::support::{Client, Reply, eventually};

fn ok() -> Reply {
    Reply::text("OK")
}

#[test]
fn a_watched_transaction_can_publish_and_select_and_does_neither_if_it_aborts() {
    let nodes = Nodes::with_owner(2);
    let (mut client, mut other, mut listener) = (nodes.client(0), nodes.client(1), nodes.client(2));
    listener.ask("SUBSCRIBE changes");
    for (is_broken, value) in [(true, "lost"), (false, "kept")] {
        assert_eq!(client.ask("WATCH key"), ok());
        if is_broken {
            other.ask("SET key other");
        }
        for line in ["MULTI", "SET key 0", "SELECT 1", "SET key 1"] {
            client.ask(line);
        }
        client.ask(&format!("PUBLISH changes {value}"));
        let committed = Reply::Array(vec![ok(), ok(), ok(), Reply::Int(1)]);
        assert_eq!(client.ask("EXEC"), if is_broken { Reply::Null } else { committed });
        assert_eq!(client.ask("GET key"), Reply::text(if is_broken { "other" } else { "1" }));
    }
    assert_eq!(other.ask("GET key"), Reply::text("0"));
    assert_eq!(listener.hear(), Reply::texts(&["message", "changes", "kept"]));
}

#[test]
fn subscribers_count_and_receive_on_every_node() {
    let nodes = Nodes::with_owner(2);
    let (mut exact, mut pattern) = (nodes.client(0), nodes.client(2));
    exact.ask("SUBSCRIBE news");
    pattern.ask("PSUBSCRIBE n*");
    let subscribers = |count| Reply::Array(vec![Reply::text("news"), Reply::Int(count)]);
    for node in 0..3 {
        let mut client = nodes.client(node);
        assert_eq!(client.ask("PUBSUB NUMSUB news"), subscribers(1));
        assert_eq!(client.ask("PUBSUB NUMPAT"), Reply::Int(1));
        assert_eq!(client.ask("PUBSUB CHANNELS"), Reply::texts(&["news"]));
        assert_eq!(client.ask("PUBLISH news x"), Reply::Int(2));
        let script = "return redis.call('PUBLISH', 'news', 'x')";
        assert_eq!(client.eval("EVAL", script, "0"), Reply::Int(2));
        for _ in 0..2 {
            assert_eq!(exact.hear(), Reply::texts(&["message", "news", "x"]));
            assert_eq!(pattern.hear(), Reply::texts(&["pmessage", "n*", "news", "x"]));
        }
    }
    let mut client = nodes.client(1);
    exact.ask("UNSUBSCRIBE news");
    assert_eq!(client.ask("PUBSUB NUMSUB news"), subscribers(0));
    nodes.stop_node(2);
    eventually("its subscribers are gone", || client.ask("PUBLISH news x") == Reply::Int(0));
}

#[test]
fn a_connection_that_logs_in_as_another_app_sees_only_that_app() {
    let nodes = Nodes::with_owner(2);
    let mut client = nodes.client(0);
    assert_eq!(client.ask("SET key photos"), ok());
    assert_eq!(client.ask("AUTH notes other"), ok());
    assert_eq!(client.ask("GET key"), Reply::Null);
    client.ask("RESET");
    assert_eq!(client.ask("AUTH photos secret"), ok());
    assert_eq!(client.ask("GET key"), Reply::text("photos"));
}

#[test]
fn scripts_and_statistics_are_the_same_on_every_node() {
    let nodes = Nodes::with_owner(2);
    let mut clients: Vec<Client> = (0..3).map(|node| nodes.client(node)).collect();
    clients[0].ask("SET key x");
    let Reply::Text(hash) = clients[0].ask("SCRIPT LOAD return(7)") else { panic!() };
    for client in &mut clients {
        assert_eq!(client.ask(&format!("EVALSHA {hash} 0")), Reply::Int(7));
        assert_eq!(client.ask(&format!("SCRIPT EXISTS {hash}")), Reply::Array(vec![Reply::Int(1)]));
        assert!(
            matches!(client.ask("INFO keyspace"), Reply::Text(text) if text.contains("keys=1"))
        );
    }
    assert_eq!(clients[2].ask("SCRIPT FLUSH"), ok());
    eventually("the node that loaded the script has dropped it", || {
        clients[0].ask(&format!("SCRIPT EXISTS {hash}")) == Reply::Array(vec![Reply::Int(0)])
    });
}

#[test]
fn a_client_may_write_a_long_pipeline_before_it_reads() {
    let (nodes, text) = (Nodes::with_owner(2), "x".repeat(64 << 10));
    for node in [1, 0] {
        let mut client = nodes.client(node);
        assert_eq!(client.ask(&format!("SET key {text}")), ok());
        // More than the sockets buffer, in both directions.
        for _ in 0..400 {
            client.say(&format!("SET key {text} GET"));
        }
        (0..400).for_each(|_| assert!(client.hear() == Reply::text(&text)));
    }
}
