//! A script commits completely or not at all, whatever stops it.

use rung_journal::Limits;

use crate::cluster::Cluster;

const EXHAUST_MEMORY: &str = "local^_^=^string.rep('x',^1e8)";

/// A script that runs `between` after it has queued a job, and before it counts that job.
fn enqueue(between: &str) -> String {
    let before = "redis.call('RPUSH','jobs','new')^redis.call('PUBLISH','news','queued')";
    format!("EVAL {before}^{between}^return^redis.call('INCR','count') 0")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_script_finishes_if_it_has_written_and_an_error_discards_nothing() {
    let cluster = Cluster::start(Limits::default()).await;
    let primary = cluster.announce().await;
    let (mut client, mut watcher) = (cluster.client(primary).await, cluster.client(primary).await);
    watcher.call("WATCH other").await;
    let wait = "local^last^=^redis.call('TIME')[1]^+^6^\
        while^redis.call('TIME')[1]^+^0^<=^last^do^end";
    assert_eq!(client.call(&enqueue(wait)).await, ":1");
    // As in Redis, the script's own error leaves its earlier writes.
    client.call("DEL jobs").await;
    assert!(client.call(&enqueue("error('wrong')")).await.contains("wrong"));
    assert_eq!(client.call("LLEN jobs").await, ":1");
    let reply = client.call(&format!("EVAL {EXHAUST_MEMORY} 0")).await;
    assert!(reply.contains("not enough memory"), "{reply}");
    // None of them has ended the term, which would have closed this connection.
    assert_eq!(watcher.call("PING").await, "+PONG");
    cluster.stop().await;
}

async fn assert_discarded(between: &str, reason: &str) {
    let cluster = Cluster::start(Limits::default()).await;
    let primary = cluster.announce().await;
    let other = (primary + 1) % 3;
    let (mut worker, mut subscriber) = (cluster.client(other).await, cluster.client(other).await);
    worker.send_all(&["PING", "BLPOP jobs 0"]).await.unwrap();
    worker.reply().await.unwrap();
    subscriber.call("SUBSCRIBE news").await;
    let mut client = cluster.client(other).await;
    let script = enqueue(between);
    let error = format!("-ERR aborted, and no write was committed: {reason}");
    client.send_all(&["INCR count", &script, "INCR count"]).await.unwrap();
    for expected in [":1", &error, ":2"] {
        assert_eq!(client.reply().await.unwrap(), expected);
    }
    assert!(subscriber.reply().await.is_err());
    client.send_all(&["MULTI", "INCR count", &enqueue(EXHAUST_MEMORY), "EXEC"]).await.unwrap();
    for expected in ["+OK", "+QUEUED", "+QUEUED", "-ERR aborted"] {
        assert!(client.reply().await.unwrap().starts_with(expected));
    }
    assert_eq!(client.call("MGET count jobs").await, "*2 2 $-1");
    cluster.promote(other).await;
    assert_eq!(client.call("MGET count jobs").await, "*2 2 $-1");
    client.call("RPUSH jobs later").await;
    assert_eq!(worker.reply().await.unwrap(), "*2 jobs later");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_exhausts_its_memory_leaves_no_trace() {
    assert_discarded(EXHAUST_MEMORY, "the script exceeded the memory limit of Lua").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn an_endless_script_leaves_no_trace_although_it_catches_the_error() {
    assert_discarded("pcall(function()^while^true^do^end^end)", "the script ran for too long")
        .await;
}
