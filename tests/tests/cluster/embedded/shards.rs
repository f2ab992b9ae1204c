//! A database that outgrows its primary is split while it serves.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rung_api::{HotShardKeys, KeyPlace, NodeState, Shards};
use rung_test_support::{size, skipped};
use rung_tests::cluster::SOON;
use rung_tests::sql::{Connection, Door};
use rung_tests::{Cluster, clients, eventually, until};
use tokio_postgres::{Client, Error};

const CUSTOMERS: i64 = 300;
const TABLES: &str = "
    CREATE TABLE countries (code text PRIMARY KEY, name text);
    CREATE TABLE customers (
        id bigint PRIMARY KEY, country text REFERENCES countries, orders bigint NOT NULL);
    CREATE TABLE orders (
        id bigserial PRIMARY KEY, customer_id bigint NOT NULL REFERENCES customers,
        n bigint NOT NULL);
    CREATE TABLE settings (id int PRIMARY KEY, value text);
    INSERT INTO countries VALUES ('de', 'Germany'), ('fr', 'France');
    INSERT INTO settings VALUES (1, 'one');
    INSERT INTO customers SELECT n, 'de', 0 FROM generate_series(0, 299) AS n";

/// What a writer knows of its rows.
#[derive(Default)]
struct Written {
    acknowledged: BTreeSet<i64>,
    unknown: BTreeSet<i64>,
    longest: Duration,
}

/// One order more, counted with its customer.
async fn order(connection: &mut Connection, customer: i64, n: i64) -> Result<(), Error> {
    let transaction = connection.client.transaction().await?;
    let insert = "INSERT INTO orders (customer_id, n) VALUES ($1, $2)";
    transaction.execute(insert, &[&customer, &n]).await?;
    let count = format!("UPDATE customers SET orders = orders + 1 WHERE id = {customer}");
    assert_eq!(transaction.execute(&count, &[]).await?, 1);
    transaction.commit().await
}

async fn write(door: Door, writer: i64, stop: Arc<AtomicBool>) -> Written {
    let mut written = Written::default();
    let mut connection = door.connect().await.expect("a connection");
    for turn in 0.. {
        if stop.load(SeqCst) {
            break;
        }
        let (n, customer) = (writer + turn * 10, (turn * 7 + writer) % CUSTOMERS);
        let since = Instant::now();
        loop {
            let Err(error) = order(&mut connection, customer, n).await else {
                written.acknowledged.insert(n);
                break;
            };
            let code = error.code().map(|code| code.code().to_owned()).unwrap_or_default();
            match code.as_str() {
                "40001" => {}
                "08007" => {
                    written.unknown.insert(n);
                    break;
                }
                _ => panic!("order {n} of customer {customer}: {error:?}"),
            }
        }
        written.longest = written.longest.max(since.elapsed());
        // Whoever has written reads it.
        let own = format!("SELECT count(*) FROM orders WHERE customer_id = {customer} AND n = {n}");
        let found: i64 = connection.client.query_one(&own, &[]).await.expect("a read").get(0);
        assert!(found == 1 || written.unknown.contains(&n), "{n} is there {found} times");
    }
    written
}

/// Does something on a connection of its own.
fn on<T>(door: &Door, work: impl AsyncFnOnce(&Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let connection = door.connect().await.expect("a connection");
        work(&connection.client).await
    })
}

/// Those who write through the first nodes.
struct Writers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Written>>,
}

impl Writers {
    fn start(cluster: &Cluster, count: i64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |writer| {
            let door = cluster.doors(&format!("n{writer}"), "shop").write;
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(write(door, writer, stop))
            })
        };
        let threads = (1..=count).map(start).collect();
        Self { stop, threads }
    }

    /// Ends them, and compares what they know with what is there. Gives how many orders were
    /// acknowledged, and the longest time that one took.
    fn check(self, door: &Door) -> (usize, Duration) {
        self.stop.store(true, SeqCst);
        let threads = self.threads.into_iter();
        let written: Vec<Written> =
            threads.map(|writer| writer.join().expect("a writer")).collect();
        on(door, async |client| {
            let rows = client.query("SELECT n FROM orders ORDER BY n", &[]).await;
            let found: Vec<i64> = rows.expect("all orders").iter().map(|row| row.get(0)).collect();
            let all: BTreeSet<i64> = found.iter().copied().collect();
            assert_eq!(all.len(), found.len(), "one is there twice");
            let known = |n: &i64| {
                written.iter().any(|it| it.acknowledged.contains(n) || it.unknown.contains(n))
            };
            assert!(all.iter().all(known));
            let lost = written.iter().flat_map(|it| &it.acknowledged).filter(|n| !all.contains(n));
            assert_eq!(lost.count(), 0);
            let ids =
                client.query_one("SELECT count(DISTINCT id), count(*) FROM orders", &[]).await;
            let ids = ids.expect("the ids");
            assert_eq!(ids.get::<_, i64>(0), ids.get::<_, i64>(1));
            let wrong = "SELECT count(*) FROM customers c WHERE orders <>
                (SELECT count(*) FROM orders o WHERE o.customer_id = c.id)";
            assert_eq!(client.query_one(wrong, &[]).await.expect("a count").get::<_, i64>(0), 0);
        });
        let longest = written.iter().map(|it| it.longest).max().unwrap_or_default();
        (written.iter().map(|it| it.acknowledged.len()).sum(), longest)
    }
}

