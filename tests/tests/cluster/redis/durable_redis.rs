//! `[redis]` is linearizable while its primary is killed, cut off and replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::{Cmd, Connection, FromRedisValue, RedisResult};
use rung_api::{RedisInfo, RedisUrl};
use rung_test_support::{seed, size};
use rung_tests::app::Hello;
use rung_tests::check::list_append::{self, Order, Step, Transaction};
use rung_tests::check::registers::{self, Keyed, Register};
use rung_tests::check::{Outcome, Timed};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, until};

pub const APP: &str = "hello";
pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DCS: [&str; 3] = ["east", "west", "north"];
/// Clients move on to new keys after this many operations, which keeps the checks fast.
const OPERATIONS_PER_KEY: i64 = 100;

pub fn url(cluster: &Cluster, node: &str, app: &str) -> String {
    until("the node knows the URL", SOON, || {
        let run = cluster.ctl_of(node, &["redis", "url", app, "-o", "json"]);
        serde_json::from_str::<RedisUrl>(&run.stdout).ok().map(|it| it.url)
    })
}

fn connect(url: &str) -> RedisResult<Connection> {
    let connection = redis::Client::open(url)?.get_connection_with_timeout(SOON)?;
    connection.set_read_timeout(Some(SOON))?;
    Ok(connection)
}

/// Repeats a command until it succeeds.
pub fn call<T: FromRedisValue>(cluster: &Cluster, node: &str, app: &str, command: &Cmd) -> T {
    let url = url(cluster, node, app);
    until("Redis responds", SOON, || command.query(&mut connect(&url).ok()?).ok())
}

/// Waits for a primary with two replicas that serve.
pub fn primary(cluster: &Cluster) -> String {
    until("Redis has a primary and two replicas", SOON, || {
        let run = cluster.ctl(&["redis", "show", APP, "-o", "json"]);
        let store = serde_json::from_str::<Vec<RedisInfo>>(&run.stdout).ok()?.pop()?.store?;
        let serving = store.replicas.iter().filter(|it| it.state == "serving" && it.votes);
        store.primary.filter(|_| serving.count() == 2)
    })
}

pub fn restart_all(cluster: &mut Cluster) {
    cluster.kill_all(&NODES.map(str::to_owned));
    NODES.iter().for_each(|node| cluster.restart(node));
    NODES.iter().for_each(|node| cluster.wait_joined(node));
}

struct Load {
    began: Instant,
    /// Numbers the operations, and so makes their values unique.
    last: AtomicI64,
    /// By node.
    acknowledged: [AtomicU64; 3],
    is_over: AtomicBool,
}

#[derive(Default)]
struct History {
    registers: Vec<Timed<Keyed>>,
    lists: Vec<Transaction>,
}

impl Load {
    fn timed<T>(&self, client: u32, operation: impl FnOnce() -> (T, RedisResult<()>)) -> Timed<T> {
        let invoked = self.began.elapsed().as_nanos() as u64;
        let (what, result) = operation();
        let outcome = match result {
            Ok(()) => Outcome::Acknowledged,
            Err(error) if error.is_io_error() => Outcome::Unknown(error.to_string()),
            Err(error) => Outcome::Refused(error.to_string()),
        };
        Timed { client, invoked, completed: self.began.elapsed().as_nanos() as u64, outcome, what }
    }

