//! With `reads = "replicas"`, no read is stale under replica lag, partitions and failovers.
//!
//! Each node has a writer that inserts increasing numbers, and readers that fetch the highest
//! number of the other nodes' writers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fs, thread};

use rung_test_support::{size, skipped};
use rung_tests::cluster::SOON;
use rung_tests::namespaces::{self, Cut};
use rung_tests::process::signal;
use rung_tests::sql::{SqlClient, texts};
use rung_tests::workload::on_door;
use rung_tests::{Cluster, eventually, until};
use tokio_postgres::{Client, Error};

use crate::db_operations::wait_promotable;

const APP: &str = "shop";
const MANIFEST: &str = "name = 'shop'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n\
                        [db]\nengine = 'postgres'\nreads = 'replicas'";
const TABLE: &str = "DROP TABLE IF EXISTS entries;
    CREATE TABLE entries (writer text, n bigint, touched bool, PRIMARY KEY (writer, n))";
const READ: &str = "SELECT coalesce(max(n), 0) FROM entries WHERE writer = $1";
/// For each of the two runs, with and without pooling.
const MIN_READS: usize = 50_000;
/// The last reads of each series run in a `READ ONLY` transaction.
const FIRST_IN_TRANSACTION: u32 = 48;
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// The interval between writes, and between attempts to connect.
const PACE: Duration = Duration::from_millis(200);

#[derive(Default)]
struct History {
    acknowledged: BTreeMap<String, i64>,
    /// Every row that was acknowledged or read.
    rows: BTreeSet<(String, i64)>,
    reads: usize,
    /// Reads of a row whose writer was still waiting for its commit.
    early_reads: usize,
    updates: usize,
    violations: Vec<String>,
    errors: BTreeMap<String, usize>,
    is_finished: bool,
}

struct Checker {
    nodes: Vec<String>,
    history: Mutex<History>,
}

impl Checker {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no client panicked")
    }

    fn acknowledged(&self, writer: &str) -> i64 {
        self.history().acknowledged.get(writer).copied().unwrap_or(0)
    }

    async fn write(&self, client: &Client, node: &str, n: i64) -> Result<(), Error> {
        client.batch_execute(&format!("INSERT INTO entries VALUES ('{node}', {n})")).await?;
        self.history().acknowledged.insert(node.to_owned(), n);
        self.history().rows.insert((node.to_owned(), n));
        Ok(())
    }

    /// Reads one writer's latest row repeatedly, in one session.
    async fn read(&self, client: &Client, node: &str, writer: &str) -> Result<(), Error> {
        let (prepared, mut previous) = (client.prepare(READ).await?, 0);
        let simple = READ.replace("$1", &format!("'{writer}'"));
        for turn in 0..50 {
            if turn == FIRST_IN_TRANSACTION {
                client.batch_execute("BEGIN READ ONLY").await?;
            }
            let acknowledged = self.acknowledged(writer);
            let n: i64 = match turn % 5 {
                0 => texts(&client.simple_query(&simple).await?)[0][0].parse().expect("a number"),
                _ => client.query_one(&prepared, &[&writer]).await?.get(0),
            };
            let report = |what: String| {
                self.history().violations.push(format!("{node} read {n} of {writer}, {what}"));
            };
            if n < acknowledged {
                report(format!("after {acknowledged} was acknowledged (turn {turn})"));
            } else if n < previous {
                report(format!("after it had read {previous} (turn {turn})"));
            }
            previous = n;
            let is_early = n > self.acknowledged(writer);
            self.history().reads += 1;
            self.history().early_reads += usize::from(is_early);
            self.history().rows.extend((n > 0).then(|| (writer.to_owned(), n)));
            if turn < FIRST_IN_TRANSACTION && n > 0 && (turn == 0 || is_early && turn % 2 == 0) {
                let update = "UPDATE entries SET touched = true";
                let update = format!("{update} WHERE writer = '{writer}' AND n = {n} RETURNING n");
                if texts(&client.simple_query(&update).await?).is_empty() {
                    report("which its UPDATE then missed".to_owned());
                }
                self.history().updates += 1;
            }
        }
        client.batch_execute("COMMIT").await
    }

    /// Waits until these nodes have each committed a write, and this many reads have followed.
    #[track_caller]
    fn wait_progress(&self, nodes: &[String], reads: usize) {
        for node in nodes {
            let before = self.acknowledged(node);
            eventually(&format!("{node} writes"), SOON, || self.acknowledged(node) > before);
        }
        let start = self.history().reads;
        for target in (start..=start + reads).step_by(50) {
            eventually("reads succeed", SOON, || self.history().reads >= target);
        }
    }
}

