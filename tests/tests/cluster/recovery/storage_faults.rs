//! The fault matrix of `docs/design/failures.md`, and reverts that coincide with other outages.

mod site;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_api::NodeState;
use rung_test_support::{seed, skipped};
use rung_tests::cluster::SOON;
use rung_tests::failing_sync::FailingSync;
use rung_tests::{Cluster, eventually, postgres, run, until};

use site::{MARKER, Site};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    Hang,
    Slow,
    IoError,
    BitFlip,
    Truncation,
    Deletion,
    Revert,
}

fn shell(cluster: &Cluster, node: &str, script: &str) -> String {
    run(Command::new("sh").args(["-ec", script, "sh"]).arg(cluster.data(node)), SOON)
        .expect(0)
        .stdout
}

/// Kills a node, and waits until its PostgreSQL servers have exited too.
fn crash(cluster: &mut Cluster, node: &str) {
    cluster.kill(node);
    let servers = "readlink /proc/[0-9]*/cwd | grep \"^$1/pg\" || true";
    eventually("its servers exit", SOON, || shell(cluster, node, servers).is_empty());
}

fn snapshot(cluster: &mut Cluster, node: &str) {
    crash(cluster, node);
    shell(cluster, node, "rm -rf $1.snapshot; cp -a $1 $1.snapshot");
    cluster.restart(node);
}

/// Copies an idle node's data. A restart or a long pause would start an election, so the pause omits
/// preallocated space and the files of PostgreSQL, whose servers keep running anyway.
fn snapshot_without_election(cluster: &Cluster, node: &str) {
    let pid = cluster.pid(node);
    let script = format!(
        "cd $1; mkdir $1.snapshot
         kill -STOP {pid}
         tar cH posix --exclude=./pg --exclude=./reserve --exclude=./wal/spare.tmp . |
             tar xpC $1.snapshot || true
         kill -CONT {pid}
         cp -a pg reserve $1.snapshot || true"
    );
    shell(cluster, node, &script);
}

fn revert(cluster: &mut Cluster, node: &str) {
    crash(cluster, node);
    shell(cluster, node, "rm -r $1; mv $1.snapshot $1");
}

/// Damages the files of all stores, logs and releases.
fn damage(cluster: &Cluster, node: &str, fault: Fault, random: &mut StdRng) {
    let find = "find $1/wal $1/groups $1/db $1/pg $1/files $1/bundles $1/web/releases \
                -ignore_readdir_race -type f ! -empty";
    for path in shell(cluster, node, find).lines() {
        let (Ok(bytes), Ok(file)) = (fs::read(path), File::options().write(true).open(path)) else {
            continue;
        };
        let flip = |at: usize| file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
        let used = || bytes.chunks(512).rposition(|it| it != [0; 512]).map_or(0, |last| last * 512);
        match fault {
            Fault::Deletion => fs::remove_file(path).unwrap(),
            Fault::Truncation => file.set_len(random.random_range(0..=used()) as u64).unwrap(),
            _ if path.contains("/wal/") || path.contains("/bundles/") => {
                flip(random.random_range(0..=used()))
            }
            _ => memchr::memmem::find_iter(&bytes, MARKER).for_each(flip),
        }
    }
}

