//! The rules that all stores share: restores, retention, repair and space.

use std::fs;

use rung_api::{StoreInfo, StoreState};
use rung_tests::cluster::SOON;
use rung_tests::small_disk::SmallDisk;
use rung_tests::{Cluster, eventually, until};
use tokio::runtime::Runtime;

use crate::backup_stores::{drain, publish};
use crate::durable_redis::call;
use crate::lost_stores::{deploy, shell, sql};

const SHOP: &str = "name = 'shop'\n[worker.idle]\ncommand = 'sleep 999'\n[db]\n";
const VOLUME: &str = "[volume]\ndirs = ['data']\n";

fn back_up(cluster: &Cluster) {
    let [target, key] = ["target", "key"].map(|it| cluster.dir().join(it).display().to_string());
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);
}

fn stores(cluster: &Cluster) -> Vec<StoreInfo> {
    serde_json::from_str(&cluster.ctl(&["top", "--stores", "-o", "json"]).expect(0).stdout).unwrap()
}

// test: slice
#[test]
fn a_failed_restore_changes_no_store_and_the_next_one_switches_all() {
    let (cluster, runtime) = (Cluster::builder().nodes(3).start(), Runtime::new().unwrap());
    deploy(&cluster, "shop", &format!("{SHOP}[queue]\n[redis]\n{VOLUME}"));
    let write = |value: &str| {
        sql(
            &cluster,
            "shop",
            &format!(
                "DROP TABLE IF EXISTS t; CREATE TABLE t (v text); INSERT INTO t VALUES ('{value}')"
            ),
        );
        let () = call(&cluster, "n1", "shop", redis::cmd("SET").arg("v").arg(value));
        runtime.block_on(publish(&cluster.queue_url("n1", "shop"), value)).unwrap();
        shell(&cluster, &format!("echo {value} >data/v"));
    };
    let assert_has = |value: &str, jobs: &[&str]| {
        let key: String = call(&cluster, "n2", "shop", redis::cmd("GET").arg("v"));
        assert_eq!(
            [
                &key,
                sql(&cluster, "shop", "SELECT v FROM t").trim(),
                shell(&cluster, "cat data/v").trim()
            ],
            [value; 3]
        );
        assert_eq!(runtime.block_on(drain(&cluster.queue_url("n3", "shop"))).unwrap(), jobs);
    };
    write("old");
    back_up(&cluster);
    let mut date = std::process::Command::new("date");
    let at = rung_tests::run(date.args(["-u", "+%FT%T.%3NZ"]), SOON).stdout;
    write("new");

    // The volume is restored last. Files occupy the names that its new directory can get.
    let home = stores(&cluster).into_iter().find(|it| it.name == "volume/shop").unwrap().nodes;
    let volumes = cluster.data(&home[0]).join("web/volumes");
    let obstacles = Vec::from_iter((0..100).map(|id| volumes.join(format!("shop.{id}.partial"))));
    obstacles.iter().for_each(|path| fs::write(path, "").unwrap());
    let restore = ["backup", "restore", "shop", "--accept-data-loss", "--at", at.trim()];
    cluster.ctl(&restore).expect(1).saying("start shop unchanged");
    obstacles.iter().for_each(|path| fs::remove_file(path).unwrap());
    assert_has("new", &["old", "new"]);
    eventually("the staged stores are gone", SOON, || stores(&cluster).len() == 4);

    cluster.ctl(&restore).expect(0);
    assert_has("old", &["old"]);
    // Staged stores are installed as files, so the size limit of a transaction does not apply.
    cluster.ctl(&["events"]).saying("queue/shop was restored").saying("redis/shop was restored");
    write("newer");
    cluster.ctl(&restore[..4]).expect(0);
    assert_has("newer", &["newer"]);
}

// test: slice
#[test]
fn the_backup_of_a_removed_app_has_the_key_to_its_data() {
    let cluster = Cluster::builder().nodes(1).start();
    let manifest = format!("{SHOP}[env]\nKEY = {{ random = 32 }}");
    deploy(&cluster, "shop", &manifest);
    let key = shell(&cluster, "echo $KEY | cksum");
    cluster.ctl(&["app", "rm", "shop"]).expect(0);
    assert!(stores(&cluster).iter().all(|it| it.state == StoreState::Retained));
    back_up(&cluster);
    cluster.ctl(&["app", "rm", "shop", "--with-data"]).expect(0);
    cluster.ctl(&["backup", "restore", "shop"]).expect(0);
    deploy(&cluster, "shop", &manifest);
    assert_eq!(shell(&cluster, "echo $KEY | cksum"), key);
}

