//! A database under attack: clients at work through every node while its primary is
//! killed, stopped, cut off or replaced, and then the account of what they saw.

use std::collections::BTreeMap;
use std::fmt;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::check::list_append::Order;
use crate::check::rows::Numbered;
use crate::check::updates::{self, Update};
use crate::check::{Nanos, Outcome, Timed, list_append, registers, rows, session_reads};
use crate::cluster::{Cluster, SOON};
use crate::database::serves;
use crate::namespaces::Cut;
use crate::process::signal;
use crate::small_disk::SmallDisk;
use rung_api::{DatabaseShard, Shards};

use crate::workload::{self, Doors, Mix, Workload, make_tables, read_rows};

pub const DATABASE: &str = "attacked";
/// Faults of one kind that are printed.
const SHOWN: usize = 5;
/// The processes of a server have noticed by then that it was killed.
const DYING: Duration = Duration::from_millis(50);
/// Well beyond the 3 s after which default reads fall back to the local replica.
const ISOLATION: Duration = Duration::from_secs(10);

/// A cluster, its database and its clients.
#[derive(Debug)]
pub struct Attack {
    cluster: Cluster,
    replicas: usize,
    doors: Vec<Doors>,
    load: Workload,
    has_transfers: bool,
    outages: Vec<Outage>,
    promotions: Vec<Promotion>,
}

/// What was done to the primary, and how long no write was acknowledged: from the
/// fault to the answer to the first write that was sent after it.
#[derive(Clone, Debug)]
pub struct Outage {
    pub what: &'static str,
    pub until_acknowledged: Duration,
}

/// A change of the primary by an operator.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The longest that a client waited for a statement meanwhile.
    pub stall: Duration,
    /// Writes that were not acknowledged meanwhile.
    pub failed: usize,
}

/// What the attack found.
#[derive(Clone, Debug)]
pub struct Findings {
    pub took: Duration,
    pub outages: Vec<Outage>,
    pub promotions: Vec<Promotion>,
    /// The rows as each copy has them.
    pub rows: Vec<(String, rows::Verdict)>,
    pub registers: (usize, Vec<registers::Fault>),
    pub lists: (usize, Vec<list_append::Fault>),
    pub sessions: (usize, Vec<session_reads::WentBack>),
    pub updates: (usize, Vec<(Update, Update)>),
    /// With transfers: wrong balances, and prepared transactions or slots that were left behind.
    pub transfers: Option<Vec<String>>,
    /// What writers were told when they were not served, and how often.
    pub told: BTreeMap<String, usize>,
}

impl Attack {
    /// Creates the database with a copy on every node and starts clients on each.
    #[track_caller]
    pub fn begin(cluster: Cluster, mix: Mix) -> Self {
        let replicas = cluster.running().len() - 1;
        Self::begin_with(cluster, replicas, mix)
    }