fn shards(cluster: &Cluster) -> Shards {
    let listed = cluster.ctl(&["shard", "ls", "shop", "-o", "json"]).expect(0);
    serde_json::from_str(&listed.stdout).expect("shards")
}

// test: slice, slow
#[test]
fn a_database_is_split_and_merged_under_load_and_every_row_is_there_once() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database("shop", 2);
    let door = cluster.doors("n1", "shop").write;
    on(&door, async |client| client.batch_execute(TABLES).await.expect("the tables"));
    cluster.ctl(&["shard", "reference", "shop", "countries"]).expect(0);
    cluster.ctl(&["shard", "key", "shop", "customers", "id"]).expect(0);
    cluster.ctl(&["shard", "key", "shop", "orders", "n"]).expect(0);
    // A foreign key would lead to another shard: nothing is begun.
    cluster.ctl(&["shard", "split", "shop"]).expect(1).saying("orders_customer_id_fkey");
    eventually("the new shard is gone", Duration::from_secs(60), || {
        shards(&cluster).shards.len() == 1
    });
    cluster.ctl(&["shard", "key", "shop", "orders", "customer_id"]).expect(0);

    let archive = tempfile::tempdir().expect("a directory");
    let dir = archive.path().to_str().expect("a path");
    cluster.ctl(&["db", "archive", "shop", "--to", dir]).expect(0);
    let writers = Writers::start(&cluster, 3);
    for shard in 2..=4 {
        cluster.ctl(&["shard", "split", "shop"]).expect(0);
        assert_eq!(shards(&cluster).shards.len(), shard);
        // The slot counts are soft state, which the leader may receive before n1 does.
        eventually("the shards have equal shares of the slots", Duration::from_secs(60), || {
            shards(&cluster).shards.iter().all(|it| it.slots.abs_diff(16384 / shard as u32) <= 1)
        });
    }
    let place = cluster.ctl(&["shard", "locate", "shop", "orders", "42", "-o", "json"]).expect(0);
    let before: KeyPlace = serde_json::from_str(&place.stdout).expect("a place");
    cluster.ctl(&["shard", "isolate", "shop", "orders", "42"]).expect(0);
    let place = cluster.ctl(&["shard", "locate", "shop", "orders", "42", "-o", "json"]).expect(0);
    let alone: KeyPlace = serde_json::from_str(&place.stdout).expect("a place");
    assert_eq!((alone.slot, alone.shard), (before.slot, 5));
    cluster.ctl(&["shard", "merge", "shop", "2"]).expect(0);
    let (acknowledged, longest) = writers.check(&door);
    println!("{acknowledged} orders while shards came and went; the longest took {longest:?}");
    assert!(acknowledged > 100);
    let advised = cluster.ctl(&["shard", "advise", "shop"]).expect(0);
    advised.saying("ctl shard key shop orders customer_id").saying("run on one shard");
    let hot = cluster.ctl(&["shard", "hot", "shop", "-o", "json"]).expect(0);
    let hot: HotShardKeys = serde_json::from_str(&hot.stdout).expect("hot keys");
    assert!(hot.keys.iter().all(|key| key.share > 0.0 && key.shard != 2), "{hot:?}");
    let all: f64 = hot.keys.iter().map(|key| key.share).sum();
    assert!(all > 0.1 && all < 1.001, "{hot:?}");

    on(&door, async |client| {
        // The schema changes everywhere, also within a transaction, and reference tables follow.
        let change = "BEGIN; ALTER TABLE orders ADD COLUMN paid boolean NOT NULL DEFAULT false;
            INSERT INTO settings VALUES (2, 'two'); COMMIT;
            INSERT INTO countries VALUES ('it', 'Italy')";
        client.batch_execute(change).await.expect("a change of the schema");
        for customer in 0..20 {
            let text = format!("SELECT bool_or(paid) FROM orders WHERE customer_id = {customer}");
            client.query_one(&text, &[]).await.expect("the new column");
        }
        // A key that a sequence gives says where its row goes.
        let people = "CREATE TABLE people (id bigserial PRIMARY KEY, name text);
            COMMENT ON TABLE people IS 'shard key: id'";
        client.batch_execute(people).await.expect("a new table");
        let mut ids = BTreeSet::new();
        for _ in 0..20 {
            let insert = "INSERT INTO people (name) VALUES ($1) RETURNING id";
            let row = client.query_one(insert, &[&"it's me"]).await.expect("a row");
            ids.insert(row.get::<_, i64>(0));
        }
        let count = client.query_one("SELECT count(*) FROM people", &[]).await.expect("a count");
        assert_eq!((ids.len(), count.get::<_, i64>(0)), (20, 20));
        // What a program has seen of every shard can be carried to another node.
        let token = client.query_one("SHOW rung.token", &[]).await.expect("a token");
        let token: String = token.get(0);
        assert!(token.split(',').count() > 2, "{token}");
        client.batch_execute(&format!("SET rung.token = '{token}'")).await.expect("its own token");
        // Each shard counts its own rows, and the types are those of one database.
        let text =
            "SELECT customer_id AS who, count(*), sum(customer_id), avg(customer_id)::float8 AS avg
            FROM orders WHERE customer_id < $1 GROUP BY customer_id ORDER BY who DESC LIMIT 1";
        let row = client.query_one(text, &[&10_i64]).await.expect("a count");
        let (who, count): (i64, i64) = (row.get("who"), row.get("count"));
        let same = "SELECT count(*) FROM orders WHERE customer_id = $1";
        let one = client.query_one(same, &[&who]).await.expect("a count").get::<_, i64>(0);
        assert_eq!((count, row.get::<_, f64>("avg")), (one, who as f64));
        let join = "SELECT co.name FROM customers cu JOIN countries co ON co.code = cu.country
            WHERE cu.id = 7";
        assert_eq!(
            client.query_one(join, &[]).await.expect("a join").get::<_, String>(0),
            "Germany"
        );
        let refused = client.execute("UPDATE orders SET paid = true", &[]).await.unwrap_err();
        assert_eq!(refused.code().map(|code| code.code()), Some("0A000"));
    });
    cluster.ctl(&["shard", "merge", "shop", "0"]).expect(5);
    comes_back(&cluster, archive.path(), acknowledged);
}