// test: slice
#[test]
fn a_node_that_reboots_under_writes_needs_no_snapshot() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database("shop", 2);
    sql(&cluster, "shop", "CREATE TABLE t (v text)");
    // A small replica is replaced after 15 s.
    for _ in 0..20 {
        sql(&cluster, "shop", "INSERT INTO t VALUES (repeat('x', 10000000))");
    }
    let catch_up = |cluster: &Cluster| {
        eventually("n3 has caught up", SOON, || {
            cluster.shard("shop", &[]).is_some_and(|it| {
                it.replicas.iter().filter(|replica| replica.position == it.position).count() == 2
            })
        })
    };
    catch_up(&cluster);
    eventually("the size is reported", SOON, || stores(&cluster)[0].bytes > Some(190_000_000));
    let replicas = fs::read_dir(cluster.data("n3").join("db")).unwrap().flatten();
    let files = replicas.flat_map(|it| fs::read_dir(it.path().join("files"))).flatten().flatten();
    let file = files.map(|it| it.path()).find(|it| it.extension() == Some("db".as_ref())).unwrap();
    cluster.kill("n3");
    // Several checkpoints, and more entries than a purge leaves.
    let inserts = "INSERT INTO t VALUES (repeat('x', 20000));\n".repeat(3000);
    let script = crate::disaster::file(&cluster, "inserts.sql", &inserts);
    let mut psql = std::process::Command::new("psql");
    rung_tests::run(psql.args(["-Xqf", &script, &cluster.url("n1", "shop")]), 5 * SOON).expect(0);
    assert_eq!(sql(&cluster, "shop", "SELECT count(*) > 2900 FROM t"), "t\n");
    cluster.restart("n3");
    catch_up(&cluster);
    assert!(file.exists(), "a snapshot has replaced the file; is less than 15% of the disk free?");
}

// test: slice
#[test]
fn a_volume_cannot_take_the_space_of_other_stores() {
    let mut cluster = Cluster::empty(Cluster::builder().alone());
    let Some(_disk) = SmallDisk::mount(&cluster.data("n1"), 900) else { return };
    cluster.found();
    deploy(&cluster, "shop", &format!("{SHOP}{VOLUME}"));
    let volume = |state| {
        until("the volume has its state", SOON, || {
            let shown = cluster.ctl(&["volume", "show", "shop", "-o", "json"]).expect(0);
            serde_json::from_str::<StoreInfo>(&shown.stdout).ok().filter(|it| it.state == state)
        })
    };
    let fill = ["run", "shop", "--no-tty", "--", "sh", "-c", "head -c 1000M /dev/zero >>data/big"];
    assert_ne!(cluster.ctl(&fill).code, 0);
    assert!(volume(StoreState::Degraded).bytes > Some(400 << 20));
    cluster.ctl(&fill).saying("File too large");
    cluster.ctl(&["doctor"]).expect(1).saying("rejects writes");
    sql(&cluster, "shop", "CREATE TABLE t (n int)");

    shell(&cluster, "rm data/big");
    assert_eq!(volume(StoreState::Serving).dirs, ["data"]);
    shell(&cluster, "echo note >data/note");
    let remove = ["volume", "rm", "shop", "--accept-data-loss"];
    cluster.ctl(&remove).saying("uses its volume");
    deploy(&cluster, "shop", SHOP);
    let folder = cluster.dir().join("shop").display().to_string();
    cluster.ctl(&["deploy", &folder, "--unmount", "data"]).expect(0);
    volume(StoreState::Retained);
    cluster.ctl(&remove[..3]).saying("--accept-data-loss");
    cluster.ctl(&remove).expect(0);
    assert_eq!(cluster.ctl(&["volume", "ls", "-o", "name"]).expect(0).stdout, "");
    cluster.ctl(&["rollback", "shop", "--to", "1"]).saying("needs a volume");
}