    /// The same with so many replicas; the other nodes only have clients.
    #[track_caller]
    pub fn begin_with(cluster: Cluster, replicas: usize, mix: Mix) -> Self {
        let nodes = cluster.running();
        let engine = if mix.is_rung { "embedded" } else { "postgres" };
        cluster.create_database_on(engine, DATABASE, replicas);
        let doors: Vec<Doors> = nodes.iter().map(|node| cluster.doors(node, DATABASE)).collect();
        make_tables(&doors[0].write, &mix);
        if mix.has_transfers() {
            workload::distribute_accounts(&cluster, &doors[0].write, DATABASE);
        }
        let levels = &["DEFAULT", "'current'", "'linearizable'"];
        let load = Workload::start(&doors, Mix { levels, ..mix });
        load.go_on_for(20);
        Self {
            cluster,
            replicas,
            doors,
            load,
            has_transfers: mix.has_transfers(),
            outages: Vec::new(),
            promotions: Vec::new(),
        }
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn primary(&self) -> String {
        self.cluster.primary(DATABASE, &[])
    }

    /// The node to attack. With transfers, the primaries of all shards take turns.
    fn target(&self) -> String {
        if !self.has_transfers {
            return self.primary();
        }
        crate::until("the shard has a primary", SOON, || {
            let shards = self.cluster.status_of(&self.primary())?.db;
            let shard = &shards[self.outages.len() % shards.len()];
            shard
                .primary
                .clone()
                .inspect(|node| println!("target: shard {} on {node}", shard.shard))
        })
    }

    /// The term that the primary leads in; the next one's is higher.
    ///
    /// # Panics
    /// When nobody knows the database.
    #[track_caller]
    pub fn epoch(&self) -> u64 {
        self.cluster.shard(DATABASE, &[]).expect("somebody knows it").epoch
    }

    /// Lets clients work undisturbed for so many transactions.
    #[track_caller]
    pub fn go_on_for(&self, transactions: u64) {
        self.load.go_on_for(transactions);
    }

    fn was_killed(&self, node: &str) {
        let doors = self.doors.iter().filter(|doors| doors.write.node == node);
        doors.for_each(|doors| doors.write.was_killed());
    }

    fn outage(&mut self, what: &'static str, since: Nanos, target: &str) {
        let mut until_acknowledged = Duration::ZERO;
        // Transfers between the other shards may never have stopped.
        let other = self.doors.iter().find(|doors| doors.write.node != target);
        if let Some(doors) = other.filter(|_| self.has_transfers) {
            crate::eventually("all shards commit", SOON, || {
                workload::all_shards_commit(&doors.write)
            });
            until_acknowledged = Duration::from_nanos(self.load.now() - since);
        }
        let until_acknowledged = until_acknowledged.max(self.load.next_acknowledged(since));
        self.outages.push(Outage { what, until_acknowledged });
    }

    /// Until the database is whole, and clients work.
    #[track_caller]
    fn settle(&self) {
        self.cluster.wait_serving(DATABASE, self.replicas);
        if self.has_transfers {
            crate::eventually("all shards have their replicas", SOON, || {
                let is_whole = |shard: &DatabaseShard| {
                    let voters = shard.replicas.iter().filter(serves).filter(|it| it.votes);
                    shard.primary.is_some() && voters.count() >= self.replicas / 2 * 2
                };
                self.cluster.status_of(&self.primary()).is_some_and(|it| it.db.iter().all(is_whole))
            });
        }
        self.load.go_on_for(10);
    }

    /// Splits the database until it has so many shards.
    ///
    /// # Panics
    /// When it cannot be split.
    #[track_caller]
    pub fn split(&self, shards: u32) {
        for _ in 1..shards {
            self.cluster.ctl(&["shard", "split", DATABASE]).expect(0);
        }
    }

    /// Has rows move: to one shard more than that, or from that one to the others. It goes on
    /// while other things happen. On PostgreSQL, this returns while Citus is moving a range.
    pub fn move_rows(&self, shards: u32) {
        const MOVES: &str = "SELECT 1 FROM pg_stat_activity \
            WHERE state = 'active' AND query ^@ 'SELECT citus_move_shard_placement'";
        if !self.has_transfers {
            return self.begin_shard_change(shards);
        }
        crate::wait::watch("a range is moving", SOON * 2, || {
            if self.is_idle() {
                self.begin_shard_change(shards);
            }
            workload::on_door(&self.doors[0].write, async |client| client.rows(MOVES).await)
                .ok()?
                .pop()
        });
        println!("a range is moving");
    }

    fn is_idle(&self) -> bool {
        let status = self.cluster.status_of(&self.doors[0].write.node);
        status.is_some_and(|it| it.operations.iter().all(|it| it.state.is_finished()))
    }

    /// The cluster refuses this while another change is running.
    fn begin_shard_change(&self, shards: u32) {
        let list = self.cluster.ctl(&["shard", "ls", DATABASE, "-o", "json"]);
        let Ok(list) = serde_json::from_str::<Shards>(&list.stdout) else { return };
        let last = list.shards.last().map_or(0, |shard| shard.shard).to_string();
        let change = match list.shards.len() <= shards as usize {
            true => vec!["shard", "split", DATABASE],
            false => vec!["shard", "merge", DATABASE, &last],
        };
        let result = self.cluster.ctl(&[&change[..], &["--timeout", "300ms"]].concat());
        println!("{}: exit code {}", change.join(" "), result.code);
    }

    /// kill -9 of the primary; the others go on, and it comes back.
    #[track_caller]
    pub fn kill_primary(&mut self) {
        let primary = self.target();
        self.was_killed(&primary);
        let since = self.load.now();
        self.cluster.kill(&primary);
        self.outage("kill -9", since, &primary);
        self.cluster.restart(&primary);
        self.settle();
    }

    /// kill -9 of the primary's server of PostgreSQL; its node lives.
    #[track_caller]
    pub fn kill_server(&mut self) {
        let server = self.cluster.server_process(&self.primary());
        signal(server, "KILL");
        // Its sessions may still answer what they are asked in that moment.
        let since = self.load.now() + DYING.as_nanos() as Nanos;
        let until_acknowledged = DYING + self.load.next_acknowledged(since);
        self.outages.push(Outage { what: "kill -9 of the server", until_acknowledged });
        self.settle();
    }

    /// SIGSTOP of the primary until others have served for so long; then it goes on
    /// as if nothing had happened.
    #[track_caller]
    pub fn pause_primary(&mut self, at_least: Duration) {
        let primary = self.target();
        let since = self.load.now();
        let begun = Instant::now();
        signal(self.cluster.pid(&primary), "STOP");
        self.outage("SIGSTOP", since, &primary);
        self.wait_for(begun, at_least);
        signal(self.cluster.pid(&primary), "CONT");
        self.settle();
    }

    /// Cuts the primary off from the others for so long.
    ///
    /// # Panics
    /// When nodes have no machines of their own.
    #[track_caller]
    pub fn cut_primary(&mut self, cut: Cut, at_least: Duration) {
        let primary = self.target();
        let what = match cut {
            Cut::Out => "cut off, outward",
            Cut::In => "cut off, inward",
            Cut::Both => "cut off, both ways",
        };
        let begun = Instant::now();
        let machines = self.cluster.machines().expect("a cluster on machines");
        machines.isolate(&primary, cut);
        // What was on its way before is no answer of those that go on.
        let since = self.load.now();
        self.outage(what, since, &primary);
        self.wait_for(begun, at_least);
        self.cluster.machines().expect("a cluster on machines").heal(&primary);
        self.settle();
    }

    /// Cuts a replica off until its reads fall back. If `is_quiet`, it has applied every write
    /// at that moment.
    ///
    /// # Panics
    /// When nodes have no machines of their own.
    #[track_caller]
    pub fn isolate_replica(&mut self, is_quiet: bool) {
        let shard = self.cluster.shard(DATABASE, &[]).expect("the database's status");
        let mut nodes = shard.replicas.iter().map(|replica| &replica.node);
        let Some(node) = nodes.rfind(|node| Some(*node) != shard.primary.as_ref()) else { return };
        let suspended = is_quiet.then(|| self.load.suspend());
        if is_quiet {
            self.cluster.wait_level(DATABASE);
        }
        self.cluster.machines().expect("a cluster on machines").isolate(node, Cut::Both);
        drop(suspended);
        std::thread::sleep(ISOLATION);
        self.cluster.machines().expect("a cluster on machines").heal(node);
        self.settle();
    }

    /// kill -9 of all nodes at once; then all are started again.
    #[track_caller]
    pub fn kill_everybody(&mut self) {
        let nodes = self.cluster.running();
        for node in &nodes {
            self.was_killed(node);
        }
        self.cluster.kill_all(&nodes);
        // Counted from when they are started, not from when they are killed.
        let since = self.load.now();
        for node in &nodes {
            self.cluster.spawn(node, &[]);
        }
        self.outage("all killed, started", since, "");
        self.settle();
    }

    /// Makes a replica the primary.
    #[track_caller]
    pub fn promote(&mut self) {
        let primary = self.primary();
        let shard = self.cluster.shard(DATABASE, &[]).expect("somebody knows it");
        let mut copies = shard.replicas.into_iter().map(|replica| replica.node);
        let target = copies.find(|node| *node != primary).expect("a replica");
        self.promote_to(&target);
    }

    /// Makes that replica the primary.
    #[track_caller]
    pub fn promote_to(&mut self, target: &str) {
        let from = self.load.now();
        self.cluster.ctl_of(target, &["promote", target]).expect(0);
        let to = self.load.now();
        self.load.next_acknowledged(to);
        crate::eventually("the copy is the primary", SOON, || self.primary() == target);
        let (stall, failed) = self.load.longest_stall(from, to);
        self.promotions.push(Promotion { stall, failed });
        self.settle();
    }

    /// Leaves no room on the primary's disk until another copy has served for a while.
    #[track_caller]
    pub fn fill_disk(&mut self, disk: &SmallDisk) {
        let full = self.primary();
        let since = self.load.now();
        disk.fill();
        crate::eventually("another copy is the primary", SOON, || self.primary() != full);
        self.outage("full disk", since, &full);
        self.load.go_on_for(20);
        disk.free();
        self.settle();
    }

    /// The length of a fault is the fault, not a wait for something to happen.
    fn wait_for(&self, begun: Instant, at_least: Duration) {
        std::thread::sleep(at_least.saturating_sub(begun.elapsed()));
        self.load.go_on_for(20);
    }

    /// Ends the clients, reads every copy, and checks everything.
    ///
    /// # Panics
    /// When a copy cannot be read.
    #[track_caller]
    pub fn end(self) -> Findings {
        let took = Duration::from_nanos(self.load.now());
        let mut records = self.load.stop();
        for (client, node) in &records.default_readers {
            let log = std::fs::read(self.cluster.log(node)).expect("the node's log");
            if String::from_utf8_lossy(&log).contains("so reads may be stale") {
                println!("{node} reported a fallback, so its default reads are not checked");
                records.registers.retain(|it| {
                    it.client != *client
                        || !matches!(it.what.register, registers::Register::Read(_))
                });
            }
        }
        crate::eventually("no operation goes on", SOON * 4, || {
            let status = self.cluster.status_of(&self.cluster.leader());
            status.is_some_and(|it| it.operations.iter().all(|it| it.state.is_finished()))
        });
        let transfers = self.has_transfers.then(|| check_transfers(&self.cluster, &self.doors[0]));
        let replicas = self.cluster.wait_level(DATABASE);
        let primary = self.cluster.primary(DATABASE, &[]);
        let writes = |node: &str| {
            let mut doors = self.doors.iter();
            doors.find(|doors| doors.write.node == node).expect("a node with doors").clone()
        };
        let linearizable = "SET rung.read = 'linearizable'";
        let whole = writes(&primary).write.with_settings(linearizable);
        let end = took.as_nanos() as Nanos + SOON.as_nanos() as Nanos;
        workload::read_at_the_end(&whole, &mut records, end).expect("the last reads");
        let mut copies = vec![(format!("{primary} (primary)"), whole)];
        copies.extend(replicas.into_iter().map(|node| {
            // Gossiped positions can be equal and stale. This read waits for the replica.
            read_rows(&writes(&node).read.with_settings(linearizable)).expect("a current replica");
            let door = writes(&node).read.with_settings("SET rung.read = 'any'");
            (node, door)
        }));
        let rows = copies.into_iter().map(|(copy, door)| {
            let there = read_rows(&door).unwrap_or_else(|told| panic!("{copy}: {told:?}"));
            (copy, rows::check(&records.rows, &there))
        });
        Findings {
            took,
            outages: self.outages,
            promotions: self.promotions,
            rows: rows.collect(),
            registers: (records.registers.len(), registers::check(&records.registers)),
            lists: (records.lists.len(), list_append::check(&records.lists, Order::RealTime)),
            sessions: (records.sessions.len(), session_reads::check(&records.sessions)),
            updates: (records.updates.len(), updates::check(&records.updates)),
            transfers,
            told: told(&records.rows),
        }
    }
}

/// Gives Citus time to resolve transactions and to clean up after interrupted moves.
fn check_transfers(cluster: &Cluster, doors: &Doors) -> Vec<String> {
    let query = "SELECT gid FROM pg_prepared_xacts UNION ALL SELECT subname FROM pg_subscription \
                 UNION ALL SELECT slot_name FROM pg_replication_slots WHERE NOT temporary";
    let deadline = Instant::now() + SOON;
    let mut faults = crate::until("the servers respond", SOON * 2, || {
        let mut found = Vec::new();
        for node in cluster.running() {
            for home in std::fs::read_dir(cluster.data(&node).join("pg")).into_iter().flatten() {
                let (sockets, mut psql) = (home.ok()?.path().join("run"), Command::new("psql"));
                psql.arg("-h").arg(&sockets).args(["-XAt", "-Urung_node", "-c", query, "postgres"]);
                let result = Some(crate::run(&mut psql, SOON)).filter(|it| it.code == 0)?;
                found.extend(
                    result.stdout.lines().map(|it| format!("{it} at {}", sockets.display())),
                );
            }
        }
        (found.is_empty() || Instant::now() > deadline).then_some(found)
    });
    if !workload::balances_agree(&doors.write) {
        faults.push("the balances do not agree".to_owned());
    }
    faults
}

/// What was not acknowledged, by what was said of it.
fn told(rows: &[Timed<Numbered>]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for row in rows {
        let (kind, text) = match &row.outcome {
            Outcome::Acknowledged => continue,
            Outcome::Refused(text) => ("refused", text),
            Outcome::Unknown(text) => ("unknown", text),
        };
        let write = if row.what.parts == 1 { "statements" } else { "transactions" };
        let short: String = text.chars().take(160).collect();
        *counts.entry(format!("{write} {kind}: {short}")).or_default() += 1;
    }
    counts
}

impl Findings {
    /// Whether nothing that was acknowledged, read or refused turned out to be wrong.
    pub fn is_sound(&self) -> bool {
        self.rows.iter().all(|(_, verdict)| verdict.faults.is_empty())
            && self.registers.1.is_empty()
            && self.transfers.iter().all(Vec::is_empty)
            && !self.told.keys().any(|error| error.contains("28P01"))
            && self.lists.1.is_empty()
            && self.sessions.1.is_empty()
            && self.updates.1.is_empty()
    }

