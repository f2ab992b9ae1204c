//! Generated file operations from two nodes must have the same results as in a local directory.
//! `RUNG_ORACLE_SCALE` multiplies their number.
//!
//! Close-to-open consistency allows two differences. Unsynced changes are private, so they are
//! synced before another process depends on them. And a handle whose file has changed since it was
//! opened or locked may read the old content, and may refuse an edit with `ESTALE`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, until};

const AGENT: &str = include_str!("file_oracle/agent.py");
const MANIFEST: &str = "name = 'disk'\ndomain = 'disk.test'\n\
    [web]\ncommand = 'exec python3 agent.py'\ninstances = 2\n\
    [files]\ndirs = ['media']\nquota = '2MB'";
const QUOTA: u64 = 2 << 20;
const NAMES: [&str; 3] = ["a", "b", "c"];
/// For each kill of a node.
const STEPS: u64 = 600;
/// These processes hold files open. Two more use only paths. Even numbers are on the first node.
const HOLDERS: usize = 4;

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: SocketAddr) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(SOON)).unwrap();
        Some(Self(BufReader::new(stream)))
    }

    fn send(&mut self, line: &str) {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    fn receive(&mut self) -> String {
        (&mut self.0).lines().next().expect("the agent is running").unwrap()
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.receive()
    }
}

#[derive(Clone, Copy, Default)]
struct OpenFile {
    /// In the local directory.
    inode: u64,
    appends: bool,
    is_exclusive: bool,
    is_dirty: bool,
    is_stale: bool,
}

struct Process {
    shared: Connection,
    local: Connection,
    file: Option<OpenFile>,
}

struct LocalAgent(Child);