fn spawn_client(
    checker: &Arc<Checker>,
    cluster: &Cluster,
    node: &str,
    is_writer: bool,
) -> thread::JoinHandle<()> {
    let (checker, door) = (Arc::clone(checker), cluster.doors(node, APP).write);
    thread::spawn(move || {
        let node = &door.node;
        let others = checker.nodes.iter().filter(|it| *it != node).cycle();
        let turns = (1..).zip(others).take_while(|_| !checker.history().is_finished);
        let finished = on_door(&door, async |client| {
            for (n, writer) in turns {
                let result = if is_writer {
                    client.run(async |it| checker.write(it, node, n).await).await
                } else {
                    client.run(async |it| checker.read(it, node, writer).await).await
                };
                if let Err(error) = &result {
                    *checker.history().errors.entry(format!("{error:?}")).or_default() += 1;
                    // The session may be in an aborted transaction.
                    *client = SqlClient::new(door.clone());
                }
                if is_writer || result.is_err() {
                    tokio::time::sleep(PACE).await;
                }
            }
            Ok(())
        });
        finished.expect("the client ignores errors");
    })
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// A majority of the servers confirms commits but does not replay them.
    PausedReplay,
    /// Commits lack a majority. With five servers, one replica is then ahead of the primary.
    StalledQuorum,
    IsolatedReplica,
    /// With five servers, a replica stays with the old primary and receives commits that are lost.
    PrimaryInMinority,
    KilledPrimary,
    Promotion,
}

/// Injects a fault and repairs it. The primary is the first of `nodes`.
fn inject(fault: Fault, cluster: &mut Cluster, checker: &Checker, nodes: &[String]) {
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let ask_majority = |query| -> Vec<String> {
        majority.iter().map(|node| cluster.ask_server(node, query)).collect()
    };
    let hold = |writers: &[String]| {
        thread::sleep(FAULT_DURATION);
        checker.wait_progress(writers, 50 * writers.len());
    };
    let partition = |cluster: &mut Cluster, (few, many): (&[String], &[String])| {
        let machines = cluster.machines().expect("machines");
        let names: Vec<&str> = many.iter().map(String::as_str).collect();
        few.iter().for_each(|node| machines.cut(node, &names, Cut::Both));
        hold(many);
        few.iter().for_each(|node| machines.heal(node));
    };
    match fault {
        Fault::PausedReplay => {
            ask_majority("SELECT pg_wal_replay_pause() WHERE pg_is_in_recovery()");
            hold(nodes);
            ask_majority("SELECT pg_wal_replay_resume() WHERE pg_is_in_recovery()");
        }
        Fault::StalledQuorum => {
            let receivers = ask_majority("SELECT pid FROM pg_stat_wal_receiver");
            let pids = || receivers.iter().flat_map(|pid| pid.parse());
            pids().for_each(|pid| signal(pid, "STOP"));
            hold(&[]);
            pids().for_each(|pid| signal(pid, "CONT"));
        }
        Fault::IsolatedReplica => {
            let (others, last) = nodes.split_at(nodes.len() - 1);
            partition(cluster, (last, others));
        }
        Fault::PrimaryInMinority => partition(cluster, (minority, majority)),
        Fault::KilledPrimary => {
            cluster.kill(&nodes[0]);
            hold(majority);
            cluster.restart(&nodes[0]);
        }
        Fault::Promotion => {
            // After a failover, the handover back to the last promoted node can intervene.
            let promotion = until("the database has a primary to replace", SOON, || {
                wait_promotable(cluster, &nodes[1], APP);
                let run = cluster.ctl(&["promote", &nodes[1]]);
                (!run.stderr.contains("to elect a primary")).then_some(run)
            });
            promotion.expect(0);
        }
    }
}

