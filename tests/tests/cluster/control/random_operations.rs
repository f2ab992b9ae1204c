//! One app on all stores in three distant data centers, under overlapping operations and faults.
//! After each round the cluster must converge unaided and have every acknowledged write. So must
//! the continuous backup, which is restored at the end.
//!
//! `RUNG_TEST_ROUNDS` sets the number of rounds, and `RUNG_TEST_SEED` their contents.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rung_api::{Finding, NodeState, Severity};
use rung_test_support::{seed, size, skipped};
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::failing_sync::FailingSync;
use rung_tests::files_attack::APP;
use rung_tests::ledger::{Ledger, Store, TABLE};
use rung_tests::process::signal;
use rung_tests::workload::{Doors, on_door};
use rung_tests::{Cluster, Run, eventually, http, postgres, run};

use crate::durable_redis;

/// The nodes of the clients. They fail and are drained like the others, but stay in the cluster.
const CLIENTS: [&str; 2] = ["n1", "n2"];
const POSTGRES: &str = "accounts";
const ROLES: [&str; 4] = ["db", "queue", "files", "redis"];
const STORES: &str = "[db]\nengine = 'embedded'\nreplicas = 2\n[queue]\n[files]\n[redis]\n[cache]";
const DCS: [&str; 3] = ["east", "west", "north"];
const MIN_NODES: usize = 5;
const MAX_SHARDS: usize = 3;
/// Longer than the cluster waits before it replaces a node's replicas.
const LONG_OUTAGE: Duration = Duration::from_secs(20);
const CONVERGENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Action {
    Pool,
    Move,
    Promote,
    Rebalance,
    /// Splits or merges.
    Reshard,
    Deploy,
    Drain,
    /// Adds or removes a node.
    Resize,
    Wipe,
    Kill,
    Pause,
    /// The disk of a node stalls for a few seconds.
    Stall,
}

/// Five rounds use up one shuffled deck. It has one wipe, since two at once may lose a majority.
const DECK: [Action; 17] = {
    use Action::{
        Deploy, Drain, Kill, Move, Pause, Pool, Promote, Rebalance, Reshard, Resize, Stall, Wipe,
    };
    [
        Pool, Pool, Move, Promote, Rebalance, Reshard, Reshard, Deploy, Drain, Resize, Resize,
        Wipe, Kill, Kill, Pause, Stall, Stall,
    ]
};
const ROUNDS_PER_DECK: usize = 5;

struct Site {
    cluster: Cluster,
    random: StdRng,
    /// The nodes that no action of this round has taken out of service.
    healthy: BTreeSet<String>,
    /// The other nodes, with the end of their outage.
    victims: Vec<(Instant, Action, String)>,
    commands: Vec<(Action, JoinHandle<Run>)>,
    succeeded: BTreeMap<Action, usize>,
    doors: Vec<Doors>,
    disks: BTreeMap<String, FailingSync>,
    /// The numbers of the shards as of the start of the round.
    shards: Vec<u32>,
}

fn release(number: u32) -> Hello {
    Hello {
        name: APP,
        web: STORES,
        env: vec![("GREETING", number.to_string())],
        ..Hello::default()
    }
}

impl Site {
    fn start() -> Self {
        let builder = Cluster::builder().nodes(MIN_NODES as u8).dcs(&DCS);
        let mut cluster = builder.argument("--simulate-links").alone().start();
        let disks = (1..=MIN_NODES + 1).map(|number| {
            let dir = cluster.dir().join(format!("disk{number}"));
            std::fs::create_dir(&dir).expect("a directory");
            (format!("n{number}"), FailingSync::build(&dir))
        });
        let disks = BTreeMap::from_iter(disks);
        for node in cluster.running() {
            cluster.stop(&node);
            cluster.restart_with(&node, &disks[&node].variables());
        }
        cluster.wait_settled();
        let [target, key] =
            ["target", "key"].map(|it| cluster.dir().join(it).display().to_string());
        cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
        cluster.deploy_hello(&release(0));
        cluster.ctl(&["db", "create", POSTGRES, "--engine", "postgres"]).expect(0);
        let doors =
            [APP, POSTGRES].map(|database| CLIENTS.map(|node| cluster.doors(node, database)));
        let (healthy, victims, commands, succeeded, shards) = Default::default();
        let (random, doors) = (StdRng::seed_from_u64(seed()), doors.concat());
        let mut site =
            Self { cluster, random, healthy, victims, commands, succeeded, doors, disks, shards };
        site.converge(false);
        for doors in site.doors.iter().step_by(CLIENTS.len()) {
            eventually("the table is created", SOON, || {
                on_door(&doors.write, async |client| client.rows(TABLE).await).is_ok()
            });
        }
        site
    }

