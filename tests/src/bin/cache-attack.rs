//! Attacks what a cluster of three keeps in memory, and prints what clients saw: a storm of writes
//! against answers of a query, then the loss of a node of the cache.

use std::collections::HashSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use futures_util::future::{join, join_all};
use redis::{Commands, Connection, RedisResult};
use rung_api::CacheOverview;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::sql::{Door, SqlClient};
use rung_tests::{Cluster, eventually};

const APP: &str = "hello";
const DATABASE: &str = "stormy";
/// How old an answer may be.
const PROMISE: Duration = Duration::from_millis(100);
const CLIENTS: usize = 8;
/// Keys of each client.
const KEYS: usize = 1000;

/// Exit code 1 when an answer was older than promised, or a command failed twice.
#[derive(Parser, Debug)]
struct Options {
    /// Seconds that the storm lasts
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// kill -9 of a node of the cache
    #[arg(long, default_value_t = 5)]
    kills: usize,
}

/// An answer that a reader got.
struct Read {
    asked: Instant,
    /// How many writes it shows.
    writes: usize,
    /// Each execution of the query has another one.
    mark: String,
}

/// Counts up as fast as it can, and gives the moments when writes were acknowledged.
async fn write(door: &Door, until: Instant) -> Vec<Instant> {
    let (mut client, mut acknowledged) = (SqlClient::new(door.clone()), Vec::new());
    while Instant::now() < until {
        client.rows("UPDATE counter SET n = n + 1").await.expect("a write");
        acknowledged.push(Instant::now());
    }
    acknowledged
}

async fn read(door: &Door, until: Instant) -> Vec<Read> {
    let (mut client, mut reads) = (SqlClient::new(door.clone()), Vec::new());
    while Instant::now() < until {
        let asked = Instant::now();
        let rows = client.rows("/* cache 60s */ SELECT n, random() FROM counter").await;
        let row = rows.expect("an answer").remove(0);
        reads.push(Read { asked, writes: row[0].parse().expect("a number"), mark: row[1].clone() });
    }
    reads
}

/// One client writes at the primary, the others read at the other nodes.
fn storm(cluster: &Cluster, lasting: Duration) -> bool {
    let (primary, _) = cluster.database_with_others(DATABASE);
    let door = |node: &String| cluster.doors(node, DATABASE).write;
    let others: Vec<Door> =
        cluster.running().iter().filter(|node| **node != primary).map(door).collect();
    let primary = door(&primary);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (acknowledged, reads) = runtime.expect("a runtime").block_on(async {
        let table = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)";
        SqlClient::new(primary.clone()).rows(table).await.expect("a table");
        for door in &others {
            let mut client = SqlClient::new(door.with_settings("SET rung.read = 'linearizable'"));
            client.rows("TABLE counter").await.expect("every node has the table");
        }
        let until = Instant::now() + lasting;
        let readers = others.iter().cycle().take(CLIENTS).map(|door| read(door, until));
        join(write(&primary, until), join_all(readers)).await
    });
    let reads: Vec<&Read> = reads.iter().flatten().collect();
    let executed = reads.iter().map(|read| &read.mark).collect::<HashSet<_>>().len();
    // Since the first write that it lacks was acknowledged.
    let age = |read: &&Read| read.asked.checked_duration_since(*acknowledged.get(read.writes)?);
    let stalest = reads.iter().filter_map(age).max().unwrap_or_default();
    println!(
        "{} writes; {} answers for {executed} queries; the stalest was {stalest:.0?} old",
        acknowledged.len(),
        reads.len()
    );
    stalest <= PROMISE
}

/// What a client met while it asked for each of its keys once.
#[derive(Default)]
struct Round {
    hits: usize,
    failed: usize,
    longest: Duration,
}

/// Whether a page was there. It is afterwards.
fn page(connection: &mut Connection, key: &str) -> RedisResult<bool> {
    let found: Option<String> = connection.get(key)?;
    if found.is_none() {
        let () = connection.set(key, key)?;
    }
    Ok(found.as_deref() == Some(key))
}

/// A client that connects again once when a command fails.
fn round(client: &redis::Client, number: usize) -> Round {
    let connect = || client.get_connection().expect("its own node lives");
    let (mut connection, mut round) = (connect(), Round::default());
    for key in (0..KEYS).map(|key| format!("page:{number}:{key}")) {
        let begun = Instant::now();
        let found = page(&mut connection, &key).or_else(|_| {
            connection = connect();
            page(&mut connection, &key)
        });
        round.failed += usize::from(found.is_err());
        round.hits += usize::from(found.unwrap_or(false));
        round.longest = round.longest.max(begun.elapsed());
    }
    round
}

/// One round of all clients, while something happens.
fn rounds(client: &redis::Client, meanwhile: impl FnOnce()) -> Round {
    std::thread::scope(|scope| {
        let start = |number| scope.spawn(move || round(client, number));
        let clients: Vec<_> = (0..CLIENTS).map(start).collect();
        meanwhile();
        let rounds = clients.into_iter().map(|client| client.join().expect("a client"));
        rounds.fold(Round::default(), |all, one| Round {
            hits: all.hits + one.hits,
            failed: all.failed + one.failed,
            longest: all.longest.max(one.longest),
        })
    })
}

fn kill(cluster: &mut Cluster, killed: &str, asked: &str) -> bool {
    eventually("three nodes share the slots", SOON, || {
        let told = cluster.ctl_of(asked, &["cache", "-o", "json"]).stdout;
        serde_json::from_str::<CacheOverview>(&told).is_ok_and(|cache| cache.nodes.len() == 3)
    });
    let client = redis::Client::open(cluster.cache_url(asked, APP)).expect("a URL");
    eventually("every key is there", SOON, || rounds(&client, || ()).hits == CLIENTS * KEYS);
    let all = [rounds(&client, || cluster.kill(killed)), rounds(&client, || ())];
    let hits = all.each_ref().map(|round| round.hits * 100 / (CLIENTS * KEYS));
    let (failed, longest) = (all[0].failed + all[1].failed, all[0].longest.max(all[1].longest));
    println!(
        "{killed} killed: longest wait {longest:.2?}, {failed} failed, {}% hit, then {}%",
        hits[0], hits[1]
    );
    cluster.restart(killed);
    failed == 0
}

fn main() -> ExitCode {
    let options = Options::parse();
    let mut cluster = Cluster::builder().nodes(3).dcs(&["east"]).start();
    let mut is_sound = storm(&cluster, Duration::from_secs(options.seconds));
    cluster.deploy_hello(&Hello { web: "\n[cache]", ..Hello::default() });
    cluster.ctl(&["scale", "cache", "3"]).expect(0);
    let nodes = cluster.running();
    for turn in 0..options.kills {
        is_sound &= kill(&mut cluster, &nodes[turn % 3], &nodes[(turn + 1) % 3]);
    }
    if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
