//! Replicas that stall or are being repaired, and the database's primary meanwhile.

use std::time::{Duration, Instant};

use rung_postgres::Doing;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tokio::time::{sleep, timeout};

use crate::at_work;
use crate::lab::{LEASE, Lab, Load};

const STALL: Duration = Duration::from_secs(1);

fn follows(doing: &Doing) -> bool {
    matches!(doing, Doing::Follows { .. })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stall_on_an_idle_database_gets_the_full_timeout_and_only_restarts_the_server() {
    let mut lab = Lab::found().await;
    lab.ask("CREATE TABLE t (client int, n int)").await.unwrap();
    lab.set_stall_timeout(STALL * 2);
    lab.join(2).await;
    let original = lab.data(2).join("original");
    std::fs::write(&original, "").unwrap();
    // The idle time is the input: it must not count towards the timeout.
    sleep(STALL * 3).await;
    let (_stopped, since) = (lab.stop_replay(2).await, Instant::now());
    lab.write_alone(1).await;
    lab.until(2, |doing| !follows(doing)).await;
    assert!(since.elapsed() >= STALL * 2, "{:?}", since.elapsed());
    lab.until(2, follows).await;
    assert_eq!(lab.ask_server(2, "SELECT client, n FROM t").await, [(98, 1)]);
    assert!(original.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_never_accepts_connections_is_rebuilt_also_if_a_clone_hangs() {
    let lab = Lab::found().await;
    lab.start_node(2).await;
    lab.until(2, follows).await;
    lab.stop_copy(2);
    // Recovery blocks forever when it opens this.
    mknodat(CWD, lab.data(2).join("backup_label"), FileType::Fifo, Mode::from(0o644), 0).unwrap();
    lab.set_stall_timeout(STALL / 4);
    lab.start_node(2).await;
    lab.mend_for(2, 1 << 20).await;
    lab.until_problem(&[2], "pg_basebackup made no progress").await;
    lab.go_on();
    lab.until(2, follows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_being_rebuilt_or_rewound_still_helps_to_elect_a_primary() {
    let (lab, load) = at_work(1, 10).await;
    lab.cut(3);
    lab.lose_log(1, &load).await;
    lab.mend_for(3, 4 << 20).await;
    assert!(lab.home(3).is_whole(), "its data is retained during the clone");
    lab.cut(1);
    lab.go_on();
    lab.until_other(1).await;
    lab.write_alone(1).await;
    load.go_on_for(10).await;

    lab.mend_for(1, 4 << 20).await;
    assert!(!lab.home(1).is_whole(), "it is being rewound");
    lab.stop_copy(2);
    lab.go_on();
    assert_eq!(lab.primary().await, 3);
    lab.start_node(2).await;
    load.go_on_for(10).await;
    lab.check(&load.stop().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewound_replica_votes_before_it_is_consistent() {
    let (lab, load) = at_work(1, 10).await;
    lab.cut(1);
    lab.until_other(1).await;
    lab.write_alone(1).await;
    load.go_on_for(10).await;
    let primary = lab.primary().await;
    // `pg_rewind` copies this setting, which blocks the replay of the rewound server.
    let marker = lab.home(1).path().join("joining");
    let blocks = "while test -e ../joining; do sleep 0.1; done; false";
    lab.ask_server(primary, &format!("ALTER SYSTEM SET restore_command = '{blocks}'")).await;
    lab.mend(1);
    let has_term = |text: String| text.lines().any(|line| line.parse::<u64>().is_ok());
    let rewound = async {
        while !std::fs::read_to_string(&marker).is_ok_and(has_term) {
            load.go_on_for(1).await;
        }
    };
    timeout(Duration::from_secs(60), rewound).await.unwrap();
    lab.stop_node(primary).await;
    lab.ask("SELECT 1, 1").await.unwrap();
    lab.start_node(primary).await;
    load.go_on_for(10).await;
    lab.check(&load.stop().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_outlasts_a_lease_that_one_replica_still_renews() {
    let (lab, load) = at_work(1, 10).await;
    lab.cut(1);
    let mut renewed = None;
    let renews = async {
        loop {
            let began = Instant::now();
            if lab.confirms_term(2, 1).await {
                renewed = Some(began);
            }
            sleep(LEASE / 50).await;
        }
    };
    tokio::select! {
        () = lab.until_other(1) => {}
        () = renews => {}
    }
    assert!(renewed.unwrap().elapsed() >= LEASE);
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_replicas_are_all_broken_reports_it_and_survives_a_crash() {
    let (lab, load) = at_work(1, 10).await;
    for number in [2, 3] {
        lab.stop_copy(number);
        std::fs::write(lab.data(number).join("global/pg_control"), "").unwrap();
    }
    lab.until_report(1, |report| report.commits_stall).await;
    lab.kill_server(1);
    lab.until_sealed(1, 1).await;
    lab.start_node(2).await;
    lab.start_node(3).await;
    lab.until_report(1, |it| matches!(it.doing, Doing::Leads { .. }) && !it.commits_stall).await;
    load.go_on_for(10).await;
    lab.check(&load.stop().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_primary_that_accepts_no_connection_is_replaced() {
    let (lab, load) = at_work(1, 10).await;
    let _postmaster = lab.hang(1).await.remove(0);
    lab.until(1, |it| matches!(it, Doing::Follows { .. } | Doing::Leads { term: 2.., .. })).await;
    load.go_on_for(10).await;
    lab.check(&load.stop().await).await;
}

/// Creates the table `d{node}`, damages its page on that node, and reads it there.
async fn read_a_damaged_page(lab: &Lab, load: &Load, node: u64) {
    lab.ask(&format!("CREATE TABLE d{node} (n int)")).await.unwrap();
    let location = format!(
        "SELECT oid::int, pg_relation_filenode('d{node}')::int FROM pg_database \
         WHERE datname = current_database()"
    );
    let (database, table) = lab.ask(&location).await.unwrap()[0];
    let exists = format!("SELECT 0, 0 FROM pg_class WHERE relname = 'd{node}'");
    while lab.ask_server(node, &exists).await.is_empty() {
        load.go_on_for(1).await;
    }
    let file = lab.data(node).join(format!("base/{database}/{table}"));
    std::fs::write(&file, [1; 8192]).unwrap();
    let read = format!(
        "DO $$ BEGIN PERFORM * FROM d{node}; EXCEPTION WHEN data_corrupted THEN NULL; END $$"
    );
    lab.ask_server(node, &read).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_replica_or_primary_that_reads_a_damaged_page_is_rebuilt() {
    let (lab, load) = at_work(1, 10).await;
    for node in [2, 1] {
        read_a_damaged_page(&lab, &load, node).await;
        lab.until(node, |it| !matches!(it, Doing::Follows { .. } | Doing::Leads { .. })).await;
        lab.until(node, follows).await;
        assert_eq!(lab.ask_server(node, &format!("SELECT n, n FROM d{node}")).await, []);
    }
    lab.check(&load.stop().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_primary_that_hands_over_right_after_it_read_a_damaged_page_is_rebuilt() {
    let (lab, load) = at_work(1, 10).await;
    read_a_damaged_page(&lab, &load, 1).await;
    lab.wish(2);
    lab.until(1, follows).await;
    assert_eq!(lab.ask_server(1, "SELECT n, n FROM d1").await, []);
    lab.check(&load.stop().await).await;
}
