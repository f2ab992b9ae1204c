//! Failover, partitions, snapshots and limits.

use std::sync::{Arc, Mutex};

use rand::SeedableRng;
use rand::rngs::StdRng;
use rung_journal::Limits;
use rung_shard::{Cancel, ReadLevel};

use crate::client::Client;
use crate::cluster::{Cluster, MEMORY, TIMEOUT, connect, until};
use crate::commands;

/// Snapshots are frequent, and span many commits.
fn small_journal() -> Limits {
    Limits { slack_bytes: 0, step_bytes: 100, ..Limits::default() }
}

async fn stored_bytes(cluster: &Cluster, node: usize) -> i64 {
    let sql = "SELECT (SELECT total(length(data)) FROM journal_log)
        + (SELECT total(length(data)) FROM journal_snapshot)";
    let (shard, cancel) = (cluster.nodes[node].shard(), Cancel::new());
    let read = shard.read(ReadLevel::Any, TIMEOUT, &cancel, move |executor, _| {
        executor.connection().query_row(sql, [], |row| row.get::<_, f64>(0)).ok()
    });
    read.await.unwrap().0.unwrap() as i64
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_and_reloaded_replicas_take_over_with_the_same_keys_from_a_bounded_log() {
    let mut random = StdRng::seed_from_u64(rung_test_support::seed());
    let mut cluster = Cluster::start(small_journal()).await;
    let filler = format!("SET filler {}", "f".repeat(100_000));
    let mut scripts = Vec::new();
    for round in 0..6 {
        let next = (cluster.announce().await + 1) % 3;
        let mut client = cluster.client(round % 3).await;
        scripts.push(client.call(&format!("SCRIPT LOAD return^{round}")).await);
        for _ in 0..20 {
            client.pipeline(&commands::random(&mut random, 20)).await;
            client.call(&filler).await;
        }
        let expected = client.dump().await;
        if round % 2 == 1 {
            cluster.nodes[next].reload().await;
        }
        cluster.promote(next).await;
        assert!(cluster.client(0).await.dump().await == expected, "round {round}");
        for (number, hash) in scripts.iter().enumerate() {
            let reply = cluster.client(0).await.call(&format!("EVALSHA {hash} 0")).await;
            assert_eq!(reply, format!(":{number}"), "round {round}");
        }
    }
    // 12 MB of filler were written.
    let stored = stored_bytes(&cluster, 0).await;
    assert!(stored < 4 << 20, "{stored}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_between_concurrent_rounds_retain_every_write_and_script() {
    let mut cluster = Cluster::start(small_journal()).await;
    let (primary, mut workers) = (cluster.announce().await, Vec::new());
    for worker in 0..6 {
        let mut client = cluster.client(primary).await;
        workers.push(tokio::spawn(async move {
            let mut hashes = Vec::new();
            for turn in 1..=20 {
                hashes.push(client.call(&format!("SCRIPT LOAD return^{worker},{turn}")).await);
                client.call(&format!("SET filler {}", "f".repeat(20_000))).await;
                client.call("INCR total").await;
            }
            hashes.join(" ")
        }));
    }
    cluster.route_until(|| workers.iter().all(tokio::task::JoinHandle::is_finished)).await;
    let primary = cluster.announce().await;
    cluster.nodes[primary].reload().await;
    let mut client = cluster.client(primary).await;
    assert_eq!(client.call("GET total").await, "120");
    for worker in workers {
        let exists = client.call(&format!("SCRIPT EXISTS {}", worker.await.unwrap())).await;
        assert_eq!(exists, format!("*20{}", " :1".repeat(20)));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_of_several_rows_survives_a_snapshot_of_several_commits() {
    let mut cluster = Cluster::start(small_journal()).await;
    let primary = cluster.announce().await;
    let mut client = cluster.client(primary).await;
    client.call(&format!("SET large {}end", "\0".repeat(2_500_000))).await;
    client.call(&format!("SET removed {}", "x".repeat(4_000_000))).await;
    client.call("DEL removed").await;
    let replica = cluster.nodes[primary].replica.clone();
    while !(2_500_000..3_000_000).contains(&replica.status().log_bytes) {
        client.call("INCR commits").await;
    }
    let commits = client.call("INCRBY commits 0").await;
    cluster.nodes[primary].reload().await;
    let mut client = cluster.client(primary).await;
    assert_eq!(client.call("GETRANGE large 2499999 -1").await, "\\x00end");
    assert_eq!(client.call("INCRBY commits 0").await, commits);
    assert_eq!(client.call("EXISTS removed").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_primary_releases_no_output_and_discards_its_writes() {
    let cluster = Cluster::start(Limits::default()).await;
    let old = cluster.announce().await;
    let mut clients = Vec::new();
    for command in ["SET key committed", "PING", "SUBSCRIBE news", "PING"] {
        clients.push(cluster.client(old).await);
        clients.last_mut().unwrap().call(command).await;
    }
    clients[3].send("BRPOP jobs 0").await.unwrap();
    cluster.cut(old, true);
    // The primary may have stepped down and closed the connection already.
    let script = "local^old^=^redis.call('GETSET','key','last')^redis.call('LPUSH','jobs',old)^\
        redis.call('PUBLISH','news',old)^return^old";
    let _ = clients[0].send(&format!("EVAL {script} 0")).await;
    let new = cluster.announce().await;
    assert_eq!(cluster.client(new).await.call("GETSET key newer").await, "committed");
    let _ = clients[1].send("GET key").await;
    cluster.cut(old, false);
    until("it steps down", || !cluster.nodes[old].shard().state().borrow().is_primary()).await;
    cluster.promote(old).await;
    // The sessions continue, unless they have waited too long for a primary.
    let reply = clients[0].reply().await;
    assert!(matches!(reply.as_deref(), Ok("newer") | Err(_)), "{reply:?}");
    let reply = clients[1].reply().await;
    assert!(matches!(reply.as_deref(), Ok("newer" | "last") | Err(_)), "{reply:?}");
    assert!(clients[2].reply().await.is_err());
    cluster.client(old).await.call("LPUSH jobs newer").await;
    let reply = clients[3].reply().await;
    assert!(matches!(reply.as_deref(), Ok("*2 jobs newer") | Err(_)), "{reply:?}");
    assert!(!cluster.client(old).await.call("LRANGE jobs 0 -1").await.contains("committed"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_popped_job_reaches_its_client_once_although_the_primary_fails() {
    let mut cluster = Cluster::start(Limits::default()).await;
    cluster.promote(1).await;
    let fill = "EVAL for^i=1,20000^do^redis.call('RPUSH','jobs',i)^end 0";
    cluster.client(0).await.call(fill).await;
    let (address, popped) = (cluster.nodes[0].address, Arc::new(Mutex::new(Vec::new())));
    let work = |popped: Arc<Mutex<Vec<u32>>>| async move {
        loop {
            let Ok(mut client) = Client::login(connect(address).await).await else { continue };
            while let Ok(reply) = client.try_call("BLPOP stop jobs 0").await {
                let Some(job) = reply.strip_prefix("*2 jobs ") else { return };
                popped.lock().unwrap().push(job.parse().unwrap());
            }
        }
    };
    let workers: Vec<_> = (0..4).map(|_| tokio::spawn(work(Arc::clone(&popped)))).collect();
    for round in 0..12 {
        let count = popped.lock().unwrap().len();
        until("jobs are popped", || popped.lock().unwrap().len() > count + 10).await;
        // Stopping the actor abandons a commit in flight, which usually succeeds.
        let primary = cluster.announce().await;
        cluster.nodes[primary].reload().await;
        cluster.promote(1 + round % 2).await;
    }
    let mut client = cluster.client(0).await;
    client.call("RPUSH stop 1 1 1 1").await;
    for worker in workers {
        worker.await.unwrap();
    }
    let next: u32 = client.call("LINDEX jobs 0").await.parse().unwrap();
    let mut popped = std::mem::take(&mut *popped.lock().unwrap());
    popped.sort_unstable();
    assert_eq!(popped, (1..next).collect::<Vec<_>>());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_memory_and_a_full_disk_refuse_writes_and_lose_nothing() {
    let cluster = Cluster::start(Limits::default()).await;
    let primary = cluster.announce().await;
    let mut client = cluster.client((primary + 1) % 3).await;
    let (mut stored, size) = (0, MEMORY / 8);
    let refusal = loop {
        match client.call(&format!("SETRANGE key{stored} {size} v")).await {
            reply if reply.starts_with(':') => stored += 1,
            reply => break reply,
        }
    };
    assert_eq!(refusal, "-OOM command not allowed when used memory > 'maxmemory'.");
    assert_eq!(client.call("DBSIZE").await, format!(":{stored}"));
    assert_eq!(client.call("DEL key0 key1").await, ":2");
    assert_eq!(client.call("SET small 1").await, "+OK");
    assert!(client.call(&format!("SET {} 1", "k".repeat(70_000))).await.starts_with("-ERR key"));

    let mut scripts = Vec::new();
    for (is_full, reply) in [(true, "-MISCONF"), (false, "+OK")] {
        cluster.nodes[primary].shard().keep_room(is_full);
        assert_eq!(client.call("GET small").await, "1");
        assert!(client.call("SET small 2").await.starts_with(reply));
        scripts.push(client.call(&format!("SCRIPT LOAD return^'{is_full}'")).await);
    }
    cluster.promote((primary + 1) % 3).await;
    let exists = format!("SCRIPT EXISTS {}", scripts.join(" "));
    assert_eq!(cluster.client(primary).await.call(&exists).await, "*2 :1 :1");
    cluster.stop().await;
}
