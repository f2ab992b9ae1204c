//! Transfers between the shards of a PostgreSQL database, through failures and restores.

use std::fs;

use rung_tests::attack::Attack;
use rung_tests::check::{Outcome, rows};
use rung_tests::cluster::SOON;
use rung_tests::workload::{
    Mix, Workload, balances_agree, distribute_accounts, make_tables, on_door, read_rows,
};
use rung_tests::{Cluster, eventually};

use crate::disaster::restore_result;

const DATABASE: &str = "bank";
const NOW: &str = "SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"')";

// test: citus
#[test]
fn no_transfer_is_lost_or_half_applied_when_primaries_fail() {
    let mut attack = Attack::begin(Cluster::builder().nodes(3).start(), Mix::TRANSFERS);
    attack.split(2);
    attack.kill_primary();
    attack.move_rows(2);
    attack.kill_primary();
    attack.kill_everybody();
    attack.end().expect_sound();
}

// test: citus
#[test]
fn all_shards_are_restored_to_one_point() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on("postgres", DATABASE, 2);
    let [target, key] = ["target", "key"].map(|it| cluster.dir().join(it).display().to_string());
    let (doors, mix) =
        (cluster.doors("n1", DATABASE), Mix { is_throttled: false, ..Mix::TRANSFERS });
    make_tables(&doors.write, &mix);
    fs::create_dir(&target).unwrap();
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);
    let unsharded = on_door(&doors.write, async |client| client.rows(NOW).await).unwrap();
    cluster.ctl(&["backup", "now"]).expect(0);
    distribute_accounts(&cluster, &doors.write, DATABASE);
    for _ in 0..2 {
        cluster.ctl(&["shard", "split", DATABASE]).expect(0);
    }
    cluster.ctl(&["backup", "now"]).expect(0);
    let load = Workload::start(std::slice::from_ref(&doors), mix);
    load.go_on_for(100);
    let promised = load.now();
    cluster.ctl(&["backup", "now"]).expect(0);
    let mut transfers = load.stop().rows;
    for late in transfers.iter_mut().filter(|transfer| transfer.completed >= promised) {
        late.outcome = Outcome::Unknown("after the backup began".to_owned());
    }
    let shards = |cluster: &Cluster, node: &str, database: &str| {
        cluster.status_of(node).unwrap().db.iter().filter(|it| it.database == database).count()
    };
    let check = |cluster: &Cluster, node: &str, database: &str| {
        let doors = cluster.doors(node, database);
        assert_eq!(rows::check(&transfers, &read_rows(&doors.write).unwrap()).faults, []);
        let load = Workload::start(std::slice::from_ref(&doors), mix);
        load.go_on_for(20);
        load.stop();
        assert!(balances_agree(&doors.write));
        assert_eq!(shards(cluster, node, database), 3);
    };

    let saved = format!("{target}-saved");
    let copy = || std::process::Command::new("cp").args(["-alT", &target, &saved]).status();
    eventually("the target is copied", SOON, || copy().is_ok_and(|status| status.success()));
    let restore = ["backup", "restore", DATABASE, "--as", "copy", "--accept-data-loss"];
    cluster.ctl(&restore).expect(0);
    check(&cluster, "n2", "copy");
    cluster.ctl(&["shard", "split", "copy"]).expect(0).saying("shard 3");
    assert!(balances_agree(&cluster.doors("n2", "copy").write));
    cluster.ctl(&[&restore[..], &["--at", &unsharded[0][0]]].concat()).expect(0);
    assert_eq!(read_rows(&cluster.doors("n2", "copy").write).unwrap(), []);
    assert_eq!(shards(&cluster, "n2", "copy"), 1);

    let nodes = cluster.running();
    cluster.kill_all(&nodes);
    for node in &nodes {
        eventually("its data is deleted", SOON, || fs::remove_dir_all(cluster.data(node)).is_ok());
    }
    let ip = cluster.ip("n4").to_string();
    cluster.spawn("n4", &["--name", "n4", "--bind", &ip, "--restore", &saved, "--key", &key]);
    let result = restore_result(&cluster, "n4", 1);
    assert!(result.contains("the restore is complete"), "{result}");
    check(&cluster, "n4", DATABASE);
}