// test: slice, slow
#[test]
fn django_works_on_several_shards_and_writes_whole_rows_back() {
    if skipped(clients::missing()) {
        return;
    }
    let cluster = Cluster::builder().nodes(2).start();
    cluster.create_database("shop", 1);
    for _ in 0..2 {
        cluster.ctl(&["shard", "split", "shop"]).expect(0);
    }
    cluster.run_client_at("n2", "shop", "django_shards.py").saying("on several shards");
}

/// The database with its shards, from a backup and from its archive.
fn comes_back(cluster: &Cluster, archive: &Path, orders: usize) {
    let backup = archive.join("shop.db").display().to_string();
    cluster.ctl(&["db", "backup", "shop", "--to", &backup]).expect(0);
    cluster.create_database("again", 2);
    let primary = cluster.primary("again", &[]);
    let door = cluster.doors(&primary, "again").write;
    let from_archive = ["--archive", archive.to_str().expect("a path")];
    for from in [&[backup.as_str()][..], &from_archive[..]] {
        let restore = [&["db", "restore", "again"][..], from, &["--replace"]].concat();
        let restored = until("the archive is past the last move of rows", SOON, || {
            let run = cluster.ctl_of(&primary, &restore);
            (!run.says("the shards are inconsistent")).then_some(run)
        });
        println!("{}", restored.expect(0));
        on(&door, async |client| {
            let count = "SELECT (SELECT count(DISTINCT id) FROM orders),
                (SELECT sum(orders)::bigint FROM customers)";
            let row = client.query_one(count, &[]).await.expect("the orders");
            let found = (row.get::<_, i64>(0), row.get::<_, i64>(1));
            assert!(found.0 == found.1 && found.0 >= orders as i64, "{found:?} of {orders}");
        });
    }
    // What comes next is numbered anew.
    cluster.ctl(&["shard", "split", "again"]).expect(0);
    on(&door, async |client| {
        for customer in 0..20 {
            let text = format!("INSERT INTO orders (customer_id, n) VALUES ({customer}, -1)");
            client.execute(&text, &[]).await.expect("an order");
        }
        let ids = "SELECT count(DISTINCT id) = count(*) FROM orders";
        assert!(client.query_one(ids, &[]).await.expect("the ids").get::<_, bool>(0));
    });
}