    fn separate_data_centers(&self) {
        for (a, b) in [(0, 1), (1, 2), (0, 2)] {
            self.insist(&format!("chaos link {} {} --delay 15ms --for 20m", DCS[a], DCS[b]))
                .expect(0);
        }
    }

    /// Replaces every store with its backup.
    fn restore(&mut self) {
        self.insist("backup now").expect(0);
        for name in [APP, POSTGRES] {
            let mut restore =
                self.cluster.ctl_command("n1", &["backup", "restore", name, "--accept-data-loss"]);
            run(&mut restore, CONVERGENCE * 2).expect(0);
        }
        self.converge(false);
    }

    fn ledgers(&self) -> [Ledger; 5] {
        let cluster = &self.cluster;
        let sql = |doors: &[Doors]| doors.iter().map(|it| Store::Sql(it.clone().into())).collect();
        let each = |store: &dyn Fn(&str) -> Store| CLIENTS.map(store).to_vec();
        let (embedded, postgres) = self.doors.split_at(CLIENTS.len());
        [
            Ledger::new("the embedded database", sql(embedded)),
            Ledger::new("PostgreSQL", sql(postgres)),
            Ledger::new("the queue", each(&|node| Store::Queue(cluster.queue_url(node, APP)))),
            Ledger::new("the bucket", each(&|node| Store::bucket(cluster, node))),
            Ledger::new(
                "Redis",
                each(&|node| Store::Redis(durable_redis::url(cluster, node, APP))),
            ),
        ]
    }

    fn pick(&mut self, except: &[&str]) -> String {
        let nodes: Vec<_> =
            self.healthy.iter().filter(|it| !except.contains(&it.as_str())).collect();
        (*nodes.choose(&mut self.random).expect("a healthy node")).clone()
    }

    fn victim(&mut self, action: Action, except: &[&str]) -> String {
        let node = self.pick(except);
        let short = Duration::from_millis(self.random.random_range(200..4000));
        let outage = match action {
            Action::Kill | Action::Pause if self.random.random_ratio(1, 10) => LONG_OUTAGE,
            Action::Kill | Action::Pause => short,
            Action::Stall => short * 2,
            _ => Duration::ZERO,
        };
        println!("  {action:?} {node} {outage:?}");
        self.healthy.remove(&node);
        self.victims.push((Instant::now() + outage, action, node.clone()));
        node
    }

    /// Runs `ctl` in the background. It may be refused, or lose its node.
    fn submit(&mut self, action: Action, line: &str) {
        let node = self.pick(&[]);
        println!("  {node}: ctl {line}");
        let mut command = self.cluster.ctl_command(&node, &Vec::from_iter(line.split(' ')));
        self.commands
            .push((action, std::thread::spawn(move || run(&mut command, CONVERGENCE * 2))));
    }

    /// Repeats a command that overlapping operations may have refused or interrupted.
    fn insist(&self, line: &str) -> Run {
        rung_tests::until(&format!("`ctl {line}` succeeds"), CONVERGENCE, || {
            let result = self.cluster.ctl(&Vec::from_iter(line.split(' ')));
            (result.code == 0 || result.says("not-found")).then_some(result)
        })
    }