/// Waits until all replicas stream, and returns the nodes with the primary first.
fn wait_healthy(cluster: &Cluster, checker: &Checker) -> Vec<String> {
    let mut nodes = checker.nodes.clone();
    checker.wait_progress(&nodes, 200);
    eventually("all replicas stream", SOON * 3, || {
        let primary = cluster.primary(APP, &[]);
        nodes.sort_by_key(|node| *node != primary);
        let streaming = "SELECT count(*) + 1 FROM pg_stat_replication WHERE sync_state = 'quorum'";
        // After a failover, the server stops when it hands over to the promoted node.
        cluster.query_server(&primary, streaming).stdout.trim() == nodes.len().to_string()
    });
    cluster.wait_serving(APP, nodes.len() - 1);
    nodes
}

/// The servers' own statistics must show that replicas serve most reads.
fn check_share(cluster: &Cluster, checker: &Checker) {
    let nodes = wait_healthy(cluster, checker);
    let calls = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query ~ 'max.n.'";
    let count = |node: &String| cluster.ask_server(node, calls).parse::<i64>().expect("a count");
    let sample = || (count(&nodes[0]), nodes[1..].iter().map(count).sum::<i64>());
    let before = sample();
    checker.wait_progress(&nodes, size(2000, 10_000));
    let after = sample();
    let (primary, replicas) = (after.0 - before.0, after.1 - before.1);
    let share = format!("healthy: {replicas} reads on replicas, {primary} on the primary");
    println!("{share}");
    checker.history().violations.extend((replicas <= primary).then_some(share));
}

fn check_reads(cluster: &mut Cluster) {
    use Fault::*;
    let door = cluster.doors("n1", APP).write;
    let query = |sql: &str| on_door(&door, async |client| client.rows(sql).await).expect(sql);
    query(TABLE);
    let checker = Arc::new(Checker { nodes: cluster.running(), history: Mutex::default() });
    let spawn = |node| [true, false, false].map(|it| spawn_client(&checker, cluster, node, it));
    let clients: Vec<_> = checker.nodes.iter().map(String::as_str).flat_map(spawn).collect();
    check_share(cluster, &checker);
    let faults =
        [PausedReplay, StalledQuorum, IsolatedReplica, PrimaryInMinority, KilledPrimary, Promotion];
    for (index, fault) in faults.into_iter().cycle().enumerate() {
        let nodes = wait_healthy(cluster, &checker);
        if index >= faults.len() && checker.history().reads >= size(0, MIN_READS) {
            break;
        }
        inject(fault, cluster, &checker, &nodes);
        let History { reads, violations, errors, .. } = &mut *checker.history();
        let (violations, errors) = (violations.len(), std::mem::take(errors));
        println!("{fault:?} of {nodes:?}: {reads} reads, {violations} violations, {errors:?}");
    }
    check_share(cluster, &checker);
    checker.history().is_finished = true;
    clients.into_iter().for_each(|client| client.join().expect("a client"));

    let History { rows, reads, early_reads, updates, violations, .. } = &mut *checker.history();
    println!("{reads} reads ({early_reads} early), {updates} updates, {} rows", rows.len());
    for row in query("SELECT writer, n FROM entries") {
        rows.remove(&(row[0].clone(), row[1].parse().expect("a number")));
    }
    violations.truncate(30);
    assert!(rows.is_empty() && violations.is_empty(), "vanished: {rows:?}\n{violations:#?}");
}

fn check_servers(servers: u8) {
    if skipped(namespaces::missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(servers).dcs(&["east"]).on_machines().start();
    let (app, replicas) = (cluster.new_folder(), usize::from(servers) - 1);
    fs::create_dir_all(&app).expect("a directory");
    for pool in ["", "pool = 'transaction'"] {
        let manifest = format!("{MANIFEST}\nreplicas = {replicas}\n{pool}");
        fs::write(app.join("rung.toml"), manifest).expect("a manifest");
        cluster.ctl(&["deploy", &app.display().to_string()]).expect(0);
        cluster.wait_serving(APP, replicas);
        check_reads(&mut cluster);
    }
}

// test: slice
#[test]
fn three_servers_return_no_stale_read() {
    check_servers(3);
}

// test: slice
#[test]
fn five_servers_return_no_stale_read() {
    check_servers(5);
}