/// Submits a change, kills `ctl` once it is accepted, and returns the id of its operation.
/// A short `--timeout` could expire before the leader has accepted it.
fn start_operation(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = cluster.ctl_command("n1", arguments);
    let mut ctl = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("ctl starts");
    let stderr = BufReader::new(ctl.stderr.take().expect("a pipe"));
    let id = stderr.lines().map_while(Result::ok).find_map(|line| {
        println!("{line}");
        let (id, _) = line.strip_prefix("operation ")?.split_once(':')?;
        Some(id.to_owned())
    });
    ctl.kill().expect("a process to kill");
    ctl.wait().expect("a process that exits");
    id.expect("the change is accepted")
}

// test: slice, slow
#[test]
fn no_row_is_lost_or_doubled_when_nodes_die_while_rows_move() {
    let mut cluster = Cluster::builder().nodes(4).start();
    cluster.create_database("shop", 2);
    let door = cluster.doors("n1", "shop").write;
    on(&door, async |client| {
        client.batch_execute(TABLES).await.expect("the tables");
        let keys = "COMMENT ON TABLE countries IS 'shard: reference';
            COMMENT ON TABLE customers IS 'Who buys. Shard key: id';
            COMMENT ON TABLE orders IS 'shard key: customer_id'";
        client.batch_execute(keys).await.expect("the keys");
    });
    let writers = Writers::start(&cluster, 2);
    for round in 0..size(2, 4) {
        let all = shards(&cluster).shards;
        let last = all.last().map(|shard| shard.shard.to_string()).expect("a shard");
        // The operation goes on without whoever asked for it.
        let patience = format!("{}ms", 400 * (round + 1));
        let id = match round % 2 {
            0 => start_operation(&cluster, &["shard", "split", "shop"]),
            _ => start_operation(&cluster, &["shard", "merge", "shop", &last]),
        };
        let change = cluster.ctl(&["op", "watch", &id, "--timeout", &patience]);
        assert!([0, 4].contains(&change.code), "{change}");
        for victim in ["n3", "n4"] {
            cluster.kill(victim);
            cluster.restart(victim);
            cluster.wait_state(victim, NodeState::Alive);
        }
        eventually("the rows are in their places", Duration::from_secs(120), || {
            let status = cluster.status();
            status.operations.iter().all(|operation| operation.state.is_finished())
        });
    }
    let (acknowledged, longest) = writers.check(&door);
    println!("{acknowledged} orders while nodes died; the longest took {longest:?}");
    assert!(acknowledged > size(50, 100));
}

// test: slice, slow
#[test]
fn growing_splits_a_database_with_a_key_and_frees_the_space_that_moved() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database("shop", 1);
    let door = cluster.doors("n1", "shop").write;
    let rows = "CREATE TABLE notes (id int PRIMARY KEY, body text);
        INSERT INTO notes SELECT n, repeat('x', 20000) FROM generate_series(1, 900) AS n";
    on(&door, async |client| client.batch_execute(&format!("{TABLES}; {rows}")).await.unwrap());
    cluster.ctl(&["grow", "--dry-run"]).expect(3).saying("shop needs a shard key");
    cluster.ctl(&["shard", "reference", "shop", "countries"]).expect(0);
    for (table, key) in [("notes", "id"), ("customers", "id"), ("orders", "n")] {
        cluster.ctl(&["shard", "key", "shop", table, key]).expect(0);
    }
    cluster.ctl(&["grow"]).expect(1).saying("orders_customer_id_fkey");
    cluster.ctl(&["shard", "key", "shop", "orders", "customer_id"]).expect(0);
    let largest_file = || {
        let mut find = std::process::Command::new("find");
        find.arg(cluster.dir()).args(["-name", "pages-*.db", "-printf", "%s\n"]);
        let sizes = rung_tests::run(&mut find, SOON).stdout;
        sizes.lines().map(|size| size.parse::<u64>().unwrap()).max().unwrap()
    };
    eventually("the rows are in the file", SOON, || largest_file() > 17_000_000);
    let writers = Writers::start(&cluster, 1);
    cluster.ctl(&["grow"]).expect(0).saying("split shop into 3 shards");
    writers.check(&door);
    eventually("the file has shrunk", SOON, || largest_file() < 9_000_000);
    cluster.ctl(&["grow"]).expect(0).saying("nothing to do");
}
