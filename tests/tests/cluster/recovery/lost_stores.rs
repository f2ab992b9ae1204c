//! A node that has the only replica of every kind of store is lost, and its apps are restored.

use std::process::Command;

use rung_api::NodeState;
use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, postgres, run};
use tokio::runtime::Runtime;

use crate::backup_stores::{drain, publish};
use crate::disaster::file;
use crate::durable_redis::call;

const SHOP: &str = "name = 'shop'\n[worker.idle]\ncommand = 'sleep 999'\n[volume]\ndirs = ['data']\n\
    [db]\nreplicas = 0\n[queue]\nreplicas = 0\n[files]\nreplicas = 0\n[redis]\nreplicas = 0";
const BLOG: &str = "name = 'blog'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n\
    [db]\nengine = 'postgres'\nreplicas = 0";

pub fn deploy(cluster: &Cluster, app: &str, manifest: &str) {
    file(cluster, &format!("{app}/rung.toml"), manifest);
    cluster.ctl(&["deploy", cluster.dir().join(app).to_str().unwrap()]).expect(0);
}

pub fn sql(cluster: &Cluster, app: &str, statement: &str) -> String {
    let url = cluster.url("n1", app);
    run(Command::new("psql").args(["-XAtc", statement, &url]), SOON).expect(0).stdout
}

pub fn shell(cluster: &Cluster, script: &str) -> String {
    cluster.ctl(&["run", "shop", "--no-tty", "--", "sh", "-c", script]).expect(0).stdout
}

fn cordon(cluster: &Cluster, verb: &str, nodes: &[&str]) {
    nodes.iter().for_each(|node| drop(cluster.ctl(&["node", verb, node]).expect(0)));
}

/// Returns the value in the only store that is not lost. It was `1` in the backup, and `2` later.
fn lose_and_restore(flags: &[&str]) -> u32 {
    let (mut cluster, runtime) = (Cluster::builder().nodes(4).start(), Runtime::new().unwrap());
    cordon(&cluster, "cordon", &["n1", "n2", "n3"]);
    deploy(&cluster, "shop", SHOP);
    deploy(&cluster, "blog", BLOG);
    cordon(&cluster, "uncordon", &["n1", "n2", "n3"]);
    cordon(&cluster, "cordon", &["n4"]);
    deploy(&cluster, "blog", &format!("{BLOG}\n[redis]\nreplicas = 0"));
    for app in ["shop", "blog"] {
        sql(&cluster, app, "CREATE TABLE t (n int); INSERT INTO t VALUES (7)");
        let () = call(&cluster, "n1", app, redis::cmd("SET").arg("n").arg(1));
    }
    runtime.block_on(publish(&cluster.queue_url("n1", "shop"), "job")).unwrap();
    let photo = file(&cluster, "photo", "pixels");
    cluster.ctl(&["files", "cp", &photo, "shop:photo"]).expect(0);
    shell(&cluster, "echo note >data/note");
    let [target, key] = ["target", "key"].map(|it| cluster.dir().join(it).display().to_string());
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);

    cluster.kill("n4");
    cluster.wait_state("n4", NodeState::Down);
    let () = call(&cluster, "n1", "blog", redis::cmd("SET").arg("n").arg(2));
    for app in ["shop", "blog"] {
        let restore = [&["backup", "restore", app, "--accept-data-loss"], flags].concat();
        assert!(cluster.ctl(&restore).says("--confirm-fenced"));
        cluster.ctl(&[&restore[..], &["--confirm-fenced"]].concat()).expect(0);
        assert_eq!(sql(&cluster, app, "SELECT n FROM t"), "7\n");
    }
    assert_eq!(runtime.block_on(drain(&cluster.queue_url("n1", "shop"))).unwrap(), ["job"]);
    std::fs::remove_file(&photo).unwrap();
    cluster.ctl(&["files", "cp", "shop:photo", &photo]).expect(0);
    assert_eq!(std::fs::read_to_string(&photo).unwrap(), "pixels");
    assert_eq!(shell(&cluster, "cat data/note"), "note\n");
    let value = |app| -> u32 { call(&cluster, "n1", app, redis::cmd("GET").arg("n")) };
    assert_eq!(value("shop"), 1);
    value("blog")
}

// test: slice
#[test]
fn a_restore_takes_lost_and_intact_stores_to_one_point() {
    if skipped(postgres::missing()) {
        return;
    }
    assert_eq!(lose_and_restore(&[]), 1);
}

// test: slice
#[test]
fn only_lost_keeps_the_intact_stores() {
    if skipped(postgres::missing()) {
        return;
    }
    assert_eq!(lose_and_restore(&["--only-lost"]), 2);
}