    fn begin(&mut self, action: Action) {
        let (node, role) = (self.pick(&[]), ROLES[self.random.random_range(0..ROLES.len())]);
        let shard = self.shards[self.random.random_range(0..self.shards.len())];
        let only_clients_are_left = self.healthy.iter().all(|it| CLIENTS.contains(&it.as_str()));
        match action {
            Action::Resize | Action::Wipe if only_clients_are_left => {
                println!("  no node is left for {action:?}");
            }
            Action::Pool => {
                for role in BTreeSet::from(["db", role]) {
                    let nodes = self.random.random_range(3..=MIN_NODES);
                    self.submit(action, &format!("scale {role} --pool {nodes}"));
                }
            }
            Action::Move => self.submit(action, &format!("move {role} {node}")),
            Action::Promote => {
                let other = if role == "db" {
                    format!("{APP} --shard {shard}")
                } else {
                    format!("{role}/{APP}")
                };
                for store in [POSTGRES, &other] {
                    self.submit(action, &format!("promote {node} --database {store}"));
                }
            }
            Action::Rebalance => self.submit(action, "rebalance"),
            Action::Reshard if self.shards.len() < MAX_SHARDS => {
                self.submit(action, &format!("shard split {APP}"));
            }
            Action::Reshard => {
                self.submit(action, &format!("shard merge {APP} {}", shard.max(self.shards[1])));
            }
            Action::Deploy => {
                let folder = self.cluster.hello(&release(self.random.random()));
                self.submit(action, &format!("deploy {}", folder.path().display()));
            }
            Action::Drain => {
                let node = self.victim(action, &[]);
                self.submit(action, &format!("node drain {node}"));
            }
            Action::Resize => self.resize(),
            Action::Wipe => {
                let node = self.victim(action, &CLIENTS);
                self.wipe(&node);
            }
            Action::Kill => {
                let node = self.victim(action, &[]);
                let doors = self.doors.iter().filter(|it| it.write.node == node);
                self.cluster.kill(&node);
                doors.for_each(|it| it.write.was_killed());
            }
            Action::Stall => {
                let node = self.victim(action, &[]);
                self.disks[&node].delay(60_000);
            }
            Action::Pause => {
                let node = self.victim(action, &[]);
                signal(self.cluster.pid(&node), "STOP");
            }
        }
    }

    fn resize(&mut self) {
        let is_member =
            |node: String| self.cluster.is_up(&node) || self.victims.iter().any(|it| it.2 == node);
        match (1..=MIN_NODES as u8 + 1).find(|number| !is_member(format!("n{number}"))) {
            Some(number) => self.join(number),
            None if self.victims.iter().any(|it| it.1 == Action::Resize) => {}
            None => {
                let node = self.victim(Action::Resize, &CLIENTS);
                self.submit(Action::Resize, &format!("node remove {node}"));
            }
        }
    }

    fn join(&mut self, number: u8) {
        println!("  n{number} joins");
        let (node, arguments) = (format!("n{number}"), self.cluster.join_arguments(number));
        let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
        self.cluster.spawn_with(&node, &arguments, &self.disks[&node].variables());
    }

    fn wipe(&mut self, node: &str) {
        self.cluster.kill(node);
        // Its PostgreSQL server may still be writing files.
        eventually("the data is deleted", SOON, || {
            std::fs::remove_dir_all(self.cluster.data(node)).is_ok()
        });
    }

    /// Ends the outages, and completes the actions that have a second step.
    fn finish(&mut self) {
        let mut victims = std::mem::take(&mut self.victims);
        victims.sort();
        for (end, action, node) in &victims {
            sleep(end.saturating_duration_since(Instant::now()));
            match action {
                Action::Kill => self.cluster.spawn_with(node, &[], &self.disks[node].variables()),
                Action::Stall => self.disks[node].fail(false),
                Action::Pause => signal(self.cluster.pid(node), "CONT"),
                _ => {}
            }
        }
        for (_, _, node) in victims.iter().filter(|it| it.1 == Action::Wipe) {
            self.insist(&format!("node remove {node}"));
            self.join(node[1..].parse().expect("a node's number"));
        }
        for (action, command) in self.commands.drain(..) {
            let result = command.join().expect("the operation ends");
            assert!(result.code != 2 && !result.says("code: internal"), "{result}");
            match result.code {
                0 => *self.succeeded.entry(action).or_default() += 1,
                _ => println!("  {action:?} failed: {}", result.stderr.trim().replace('\n', " | ")),
            }
        }
        for (_, action, node) in &victims {
            if *action == Action::Drain {
                self.insist(&format!("node uncordon {node}"));
            } else if *action == Action::Resize {
                self.insist(&format!("node remove {node}"));
                self.wipe(node);
            }
        }
    }

