//! Disk space returns without an operator, and a backlog leaves some to the other stores.

use std::fs;
use std::time::Duration;

use rung_tests::amqp::Amqp;
use rung_tests::cluster::SOON;
use rung_tests::small_disk::SmallDisk;
use rung_tests::workload::on_door;
use rung_tests::{Cluster, eventually};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::lost_stores::{deploy, sql};

const APP: &str = "shop";
const ROWS: &str = "CREATE TABLE t (n int PRIMARY KEY, v text);
    INSERT INTO t SELECT n, repeat(md5(n::text), 500) FROM generate_series(1, 1500) n";
const DELETE: &str = "DELETE FROM t WHERE n % 30 > 0";
const INTACT: &str = "SELECT count(*) FROM t WHERE v = repeat(md5(n::text), 500)";

/// The size of a node's SQLite files, without their WALs.
fn file_mib(cluster: &Cluster, node: &str) -> u64 {
    let groups = fs::read_dir(cluster.data(node).join("db")).unwrap().flatten();
    let files = groups.flat_map(|it| fs::read_dir(it.path().join("files"))).flatten().flatten();
    let files = files.filter(|it| it.path().extension().is_some_and(|it| it == "db"));
    files.flat_map(|it| it.metadata()).map(|it| it.len()).sum::<u64>() >> 20
}

// test: slice
#[test]
fn a_new_primary_compacts_what_its_predecessor_has_deleted() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database(APP, 2);
    sql(&cluster, APP, ROWS);
    let (nodes, primary) = (cluster.running(), cluster.primary(APP, &[]));
    eventually("all files grow", SOON, || nodes.iter().all(|it| file_mib(&cluster, it) > 20));
    sql(&cluster, APP, DELETE);
    cluster.kill(&primary);
    for node in cluster.running() {
        eventually("the file shrinks", SOON, || file_mib(&cluster, &node) < 2);
    }
    cluster.restart(&primary);
    eventually("the former primary follows", SOON, || file_mib(&cluster, &primary) < 2);
    assert_eq!(sql(&cluster, APP, INTACT).trim(), "50");
}

// test: slice
#[test]
fn an_only_replica_that_refuses_writes_is_compacted_and_accepts_them_again() {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(1));
    let Some(disk) = SmallDisk::mount(&cluster.data("n1"), 320) else { return };
    cluster.found();
    cluster.create_database(APP, 0);
    sql(&cluster, APP, ROWS);
    eventually("the file grows", SOON, || file_mib(&cluster, "n1") > 20);
    let door = cluster.doors("n1", APP).write;
    let can_write =
        || on_door(&door, async |it| it.rows("UPDATE t SET v = v WHERE n = 30").await).is_ok();
    let read = on_door(&door, async |reader| {
        // The compaction waits for this transaction.
        reader.rows("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").await?;
        reader.rows(INTACT).await?;
        sql(&cluster, APP, DELETE);
        disk.leave(55);
        eventually("writes are refused", SOON, || !can_write());
        reader.rows(INTACT).await
    });
    assert_eq!(read.unwrap(), [["1500"]]);
    eventually("writes are accepted", SOON, can_write);
    assert_eq!(sql(&cluster, APP, INTACT).trim(), "50");
}

// test: slice
#[test]
fn a_backlog_leaves_space_for_uploads_and_returns_its_own() {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(1));
    let Some(disk) = SmallDisk::mount(&cluster.data("n1"), 900) else { return };
    cluster.found();
    deploy(
        &cluster,
        APP,
        "name = 'shop'\n[worker.idle]\ncommand = 'sleep 999'\n[queue]\n[files]\n",
    );
    let (url, photo) = (cluster.queue_url("n1", APP), cluster.dir().join("photo"));
    fs::write(&photo, [1; 100_000]).unwrap();
    // Enough for uploads even if the Raft log allocates a segment at the last moment.
    disk.leave(690);
    let story = async {
        let (mut publisher, mut jobs) = (Amqp::open(&url, "jobs").await.unwrap(), 0);
        'blocked: loop {
            publisher.publish(&[b'x'; 100_000]);
            jobs += 1;
            let mut confirm = std::pin::pin!(publisher.confirmed());
            while timeout(Duration::from_millis(500), &mut confirm)
                .await
                .map(Result::unwrap)
                .is_err()
            {
                if cluster.ctl(&["doctor"]).stdout.contains("nothing can be published") {
                    break 'blocked;
                }
            }
        }
        assert!(file_mib(&cluster, "n1") > 16);
        cluster.ctl(&["files", "cp", photo.to_str().unwrap(), "shop:photo"]).expect(0);
        let mut worker = Amqp::open(&url, "jobs").await.unwrap();
        worker.consume(10).await.unwrap();
        for _ in 0..jobs {
            worker.take().await.unwrap();
        }
        worker.close().await.unwrap();
    };
    Runtime::new().unwrap().block_on(async { timeout(4 * SOON, story).await }).unwrap();
    eventually("the file shrinks", SOON, || file_mib(&cluster, "n1") <= 16);
}
