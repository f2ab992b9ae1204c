//! Connections that outlive their primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use rung_journal::Limits;
use tokio::net::TcpStream;

use crate::client::Client;
use crate::cluster::Cluster;

#[derive(Default)]
struct Progress {
    turns: AtomicU64,
    is_over: AtomicBool,
}

/// Increments a counter in every way, and expects each increment to happen exactly once.
async fn count(mut client: Client<TcpStream>, name: String, progress: Arc<Progress>) {
    client.call("SELECT 3").await;
    client.call(&format!("CLIENT SETNAME {name}")).await;
    let script = client.call("SCRIPT LOAD return^redis.call('INCR',KEYS[1])").await;
    let (get, incr) = (format!("GET {name}"), format!("INCR {name}"));
    let mut numbers = 1..;
    let mut next = || numbers.next().unwrap();
    while !progress.is_over.load(SeqCst) {
        assert_eq!(client.call(&incr).await, format!(":{}", next()));
        let last = next();
        assert_eq!(client.call(&format!("EVALSHA {script} 1 {name}")).await, format!(":{last}"));
        client.send_all(&[&get, "MULTI", &incr, "EXEC", &get]).await.unwrap();
        let (before, after) = (last.to_string(), next().to_string());
        for expected in [&before, "+OK", "+QUEUED", &format!("*1 :{after}"), &after] {
            assert_eq!(client.reply().await.unwrap(), expected);
        }
        client.call(&format!("RPUSH {name}:jobs {after}")).await;
        let popped = client.call(&format!("BLPOP {name}:jobs 0")).await;
        assert_eq!(popped, format!("*2 {name}:jobs {after}"));
        progress.turns.fetch_add(1, SeqCst);
    }
    assert_eq!(client.call("CLIENT GETNAME").await, name);
    assert_eq!(client.call(&format!("LLEN {name}:jobs")).await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_continues_on_the_next_primary_and_runs_each_command_once() {
    let mut cluster = Cluster::start(Limits::default()).await;
    cluster.promote(1).await;
    let mut counters = Vec::new();
    for node in [0, 0, 1, 2] {
        let (progress, name) = (Arc::<Progress>::default(), format!("c{}", counters.len()));
        let client = cluster.client(node).await;
        counters.push((tokio::spawn(count(client, name, Arc::clone(&progress))), progress));
    }
    for round in 0..16 {
        for (task, progress) in &counters {
            let turns = progress.turns.load(SeqCst);
            cluster.route_until(|| progress.turns.load(SeqCst) > turns || task.is_finished()).await;
        }
        let primary = cluster.announce().await;
        // Stopping the actor abandons a commit in flight, which usually succeeds.
        match round % 4 {
            3 => cluster.promote((primary + 1) % 3).await,
            _ => cluster.nodes[primary].reload().await,
        }
    }
    for (task, progress) in counters {
        progress.is_over.store(true, SeqCst);
        cluster.route_until(|| task.is_finished()).await;
        task.await.unwrap();
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_with_state_that_cannot_move_is_closed() {
    let cluster = Cluster::start(Limits::default()).await;
    cluster.promote(1).await;
    let mut tied = Vec::new();
    for command in ["MULTI", "WATCH key", "CLIENT TRACKING ON", "QUIT"] {
        tied.push((command, cluster.client(0).await));
        tied.last_mut().unwrap().1.call(command).await;
    }
    let (mut blocked, mut idle) = (cluster.client(0).await, cluster.client(0).await);
    blocked.send_all(&["PING", "BLPOP jobs 0"]).await.unwrap();
    blocked.reply().await.unwrap();
    cluster.promote(2).await;
    for (command, mut client) in tied {
        assert!(client.reply().await.is_err(), "{command}");
    }
    idle.call("RPUSH jobs a").await;
    assert_eq!(blocked.reply().await.unwrap(), "*2 jobs a");
    let id = blocked.call("CLIENT ID").await;
    assert_eq!(idle.call(&format!("CLIENT KILL ID {}", &id[1..])).await, ":1");
    assert!(blocked.reply().await.is_err());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_write_a_long_pipeline_before_it_reads() {
    let (cluster, text) = (Cluster::start(Limits::default()).await, "x".repeat(1 << 20));
    cluster.promote(1).await;
    for node in [1, 0] {
        let mut client = cluster.client(node).await;
        // More than the sockets buffer, in both directions.
        client.send_all(&[format!("ECHO {text}").as_str(); 25]).await.unwrap();
        for _ in 0..25 {
            assert!(client.reply().await.unwrap() == text);
        }
    }
    cluster.stop().await;
}