    /// Under load, a move may wait for a busy primary, which then remains as a fourth replica.
    fn converge(&mut self, has_load: bool) {
        let deadline = Instant::now() + CONVERGENCE;
        eventually("the cluster converges", CONVERGENCE * 2, || {
            let Err(why) = self.check_converged(has_load) else { return true };
            assert!(Instant::now() < deadline, "gave up after {CONVERGENCE:?}: {why}");
            false
        });
        self.healthy = self.cluster.running().into_iter().collect();
        let token = self.insist("token create --uses 3").stdout;
        std::fs::write(self.cluster.token_file(), token).expect("a token file");
    }

    fn check_converged(&mut self, has_load: bool) -> Result<(), String> {
        let status = self.cluster.status_of("n1").ok_or("n1 does not respond")?;
        let alive = status.nodes.iter().filter(|it| it.state == NodeState::Alive).count();
        if alive < status.nodes.len().max(MIN_NODES) || alive != self.cluster.running().len() {
            return Err(format!("{alive} nodes are alive"));
        }
        if let Some(operation) = status.operations.iter().find(|it| !it.state.is_finished()) {
            return Err(format!("{operation:?}"));
        }
        for shard in &status.db {
            let voters = shard.replicas.iter().filter(|it| it.votes).count();
            if voters != 2 || shard.replicas.len() > 2 + usize::from(has_load) {
                return Err(format!("{shard:?}"));
            }
        }
        self.shards = status.db.iter().filter(|it| it.database == APP).map(|it| it.shard).collect();
        let serves = |node: &String| {
            let response = http::get(self.cluster.http(node), &format!("{APP}.test"), "/up");
            response.is_ok_and(|it| it.status == 200)
        };
        if status.apps.iter().any(|it| it.web.healthy < it.web.want)
            || !self.cluster.running().iter().any(serves)
        {
            return Err(format!("{:?}", status.apps));
        }
        // Findings of the check "databases" include missing replicas of every kind of store.
        let doctor = self.cluster.ctl(&["doctor", "-o", "json"]);
        let findings: Vec<Finding> =
            serde_json::from_str(&doctor.stdout).map_err(|_| doctor.to_string())?;
        let is_open = |finding: &Finding| match finding.check.as_str() {
            "disk" | "memory" => false,
            "databases" => finding.severity != Severity::Ok,
            _ => finding.severity == Severity::Problem,
        };
        findings.into_iter().find(is_open).map_or(Ok(()), |finding| Err(finding.message))
    }
}

// test: slice
#[test]
fn the_cluster_converges_and_loses_no_write_under_random_overlapping_operations() {
    if skipped(postgres::missing()) {
        return;
    }
    let rounds = std::env::var("RUNG_TEST_ROUNDS");
    let rounds: usize = rounds.map_or(size(5, 20), |it| it.parse().expect("a number of rounds"));
    let (began, mut site, mut deck) = (Instant::now(), Site::start(), Vec::new());
    let mut ledgers = site.ledgers();
    for round in 1..=rounds {
        println!("round {round} of seed {}, at {}", seed(), jiff::Timestamp::now());
        if deck.is_empty() {
            deck = DECK.to_vec();
            deck.shuffle(&mut site.random);
        }
        ledgers.iter_mut().for_each(Ledger::start);
        site.separate_data_centers();
        let rounds_left = ROUNDS_PER_DECK - (round - 1) % ROUNDS_PER_DECK;
        for action in deck.drain(..deck.len() / rounds_left) {
            sleep(Duration::from_millis(site.random.random_range(0..600)));
            site.begin(action);
        }
        site.finish();
        site.converge(true);
        let results = std::thread::scope(|scope| {
            let checks = ledgers
                .each_mut()
                .map(|it| scope.spawn(move || (it.stop(), it.check(round == rounds))));
            checks.map(|check| check.join().expect("the ledger is complete"))
        });
        results.iter().for_each(|(outcomes, total)| println!("  {total} found; {outcomes:?}"));
        site.converge(false);
    }
    // The checks have consumed all jobs, so the queue needs new ones.
    ledgers.iter_mut().for_each(Ledger::start);
    ledgers.iter_mut().for_each(|it| drop(it.stop()));
    site.restore();
    println!("restored {:?} writes", ledgers.each_mut().map(|it| it.check(true)));
    println!("{rounds} rounds in {:?}; successful commands: {:?}", began.elapsed(), site.succeeded);
    assert!(site.succeeded.values().sum::<usize>() >= rounds / 2, "most commands were refused");
}