/// One column: the fault hits the node with all primaries, and then a node with only replicas.
fn column(fault: Fault) {
    if skipped(postgres::missing()) {
        return;
    }
    let (mut site, mut random) = (Site::start(), StdRng::seed_from_u64(seed()));
    let dir = site.cluster.dir().to_owned();
    let [target, key] = ["target", "key"].map(|it| dir.join(it).display().to_string());
    site.ctl(&["backup", "setup", &target, "--key-out", &key]);
    let disks = BTreeMap::from(NODES.map(|node| {
        let dir = dir.join(format!("disk-{node}"));
        fs::create_dir(&dir).unwrap();
        (node, FailingSync::build(&dir))
    }));
    let other = |than: &str| NODES.into_iter().rfind(|it| *it != than).unwrap();
    for is_leader in [true, false] {
        // A restart moves the leadership, so any node may have it afterwards.
        let follower = other(&site.cluster.leader());
        for node in NODES.into_iter().filter(|it| is_leader || *it == follower) {
            match fault {
                Fault::Hang | Fault::Slow | Fault::IoError => {
                    site.cluster.stop(node);
                    site.cluster.restart_with(node, &disks[node].variables());
                }
                Fault::Revert => snapshot(&mut site.cluster, node),
                _ => {}
            }
            site.wait_whole();
        }
        let leader = site.cluster.leader();
        let victim = if is_leader { &leader } else { follower };
        let (primary, disk) = (if is_leader { victim } else { other(victim) }, &disks[victim]);
        site.via = other(victim).to_owned();
        site.promote(primary);
        site.write();

        println!("{fault:?} on {victim}, with the primaries on {primary}");
        match fault {
            Fault::Hang => disk.delay(600_000),
            Fault::Slow => disk.delay(700),
            Fault::IoError => disk.fail(true),
            Fault::BitFlip => damage(&site.cluster, victim, fault, &mut random),
            Fault::Truncation | Fault::Deletion => {
                crash(&mut site.cluster, victim);
                damage(&site.cluster, victim, fault, &mut random);
                site.cluster.restart(victim);
            }
            Fault::Revert => {
                revert(&mut site.cluster, victim);
                site.cluster.restart(victim);
            }
        }
        site.write();
        match fault {
            Fault::Hang | Fault::Slow => site.wait_reported("the node is isolated"),
            Fault::IoError => drop(eventually("it exits", SOON, || !site.cluster.is_up(victim))),
            Fault::BitFlip => {}
            _ => site.wait_reported(&format!("the disk of {victim} lost synced writes")),
        }
        site.ctl(&["backup", "now"]);
        let (backed_up, time) =
            (site.written.clone(), shell(&site.cluster, victim, "date -u +%FT%T.%3NZ"));
        // Only the period between two backups is certain to be restorable.
        site.ctl(&["backup", "now"]);
        site.verify();

        match fault {
            Fault::Hang | Fault::Slow | Fault::IoError => disk.fail(false),
            // Caches would hide the rest of the damage.
            Fault::BitFlip if site.cluster.is_up(victim) => crash(&mut site.cluster, victim),
            _ => {}
        }
        if !site.cluster.is_up(victim) {
            site.cluster.restart(victim);
        }
        site.wait_whole();
        site.write();
        site.promote(victim);
        site.verify();
        site.verify_release(victim);
        site.ctl(&["backup", "now"]);
        for app in ["shop", "blog"] {
            site.ctl(&["backup", "restore", app, "--at", time.trim(), "--accept-data-loss"]);
        }
        site.written = backed_up;
        site.verify();
        site.wait_whole();
    }
}

// test: slice, slow
#[test]
fn a_hung_disk() {
    column(Fault::Hang);
}

// An overloaded node blames its CPUs for slow syncs, and stays in service.
// test: slice, exclusive, slow
#[test]
fn a_slow_disk() {
    column(Fault::Slow);
}

// test: slice, slow
#[test]
fn an_io_error() {
    column(Fault::IoError);
}

// test: slice, slow
#[test]
fn flipped_bits() {
    column(Fault::BitFlip);
}

// test: slice, slow
#[test]
fn truncated_files() {
    column(Fault::Truncation);
}

// test: slice, slow
#[test]
fn deleted_files() {
    column(Fault::Deletion);
}

// test: slice, slow
#[test]
fn a_reverted_snapshot() {
    column(Fault::Revert);
}

// test: slice, slow
#[test]
fn writes_that_an_unnoticed_revert_lost_are_set_aside() {
    if skipped(postgres::missing()) {
        return;
    }
    let mut site = Site::start();
    site.promote("n1");
    site.cluster.stop("n2");
    site.cluster.wait_state("n2", NodeState::Left);
    snapshot_without_election(&site.cluster, "n3");
    let before = site.written.clone();
    (0..3).for_each(|_| site.write());
    crash(&mut site.cluster, "n1");
    revert(&mut site.cluster, "n3");
    ["n2", "n3"].into_iter().for_each(|node| site.cluster.restart(node));
    let lost = std::mem::replace(&mut site.written, before);
    site.via = "n2".to_owned();
    site.verify();
    site.cluster.restart("n1");
    site.wait_reported("n1 had writes that the cluster lost");
    eventually("an alert fires", SOON, || site.ctl(&["alert", "ls"]).contains("n1/diverged"));
    site.wait_whole();
    shell(
        &site.cluster,
        "n1",
        &format!("grep -qr {MARKER}-2 $1/pg/*diverged*; ls $1/control/diverged*"),
    );
    let tail = shell(&site.cluster, "n1", "cd $1/tails; ls shop-*.tail");
    site.promote("n1");
    site.cluster.ctl(&["db", "tail", "replay", "shop", tail.trim()]).expect(0);
    assert_eq!(site.sql("shop", "SET rung.read = linearizable; SELECT v FROM t"), lost.values);
}

