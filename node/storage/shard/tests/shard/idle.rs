//! An idle replica has no thread and its group sleeps, which its clients do not notice.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_shard::{Cancel, ReadLevel, Shard, Verdict};

use crate::support::{Cluster, PATIENCE, eventually, read, write};

thread_local! {
    /// Dropped when its thread exits.
    static MARKER: RefCell<Option<Arc<()>>> = const { RefCell::new(None) };
}

async fn until_writer_exits(shard: &Shard) {
    let mark = |_: &mut rung_sql::Executor| {
        Verdict::Undo(MARKER.with_borrow_mut(|it| Arc::downgrade(it.insert(Arc::new(())))))
    };
    let (marker, _) = shard.write(PATIENCE, &Cancel::new(), mark).await.unwrap();
    eventually("the writer's thread exits", || marker.strong_count() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_writer_thread_exits_and_returns_to_end_an_idle_transaction() {
    let cluster = Cluster::start_with(1, |config| {
        config.limits.transaction_idle = Duration::from_millis(100);
    })
    .await;
    let (_, shard) = cluster.primary().await;
    until_writer_exits(&shard).await;
    let _transaction = shard.begin(PATIENCE, &Cancel::new()).await.unwrap();
    write(&shard, "CREATE TABLE t(x)").await.unwrap();
    until_writer_exits(&shard).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_wake_a_sleeping_group_in_order() {
    let cluster = Cluster::start_with(3, |config| {
        config.group.election = (Duration::from_secs(2), Duration::from_secs(3));
        config.group.sleep_after = Some(Duration::from_millis(100));
        config.limits.batch_jobs = 1;
    })
    .await;
    let (_, shard) = cluster.primary().await;
    write(&shard, "CREATE TABLE t(x)").await.unwrap();
    until_writer_exits(&shard).await;
    eventually("the group sleeps", || shard.group().is_asleep()).await;
    let written = join_all((0..20).map(|_| write(&shard, "INSERT INTO t VALUES (1)"))).await;
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    for node in cluster.nodes.values() {
        let count = read(&node.shard, ReadLevel::Linearizable, "SELECT count(*) FROM t").await;
        assert_eq!(count, Ok(20));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_read_connection_is_closed() {
    let cluster =
        Cluster::start_with(1, |config| config.limits.trim_after = Duration::from_millis(20)).await;
    let (_, shard) = cluster.primary().await;
    write(&shard, "CREATE TABLE t(x); INSERT INTO t VALUES (1)").await.unwrap();
    // The connection owns the hook.
    let mark = |executor: &mut rung_sql::Executor, _: &rung_shard::Turn| {
        let owned = Arc::new(false);
        let marker = Arc::downgrade(&owned);
        executor.connection_mut().commit_hook(Some(move || *owned)).unwrap();
        marker
    };
    let (marker, _) = shard.read(ReadLevel::Any, PATIENCE, &Cancel::new(), mark).await.unwrap();
    eventually("the connection is closed", || marker.strong_count() == 0).await;
    write(&shard, "INSERT INTO t VALUES (2)").await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Any, "SELECT sum(x) FROM t").await, Ok(3));
    cluster.stop().await;
}