    /// # Panics
    /// When it is not sound.
    #[track_caller]
    pub fn expect_sound(&self) {
        println!("{self}");
        assert!(self.is_sound(), "the database broke a promise: {self}");
    }
}

/// The middle and the largest.
fn median_and_maximum(mut times: Vec<Duration>) -> Option<(Duration, Duration)> {
    times.sort_unstable();
    Some((times[times.len().checked_sub(1)? / 2], *times.last()?))
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "clients worked for {:.1} s", self.took.as_secs_f64())?;
        let mut kinds: Vec<&str> = self.outages.iter().map(|outage| outage.what).collect();
        kinds.sort_unstable();
        kinds.dedup();
        for kind in kinds {
            let of_kind = self.outages.iter().filter(|outage| outage.what == kind);
            let times: Vec<_> = of_kind.map(|outage| outage.until_acknowledged).collect();
            let count = times.len();
            let Some((median, maximum)) = median_and_maximum(times) else { continue };
            writeln!(
                f,
                "{kind}, {count} times: next acknowledged write after {:.0} ms (median), {:.0} ms \
                 (longest)",
                median.as_secs_f64() * 1e3,
                maximum.as_secs_f64() * 1e3,
            )?;
        }
        let stalls = self.promotions.iter().map(|promotion| promotion.stall).collect();
        if let Some((median, maximum)) = median_and_maximum(stalls) {
            let failed: usize = self.promotions.iter().map(|promotion| promotion.failed).sum();
            writeln!(
                f,
                "promote, {} times: longest wait for a statement {:.0} ms (median), {:.0} ms \
                 (longest), {failed} not acknowledged",
                self.promotions.len(),
                median.as_secs_f64() * 1e3,
                maximum.as_secs_f64() * 1e3,
            )?;
        }
        for (copy, verdict) in &self.rows {
            writeln!(f, "rows on {copy}: {verdict}")?;
            list(f, &verdict.faults, |fault| format!("{fault:?}"))?;
        }
        writeln!(
            f,
            "registers: {} operations, {} faults",
            self.registers.0,
            self.registers.1.len()
        )?;
        list(f, &self.registers.1, ToString::to_string)?;
        writeln!(f, "lists: {} transactions, {} faults", self.lists.0, self.lists.1.len())?;
        list(f, &self.lists.1, ToString::to_string)?;
        writeln!(f, "sessions: {} reads, {} faults", self.sessions.0, self.sessions.1.len())?;
        list(f, &self.sessions.1, ToString::to_string)?;
        writeln!(f, "updates: {} attempts, {} lost writes", self.updates.0, self.updates.1.len())?;
        list(f, &self.updates.1, |(lost, by)| format!("{} was lost to {by:?}", lost.written))?;
        if let Some(faults) = &self.transfers {
            writeln!(f, "balances, prepared transactions and slots: {} faults", faults.len())?;
            list(f, faults, String::clone)?;
        }
        let mut told: Vec<_> = self.told.iter().collect();
        told.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (text, count) in told.into_iter().take(4 * SHOWN) {
            writeln!(f, "{count} {text}")?;
        }
        Ok(())
    }
}

fn list<T>(f: &mut fmt::Formatter<'_>, faults: &[T], show: impl Fn(&T) -> String) -> fmt::Result {
    for fault in faults.iter().take(SHOWN) {
        let mut text = show(fault);
        let end = text.char_indices().nth(2000).map_or(text.len(), |(end, _)| end);
        text.truncate(end);
        writeln!(f, "    {text}")?;
    }
    if faults.len() > SHOWN {
        f.write_fmt(format_args!("    and {} more\n", faults.len() - SHOWN))?;
    }
    f.write_str("")
}