impl Drop for LocalAgent {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Comparison {
    processes: Vec<Process>,
    cluster: Cluster,
    nodes: Vec<String>,
    directory: PathBuf,
    rng: StdRng,
    _agent: LocalAgent,
}

/// Connects to the instance that is not on `other`, and returns its node.
fn connect_elsewhere(cluster: &Cluster, other: &str) -> (String, Connection) {
    until("the instance accepts connections", SOON, || {
        let instance = cluster.healthy("disk").into_iter().find(|it| it.node != other)?;
        let connection = Connection::open((cluster.ip(&instance.node), instance.port?).into())?;
        Some((instance.node, connection))
    })
}

impl Comparison {
    fn start() -> Self {
        // With two data centers, a node's return could move the surviving instance.
        let mut cluster = Cluster::builder().nodes(3).dcs(&["east"]).start();
        let folder = cluster.new_folder();
        fs::create_dir_all(folder.join("media")).unwrap();
        fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
        fs::write(folder.join("agent.py"), AGENT).unwrap();
        cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
        cluster.wait_healthy("disk", 2);
        let nodes: Vec<_> = cluster.healthy("disk").into_iter().map(|it| it.node).collect();
        assert_ne!(nodes[0], nodes[1]);
        let mut command = Command::new("python3");
        command.arg("agent.py").current_dir(&folder).envs([("HOST", "127.0.0.1"), ("PORT", "0")]);
        let mut agent = LocalAgent(command.stdout(Stdio::piped()).spawn().unwrap());
        let port = BufReader::new(agent.0.stdout.as_mut().unwrap()).lines().next();
        let local = ([127, 0, 0, 1], port.unwrap().unwrap().parse().unwrap()).into();
        let processes = (0..HOLDERS + 2).map(|index| Process {
            shared: connect_elsewhere(&cluster, &nodes[1 - index % 2]).1,
            local: Connection::open(local).unwrap(),
            file: None,
        });
        let (processes, rng) =
            (processes.collect(), StdRng::seed_from_u64(rung_test_support::seed()));
        Self { processes, cluster, nodes, directory: folder.join("media"), rng, _agent: agent }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    /// Around the limits of inline bytes and of the page cache.
    fn size(&mut self) -> u64 {
        let max = self.pick(&[1, 100, 100, 4200, 4200, 20_000, 160_000]);
        self.rng.random_range(0..max)
    }

    fn inode(&self, name: &str) -> Option<u64> {
        self.directory.join(name).metadata().ok().map(|it| it.ino())
    }

    fn length(&self, name: &str) -> u64 {
        self.directory.join(name).metadata().map_or(0, |it| it.len())
    }

    fn shared(&mut self, who: usize, line: &str) -> String {
        let result = self.processes[who].shared.call(line);
        println!("{who}: {line} -> {result}");
        result
    }

    #[track_caller]
    fn both(&mut self, who: usize, line: &str) {
        assert_eq!(self.shared(who, line), self.processes[who].local.call(line), "{who}: {line}");
    }

    fn file(&mut self, who: usize) -> &mut OpenFile {
        self.processes[who].file.as_mut().unwrap()
    }

    /// Syncs the selected changes of all processes but one.
    fn sync_others(&mut self, who: usize, is_selected: impl Fn(OpenFile) -> bool) {
        for other in (0..HOLDERS).filter(|other| *other != who) {
            if self.processes[other].file.is_some_and(|it| it.is_dirty && is_selected(it)) {
                self.both(other, "sync");
                self.file(other).is_dirty = false;
            }
        }
    }

    fn prepare_change(&mut self, who: usize, inode: Option<u64>) {
        self.sync_others(who, |it| Some(it.inode) == inode);
        let others = self.processes.iter_mut().enumerate().filter(|(other, _)| *other != who);
        for file in others.filter_map(|(_, it)| it.file.as_mut()) {
            file.is_stale |= Some(file.inode) == inode;
        }
    }

    fn open(&mut self, who: usize) {
        let (name, appends) = (self.pick(&NAMES), self.rng.random());
        self.both(who, &format!("open {name} {}", if appends { "O_APPEND" } else { "O_RDWR" }));
        let inode = self.inode(name).unwrap();
        let mut files = self.processes.iter().filter_map(|it| it.file);
        let is_stale = files.any(|it| it.inode == inode && it.is_dirty);
        self.processes[who].file =
            Some(OpenFile { inode, appends, is_stale, ..OpenFile::default() });
    }

    fn lock(&mut self, who: usize, file: OpenFile, is_linked: bool) {
        let kind = self.pick(&["LOCK_EX", "LOCK_EX", "LOCK_SH", "LOCK_UN"]);
        self.sync_others(who, |it| it.inode == file.inode && !it.is_exclusive);
        // Only a new lock refreshes the file.
        if file.is_stale {
            self.both(who, "flock LOCK_UN");
        }
        let line = format!("flock {kind}");
        let expected = self.processes[who].local.call(&line);
        // The locks of closed files and of dead nodes are released with a delay.
        let actual = until("the lock is free", SOON, || {
            Some(self.shared(who, &line)).filter(|it| it != "EAGAIN" || *it == expected)
        });
        assert_eq!(actual, expected, "{who}: {line}");
        let (is_locked, file) = (actual == "ok" && kind != "LOCK_UN", self.file(who));
        file.is_dirty &= !file.is_exclusive || kind == "LOCK_EX";
        file.is_exclusive = is_locked && kind == "LOCK_EX";
        if is_locked && is_linked {
            file.is_stale = false;
            self.both(who, "read");
        }
    }

    fn change(&mut self, who: usize, file: OpenFile, name: Option<&str>) {
        let offsets = [self.size(), name.map_or(0, |name| self.length(name))];
        let (offset, truncates) = (self.pick(&offsets), self.rng.random_ratio(1, 5));
        let line = match truncates {
            true => format!("truncate {}", self.size()),
            false => format!("write {offset} {} {}", 1 + self.size(), self.rng.random::<u32>()),
        };
        self.prepare_change(who, Some(file.inode));
        if !file.is_stale {
            self.file(who).is_dirty = true;
            return self.both(who, &line);
        }
        let mut result = self.shared(who, &line);
        if result == "ok" {
            result = self.shared(who, "sync");
        }
        if result == "ESTALE" && (name.is_none() || truncates || !file.appends) {
            self.close(who, "kill");
        } else {
            assert_eq!(result, self.processes[who].local.call(&line), "{who}: {line}");
        }
    }

    fn close(&mut self, who: usize, how: &str) {
        self.both(who, how);
        self.processes[who].file = None;
    }

    fn use_handle(&mut self, who: usize) {
        let Some(file) = self.processes[who].file else { return self.open(who) };
        let name = NAMES.into_iter().find(|name| self.inode(name) == Some(file.inode));
        match self.rng.random_range(0..16) {
            0 | 1 => self.close(who, "close"),
            2 => self.close(who, "kill"),
            3 | 4 if !file.is_stale => self.both(who, "read"),
            3..=8 => self.lock(who, file, name.is_some()),
            _ => self.change(who, file, name),
        }
    }

    fn use_path(&mut self, who: usize) {
        let (name, other, size) = (self.pick(&NAMES), self.pick(&NAMES), self.size());
        let inode = self.inode(name);
        let line = match self.rng.random_range(0..32) {
            0 => return self.race(&[HOLDERS, HOLDERS + 1, 0, 1], 4, |_| {}),
            1 => return self.fill_quota(who, name),
            2 | 3 => format!("unlink {name}"),
            4..=9 => format!("rename {other} {name}"),
            10..=14 => format!("rewrite {name} {size} {}", self.rng.random::<u32>()),
            _ => {
                self.sync_others(who, |it| Some(it.inode) == inode);
                return self.both(who, &format!("cat {name}"));
            }
        };
        self.prepare_change(who, inode);
        self.both(who, &line);
    }

    fn fill_quota(&mut self, who: usize, name: &str) {
        self.sync_others(who, |_| true);
        self.prepare_change(who, self.inode(name));
        let used: u64 = NAMES.iter().filter(|it| **it != name).map(|it| self.length(it)).sum();
        // The old and the new content together exceed the quota.
        for seed in 0..2 {
            self.both(who, &format!("rewrite {name} {} {seed}", (QUOTA - used) * 2 / 3));
        }
        assert_eq!(self.shared(who, &format!("rewrite {name} {} 2", QUOTA - used + 1)), "EDQUOT");
        self.compare_all();
        self.both(who, &format!("rewrite {name} 10 3"));
    }

    /// The processes append without a lock and count under one, all at the same time.
    fn race(&mut self, racers: &[usize], rounds: u32, meanwhile: impl FnOnce(&mut Cluster)) {
        let line = |who| format!("race {who} {rounds}");
        racers.iter().for_each(|&who| self.processes[who].shared.send(&line(who)));
        meanwhile(&mut self.cluster);
        for &who in racers {
            let process = &mut self.processes[who];
            assert_eq!(process.shared.receive(), process.local.call(&line(who)), "{who} races");
        }
        for line in ["sorted race.log", "cat race.count", "unlink race.log", "unlink race.count"] {
            self.both(racers[0], line);
        }
    }

    /// The node dies with a lock and in the middle of a rewrite, while the other one writes.
    fn kill_node(&mut self, side: usize) {
        let (victim, survivor, node) =
            (HOLDERS + side, HOLDERS + 1 - side, self.nodes[side].clone());
        self.compare_all();
        self.both(victim, "rewrite page 5000 0");
        for line in ["open page O_TRUNC", "flock LOCK_EX", "write 0 100 1"] {
            assert_eq!(self.shared(victim, line), "ok");
        }
        self.race(&[survivor, 1 - side], 10, |cluster| {
            cluster.kill(&node);
            cluster.restart(&node);
        });
        for process in self.processes.iter_mut().skip(side).step_by(2) {
            assert_eq!(process.local.call("kill"), "ok");
            process.file = None;
            // After a slow restart, the instance has moved to the third node.
            (self.nodes[side], process.shared) =
                connect_elsewhere(&self.cluster, &self.nodes[1 - side]);
        }
        self.both(survivor, "open page O_RDWR");
        eventually("the lease expires", SOON, || self.shared(survivor, "flock LOCK_EX") == "ok");
        for line in ["read", "close", "unlink page"] {
            self.both(survivor, line);
        }
    }

    /// A rewrite that has lost against a rename stays obsolete when the winner is deleted.
    fn close_superseded_rewrite(&mut self) {
        for (who, line) in [
            (1, "rewrite old 10 0"),
            (1, "rewrite new 10 1"),
            (0, "open old O_RDWR"),
            (1, "rename new old"),
            (0, "truncate 0"),
            (0, "sync"),
            (1, "unlink old"),
            (0, "sync"),
            (0, "close"),
        ] {
            self.both(who, line);
        }
    }

    fn compare_all(&mut self) {
        self.sync_others(HOLDERS, |_| true);
        self.both(HOLDERS, "list");
        self.both(HOLDERS + 1, "list");
    }
}

// test: slice
#[test]
fn a_shared_directory_behaves_like_a_local_one() {
    let scale: u64 = std::env::var("RUNG_ORACLE_SCALE").map_or(1, |it| it.parse().unwrap());
    let mut it = Comparison::start();
    it.close_superseded_rewrite();
    for step in 0..STEPS * scale {
        match it.rng.random_range(0..HOLDERS + 2) {
            who if step % STEPS == STEPS / 2 => it.kill_node(who % 2),
            who if who < HOLDERS => it.use_handle(who),
            who => it.use_path(who),
        }
    }
    it.compare_all();
    let message = "\"media/huge\" could not be written: Disk quota exceeded";
    eventually("the failed write is reported", SOON, || {
        assert_eq!(it.shared(HOLDERS, &format!("rewrite huge {} 0", QUOTA + 1)), "EDQUOT");
        it.cluster.ctl(&["doctor"]).says(message) && it.cluster.ctl(&["logs", "disk"]).says(message)
    });
}