    fn run(&self, client: u32, url: &str) -> History {
        let mut random = StdRng::seed_from_u64(seed() + u64::from(client));
        let mut history = History::default();
        while !self.is_over.load(Relaxed) {
            if let Ok(mut connection) = connect(url) {
                while !self.is_over.load(Relaxed)
                    && self.operate(client, &mut connection, &mut random, &mut history)
                {
                    self.acknowledged[client as usize % 3].fetch_add(1, Relaxed);
                    std::thread::sleep(Duration::from_millis(random.random_range(0..10)));
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        history
    }

    /// Returns whether the operation was acknowledged.
    fn operate(
        &self,
        client: u32,
        connection: &mut Connection,
        random: &mut StdRng,
        history: &mut History,
    ) -> bool {
        let value = self.last.fetch_add(1, Relaxed) + 1;
        let key = (value / OPERATIONS_PER_KEY) as u32 * 2;
        let (key, other) = if random.random() { (key, key + 1) } else { (key + 1, key) };
        if random.random() {
            let timed = self.timed(client, || append_and_read(connection, key, value, other));
            history.lists.push(timed);
            return history.lists.last().is_some_and(Timed::is_acknowledged);
        }
        let is_write = random.random();
        let timed = self.timed(client, || {
            let (register, result) = if is_write {
                (Register::Write(value), redis::cmd("SET").arg(key).arg(value).exec(connection))
            } else {
                let read = redis::cmd("GET").arg(key).query::<Option<i64>>(connection);
                let value = read.as_ref().ok().copied().flatten().unwrap_or(0);
                (Register::Read(value), read.map(drop))
            };
            (Keyed { key, register }, result)
        });
        let is_acknowledged = timed.is_acknowledged();
        history.registers.extend((is_write || is_acknowledged).then_some(timed));
        is_acknowledged
    }

    /// Waits until the clients of each of these nodes make progress.
    fn expect_progress(&self, except: Option<usize>) {
        let before = self.acknowledged.each_ref().map(|count| count.load(Relaxed));
        eventually("clients make progress", SOON, || {
            let mut nodes = (0..3).filter(|node| Some(*node) != except);
            nodes.all(|node| self.acknowledged[node].load(Relaxed) > before[node] + 20)
        });
    }

    /// Reads every key, so that the checks notice a lost write.
    fn read_all(&self, connection: &mut Connection, history: &mut History) {
        for key in 0..(self.last.load(Relaxed) / OPERATIONS_PER_KEY + 1) as u32 * 2 {
            history.lists.push(self.timed(99, || {
                let elements = range(key).query(connection).unwrap();
                (vec![Step::Read { list: key, elements }], Ok(()))
            }));
            history.registers.push(self.timed(99, || {
                let value: Option<i64> = redis::cmd("GET").arg(key).query(connection).unwrap();
                (Keyed { key, register: Register::Read(value.unwrap_or(0)) }, Ok(()))
            }));
        }
    }
}

fn range(list: u32) -> Cmd {
    redis::cmd("LRANGE").arg(format!("list{list}")).arg(0).arg(-1).clone()
}

fn append_and_read(
    connection: &mut Connection,
    list: u32,
    element: i64,
    other: u32,
) -> (Vec<Step>, RedisResult<()>) {
    let mut steps = vec![Step::Append { list, element }];
    let mut transaction = redis::pipe();
    transaction.atomic().cmd("RPUSH").arg(format!("list{list}")).arg(element);
    let read = transaction.add_command(range(other)).query::<(u64, Vec<i64>)>(connection);
    let result = read.map(|(_, elements)| steps.push(Step::Read { list: other, elements }));
    (steps, result)
}

fn index(node: &str) -> usize {
    NODES.iter().position(|it| *it == node).unwrap()
}

fn attack(cluster: &mut Cluster, load: &Load) {
    let victim = primary(cluster);
    cluster.kill(&victim);
    load.expect_progress(Some(index(&victim)));
    cluster.restart(&victim);
    load.expect_progress(None);

    let victim = primary(cluster);
    let links = |how: &[&str]| {
        for other in DCS.into_iter().filter(|dc| *dc != DCS[index(&victim)]) {
            let link = ["chaos", "link", DCS[index(&victim)], other];
            cluster.ctl_of(&victim, &[&link[..], how].concat()).expect(0);
        }
    };
    links(&["--cut", "--for", "4s"]);
    load.expect_progress(Some(index(&victim)));
    load.expect_progress(None);

    let next = NODES[(index(&primary(cluster)) + 1) % 3];
    eventually("a replica is promoted", SOON, || {
        cluster.ctl(&["promote", next, "--database", "redis/hello"]).code == 0
    });
    load.expect_progress(None);
}

// test: default
#[test]
fn redis_is_linearizable_while_primaries_are_killed_cut_off_and_replaced() {
    let builder = Cluster::builder().nodes(3).dcs(&DCS).argument("--simulate-links");
    let mut cluster = builder.alone().start();
    let command = "case $REDIS_URL in redis://hello:*) exec ./hello; esac";
    let web = "\n[redis]\nmemory = \"16MB\"";
    cluster.deploy_hello(&Hello { command, instances: 1, web, ..Hello::default() });
    let load = Arc::new(Load {
        began: Instant::now(),
        last: AtomicI64::new(0),
        acknowledged: Default::default(),
        is_over: AtomicBool::new(false),
    });
    let urls = NODES.map(|node| url(&cluster, node, APP));
    let start = |client: u32| {
        let (load, url) = (Arc::clone(&load), urls[client as usize % 3].clone());
        std::thread::spawn(move || load.run(client, &url))
    };
    let clients: Vec<JoinHandle<History>> = (0..6).map(start).collect();
    load.expect_progress(None);
    primary(&cluster);
    cluster.ctl(&["redis", "show"]).expect(0).saying("hello").saying("LIMIT");
    cluster.ctl(&["redis", "url", "other"]).expect(5).saying("other has no Redis");
    assert!(urls[0].ends_with(":6381"), "{}", urls[0]);
    cluster.ctl(&["redis", "set-url", APP, "--database", "0"]).expect(0);
    let variable = cluster.ctl(&["run", APP, "--no-tty", "--", "printenv", "REDIS_URL"]);
    variable.expect(0).saying(":6381/0");
    cluster.ctl(&["can-lose", "n1", "n2"]).expect(1).saying("its Redis");

    for _ in 0..size(1, 5) {
        attack(&mut cluster, &load);
    }
    restart_all(&mut cluster);
    load.expect_progress(None);

    load.is_over.store(true, Relaxed);
    let mut all = History::default();
    for history in clients.into_iter().map(|client| client.join().unwrap()) {
        all.registers.extend(history.registers);
        all.lists.extend(history.lists);
    }
    load.read_all(&mut connect(&urls[0]).unwrap(), &mut all);
    let unknown = all.lists.iter().filter(|it| it.is_unknown()).count();
    println!("{} transactions, {unknown} of unknown outcome", all.lists.len());
    assert_eq!(registers::check(&all.registers), []);
    assert_eq!(list_append::check(&all.lists, Order::RealTime), []);
    subscriber_outlives_a_shutdown(&mut cluster);
}

fn subscriber_outlives_a_shutdown(cluster: &mut Cluster) {
    let stopped = primary(cluster);
    let node = NODES.into_iter().find(|node| *node != stopped).unwrap();
    let mut connection = connect(&url(cluster, node, APP)).unwrap();
    let mut subscriber = connection.as_pubsub();
    subscriber.subscribe("news").unwrap();
    assert_eq!(cluster.stop(&stopped), Some(0));
    assert_eq!(call::<i64>(cluster, node, APP, redis::cmd("PUBLISH").arg("news").arg("later")), 1);
    assert_eq!(subscriber.get_message().unwrap().get_payload_bytes(), b"later");
}