// test: slice, slow
#[test]
fn a_lost_history_with_higher_terms_does_not_displace_the_live_one() {
    if skipped(postgres::missing()) {
        return;
    }
    let mut site = Site::start();
    site.promote("n1");
    site.cluster.stop("n2");
    site.cluster.wait_state("n2", NodeState::Left);
    snapshot_without_election(&site.cluster, "n3");
    let before = site.written.clone();
    // Each restart costs every group an election.
    for _ in 0..4 {
        ["n1", "n3"].into_iter().for_each(|node| crash(&mut site.cluster, node));
        ["n1", "n3"].into_iter().for_each(|node| site.cluster.restart(node));
        site.write();
    }
    crash(&mut site.cluster, "n1");
    revert(&mut site.cluster, "n3");
    ["n2", "n3"].into_iter().for_each(|node| site.cluster.restart(node));
    site.written = before;
    site.via = "n2".to_owned();
    site.write();
    site.cluster.restart("n1");
    site.wait_reported("n1 had writes that the cluster lost");
    let saved = "cd $1; ls -d control/diverged* pg/*diverged* tails/shop-* || true";
    eventually("n1 sets aside its history", SOON, || {
        let files = shell(&site.cluster, "n1", saved);
        ["control/", "pg/", "tails/"].into_iter().all(|it| files.contains(it))
    });
    site.wait_whole();
    site.promote("n1");
    site.via = "n1".to_owned();
    site.verify();
    shell(&site.cluster, "n1", &format!("grep -qr {MARKER}-3 $1/pg/*diverged*"));
}

// test: slice, slow
#[test]
fn all_nodes_return_from_snapshots_of_different_moments() {
    if skipped(postgres::missing()) {
        return;
    }
    let mut site = Site::start();
    for node in NODES {
        site.write();
        snapshot(&mut site.cluster, node);
        site.wait_whole();
    }
    NODES.into_iter().for_each(|node| revert(&mut site.cluster, node));
    NODES.into_iter().rev().for_each(|node| site.cluster.restart(node));
    site.via = "n3".to_owned();
    site.wait_reported("ctl recover --all");
    site.cluster
        .ctl_of("n3", &["recover", "--all", "--accept-data-loss", "--confirm-fenced"])
        .expect(0);
    site.wait_whole();
    site.verify();
}

// test: slice, slow
#[test]
fn a_clone_is_refused_and_a_stall_of_all_disks_moves_nothing() {
    let mut cluster = Cluster::builder().nodes(3).argument("--simulate-links").start();
    let doctor = |cluster: &Cluster, text| {
        until(text, SOON, || {
            Some(cluster.ctl(&["doctor", "-o", "json"])).filter(|it| it.says(text))
        })
    };
    cluster.ctl(&["chaos", "stall-disk", "n3", "--for", "10s"]).expect(0);
    doctor(&cluster, "the node is isolated");
    eventually("n3 returns", SOON, || cluster.problems("n1").is_empty());

    snapshot(&mut cluster, "n3");
    let (data, ip) =
        (format!("{}.snapshot", cluster.data("n3").display()), cluster.ip("n4").to_string());
    cluster.refused(&["--data", &data, "--bind", &ip]).saying("is a clone of n3");
    doctor(&cluster, "a clone of n3");

    for node in NODES {
        cluster.ctl(&["chaos", "stall-disk", node, "--for", "10s"]).expect(0);
    }
    doctor(&cluster, "nothing has moved");
    eventually("the stall ends", SOON, || {
        let report = cluster.ctl(&["doctor", "-o", "json"]);
        assert!(!report.says("isolated"), "{report}");
        !report.says("the disk of")
    });
    cluster.stop("n3");
    cluster.refused(&["--data", &data]).saying("is a clone of n3");
}
