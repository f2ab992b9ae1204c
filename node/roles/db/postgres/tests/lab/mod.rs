//! Three copies, and clients that remember what they were told.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use rung_postgres::{
    Answer, Cluster, Connection, CoordinatorConfig, Doing, Entry, Group, Home, Ledger, Mistake,
    NewDatabase, Place, Question, RequestError, ServerConfig, ServerHandle, ServerSettings,
    coordinator, mistake,
};
use rung_proto::NodeId;
use rung_runtime::{Actors, Child, Supervisor, TaskSet};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

mod asleep;
mod cable;
mod control;
mod halts;
mod load;

use cable::Cable;
pub use halts::Step;
pub use load::{Load, Told};

const PATIENCE: Duration = Duration::from_secs(60);
pub const LEASE: Duration = Duration::from_millis(950);
const DATABASE: &str = "my-app";

/// What all copies share.
pub struct Shared {
    top: tempfile::TempDir,
    ledger: watch::Sender<Ledger>,
    entries: Mutex<Vec<Entry>>,
    voters: watch::Sender<BTreeSet<NodeId>>,
    copies: Mutex<BTreeMap<NodeId, ServerHandle>>,
    /// Nodes that nobody reaches, and that reach nobody.
    cut: watch::Sender<BTreeSet<NodeId>>,
    halt: watch::Sender<halts::Halt>,
    /// So many more bytes reach a node before its connections say nothing.
    ration: Mutex<BTreeMap<NodeId, usize>>,
    settings: Mutex<BTreeMap<NodeId, watch::Sender<ServerSettings>>>,
    stall_timeout: Mutex<Duration>,
}

impl Shared {
    fn home(&self, node: NodeId) -> Home {
        Home::new(self.top.path().join(node.0.to_string()))
    }

    fn copy(&self, node: NodeId) -> Result<ServerHandle, RequestError> {
        let is_cut = self.cut.borrow().contains(&node);
        let copy = self.copies.lock().unwrap().get(&node).cloned();
        copy.filter(|_| !is_cut).ok_or(RequestError::NotRunning)
    }
}

/// The others, as one node reaches them.
struct Others(Arc<Shared>, NodeId);

impl Cluster for Others {
    fn connect(&self, node: NodeId, term: u64) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            self.0.copy(node).map_err(|_| refused())?;
            self.0.copy(self.1).map_err(|_| refused())?;
            if self.0.ledger.borrow().current().is_none_or(|now| now.number != term) {
                return Err(refused());
            }
            let stream = UnixStream::connect(self.0.home(node).socket()).await?;
            Ok(Box::new(Cable(stream, Arc::clone(&self.0), [node, self.1])) as Connection)
        })
    }
}

impl Group for Shared {
    fn voters(&self) -> BTreeSet<NodeId> {
        self.voters.borrow().clone()
    }

    fn lease(&self) -> Duration {
        LEASE
    }

    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<bool, RequestError>> {
        Box::pin(async move {
            match entry {
                Entry::Appoint { .. } => self.pass(Step::Appoint).await,
                Entry::Began { .. } => self.pass(Step::Begin).await,
                Entry::Keep { .. } | Entry::Resume { .. } => {}
            }
            let mut was_in_time = false;
            self.ledger.send_modify(|ledger| was_in_time = ledger.apply(&entry));
            self.entries.lock().unwrap().push(entry);
            Ok(was_in_time)
        })
    }

    fn ask(&self, node: NodeId, question: Question) -> BoxFuture<'_, Result<Answer, RequestError>> {
        Box::pin(async move {
            if matches!(question, Question::Seal { .. }) {
                self.pass(Step::Seal).await;
            }
            self.copy(node)?.answer(question).await
        })
    }

    fn is_gone(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let is_there = self.copies.lock().unwrap().contains_key(&node);
        Box::pin(std::future::ready(!is_there))
    }
}

pub struct Lab {
    shared: Arc<Shared>,
    wish: watch::Sender<Option<NodeId>>,
    actors: Arc<Actors>,
    supervisor: Supervisor,
    servers: Mutex<BTreeMap<u64, Child>>,
    tasks: TaskSet,
    _coordinator: Child,
    _is_leader: watch::Sender<bool>,
}

impl Lab {
    /// One copy, which has made the database.
    pub async fn found() -> Self {
        let log = tracing_subscriber::fmt().with_env_filter("rung_postgres=debug");
        let _ = log.with_test_writer().try_init();
        // Processes are killed here, not machines, and a busy disk would only take time.
        let memory = ["/dev/shm", "/tmp"].into_iter().find(|path| Path::new(path).is_dir());
        let top = tempfile::tempdir_in(memory.unwrap_or(".")).unwrap();
        std::fs::set_permissions(top.path(), std::fs::Permissions::from_mode(0o711)).unwrap();
        let shared = Arc::new(Shared {
            top,
            ledger: watch::Sender::default(),
            entries: Mutex::default(),
            voters: watch::Sender::new([NodeId(1)].into()),
            copies: Mutex::default(),
            cut: watch::Sender::default(),
            halt: watch::Sender::default(),
            ration: Mutex::default(),
            settings: Mutex::default(),
            stall_timeout: Mutex::new(Duration::from_secs(20)),
        });
        let entry = Entry::Appoint { number: 1, node: NodeId(1), from: Place::default() };
        shared.propose(entry).await.unwrap();
        let wish = watch::Sender::new(None);
        let (actors, is_leader) = (Actors::new(), watch::Sender::new(true));
        let supervisor = Supervisor::root(Arc::clone(&actors));
        let spec = coordinator(CoordinatorConfig {
            group: shared.clone(),
            is_leader: is_leader.subscribe(),
            ledger: shared.ledger.subscribe(),
            first_entry: None,
            preferred: wish.subscribe(),
            primary: watch::Sender::default(),
        });
        let lab = Self {
            shared,
            wish,
            actors,
            servers: Mutex::default(),
            tasks: TaskSet::new(),
            _coordinator: supervisor.spawn(spec, |_| {}),
            _is_leader: is_leader,
            supervisor,
        };
        lab.start_node(1).await;
        lab.until(1, |doing| matches!(doing, Doing::Leads { .. })).await;
        lab
    }

    pub async fn start_node(&self, number: u64) {
        let known = watch::Sender::new(self.shared.ledger.borrow().clone());
        self.start_with(number, known.subscribe());
        self.tell(number, known);
    }

    /// From now on a node hears what the group decides, while it is not cut off.
    fn tell(&self, number: u64, known: watch::Sender<Ledger>) {
        let (mut ledger, mut cut) = (self.shared.ledger.subscribe(), self.shared.cut.subscribe());
        self.tasks.spawn(async move {
            loop {
                if !cut.borrow_and_update().contains(&NodeId(number)) {
                    known.send_replace(ledger.borrow_and_update().clone());
                }
                tokio::select! {
                    Ok(()) = ledger.changed() => {}
                    Ok(()) = cut.changed() => {}
                    else => return,
                }
            }
        });
    }

    /// Starts a node that knows the first terms alone, and waits until it does something.
    /// Whatever it does, it goes on with the whole ledger then.
    pub async fn start_behind(&self, number: u64, terms: u64, does: impl Fn(&Doing) -> bool) {
        let known = watch::Sender::new(Ledger::default());
        for entry in &self.shared.entries.lock().unwrap()[..] {
            let mut next = known.borrow().clone();
            next.apply(entry);
            if next.current().is_some_and(|term| term.number <= terms) {
                known.send_replace(next);
            }
        }
        self.start_with(number, known.subscribe());
        self.until(number, does).await;
        self.tell(number, known);
    }

    /// The files of a node's copy.
    pub fn data(&self, number: u64) -> PathBuf {
        self.shared.home(NodeId(number)).data()
    }

    fn start_with(&self, number: u64, ledger: watch::Receiver<Ledger>) {
        let me = NodeId(number);
        let config = ServerConfig {
            reversions: watch::Sender::default().subscribe(),
            scrub: None,
            copy_rate: None,
            home: self.shared.home(me),
            database: DATABASE.to_owned(),
            me,
            create: (number == 1).then(NewDatabase::default),
            settings: self.settings(number).subscribe(),
            stall_timeout: *self.shared.stall_timeout.lock().unwrap(),
            ledger,
            voters: self.shared.voters.subscribe(),
            cluster: Arc::new(Others(Arc::clone(&self.shared), me)),
            relay_runtime: tokio::runtime::Handle::current(),
        };
        let (handle, spec) = ServerHandle::new(&format!("server:{number}"), config);
        self.shared.copies.lock().unwrap().insert(me, handle);
        self.servers.lock().unwrap().insert(number, self.supervisor.spawn(spec, |_| {}));
    }

    /// Makes an actor panic, and waits until its supervisor has noticed.
    pub async fn crash_actor(&self, name: &str) {
        let restarts = || self.actors.status().iter().find(|it| it.path == name).unwrap().restarts;
        let (before, until) = (restarts(), Instant::now() + PATIENCE);
        while self.actors.crash(name).is_err() {
            assert!(Instant::now() < until, "{name} does not run");
            sleep(Duration::from_millis(5)).await;
        }
        while restarts() == before {
            assert!(Instant::now() < until, "{name} is not restarted");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// One more copy, which counts once it follows.
    pub async fn join(&mut self, number: u64) {
        self.start_node(number).await;
        self.until(number, |doing| matches!(doing, Doing::Follows { .. })).await;
        self.count(number);
        self.until_all_count().await;
    }

    /// From now on a copy is to count.
    pub fn count(&self, number: u64) {
        self.shared.voters.send_modify(|voters| {
            voters.insert(NodeId(number));
        });
    }

    /// Waits until commits wait for a majority of all that count.
    pub async fn until_all_count(&self) {
        let voters = self.shared.voters();
        let counts =
            |doing: &Doing| matches!(doing, Doing::Leads { voters: it, .. } if *it == voters);
        self.until(self.primary().await, counts).await;
    }

    /// Waits until every copy serves in the newest term, so that any one may be lost.
    pub async fn until_all_serve(&self) {
        let newest = self.shared.ledger.borrow().current().expect("a term").number;
        let serves = |doing: &Doing| match doing {
            Doing::Follows { term } | Doing::Leads { term, .. } => *term >= newest,
            _ => false,
        };
        for node in self.shared.voters() {
            self.until(node.0, serves).await;
        }
    }

    /// Waits until a copy does something.
    pub async fn until(&self, number: u64, does: impl Fn(&Doing) -> bool) {
        let mut report = self.shared.copies.lock().unwrap()[&NodeId(number)].report();
        let done = timeout(PATIENCE, report.wait_for(|report| does(&report.doing)));
        assert!(done.await.is_ok(), "n{number}: {:?}", report.borrow());
    }

    /// Waits until another copy leads.
    pub async fn until_other(&self, number: u64) {
        let until = Instant::now() + PATIENCE;
        while self.primary().await == number {
            assert!(Instant::now() < until, "nobody takes over");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// The copy that leads the newest term.
    pub async fn primary(&self) -> u64 {
        leader(&self.shared).await.0
    }

    pub fn kill_server(&self, number: u64) {
        kill_process(self.server(number).expect("a server"), Signal::KILL).unwrap();
    }

    fn server(&self, number: u64) -> Option<Pid> {
        let file = std::fs::read_to_string(self.data(number).join("postmaster.pid")).ok()?;
        Pid::from_raw(file.lines().next()?.parse().ok()?)
    }

    /// The node is gone with its server, at once; gives how long there was no primary.
    pub async fn stop_node(&self, number: u64) -> Duration {
        self.stop_copy(number);
        let since = Instant::now();
        self.until_other(number).await;
        since.elapsed()
    }

    /// A node is gone with its server, at once.
    pub fn stop_copy(&self, number: u64) {
        let server = self.server(number);
        drop(self.shared.copies.lock().unwrap().remove(&NodeId(number)));
        drop(self.servers.lock().unwrap().remove(&number));
        // It may have none just now, or one that is ending.
        let _ = server.map(|server| kill_process(server, Signal::KILL));
    }

    /// Has a copy write a row that it tells nobody, and make a mistake when another one leads.
    pub async fn part(&self, number: u64, made: Mistake) {
        let home = self.shared.home(NodeId(number));
        mistake(&home, made);
        self.write_alone(number).await;
    }

    /// Has a copy write a row that it tells nobody.
    pub async fn write_alone(&self, number: u64) {
        let home = self.shared.home(NodeId(number));
        let own = "SET synchronous_commit = local; INSERT INTO t VALUES (98, 1)";
        session(&home).await.unwrap().batch_execute(own).await.unwrap();
    }

    /// A copy that is gone is to lead, so that another one has to take over from nobody.
    pub async fn appoint_in_vain(&self, number: u64) {
        self.stop_copy(number);
        self.appoint(number).await;
    }

    /// A copy is to lead the next term, whatever the others do.
    pub async fn appoint(&self, number: u64) {
        let now = self.shared.ledger.borrow().current().cloned().unwrap();
        let position = self.shared.copy(now.node).unwrap().report().borrow().position;
        let from = Place { timeline: now.timeline, position };
        let entry = Entry::Appoint { number: now.number + 1, node: NodeId(number), from };
        self.shared.propose(entry).await.unwrap();
    }

    /// Has a copy take a timeline as if nobody else could have it.
    pub fn take_any_timeline(&self, number: u64) {
        mistake(&self.shared.home(NodeId(number)), Mistake::TakesAnyTimeline);
    }

    /// Waits until one of these copies says what is wrong with it.
    pub async fn until_problem(&self, numbers: &[u64], problem: &str) {
        let until = Instant::now() + PATIENCE;
        let says = |number: &u64| {
            let copies = self.shared.copies.lock().unwrap();
            let report = copies[&NodeId(*number)].report().borrow().clone();
            report.problem.is_some_and(|it| it.contains(problem))
        };
        while !numbers.iter().any(says) {
            assert!(Instant::now() < until, "nobody says: {problem}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Stops the process by which a node's server learns whether commits wait for others. It
    /// also writes the files, and hears nothing while it is busy with them.
    pub async fn keep_busy(&self, number: u64) -> Busy {
        let query = "SELECT pid, 0 FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let found = self.ask_server(number, query).await;
        let process = Pid::from_raw(found[0].0).unwrap();
        kill_process(process, Signal::STOP).unwrap();
        Busy(process)
    }

    /// Stops the processes by which the primary sends its log to whoever has such a name.
    pub async fn slow_down(&self, name: &str) -> Vec<Busy> {
        let query =
            format!("SELECT pid, 0 FROM pg_stat_replication WHERE application_name LIKE '{name}'");
        let found = self.ask_server(self.primary().await, &query).await;
        let all = found.into_iter().map(|(process, _)| Pid::from_raw(process).unwrap());
        all.inspect(|process| kill_process(*process, Signal::STOP).unwrap()).map(Busy).collect()
    }

    /// As if the primary wrote gigabytes in one statement, without a commit that waits.
    pub async fn write_in_bulk(&self) {
        let primary = self.primary().await;
        self.ask_server(primary, "ALTER SYSTEM SET wal_keep_size = 0").await;
        self.ask_server(primary, "SELECT 0, 0 FROM pg_reload_conf()").await;
        for _ in 0..4 {
            self.ask_server(primary, "SELECT 0, 0 FROM pg_switch_wal()").await;
            self.ask_server(primary, "CHECKPOINT").await;
        }
    }

    /// As if a gigabyte were written: a copy keeps nothing of the log that there is now.
    pub async fn lose_log(&self, number: u64, load: &Load) {
        let primary = self.primary().await;
        self.ask_server(number, "ALTER SYSTEM SET wal_keep_size = 0").await;
        self.ask_server(number, "SELECT 0, 0 FROM pg_reload_conf()").await;
        let newest = "SELECT div(pg_current_wal_lsn() - '0/0', 16 << 20)::int, 0";
        let oldest = "SELECT ('x' || min(right(name, 8)))::bit(32)::int, 0 FROM pg_ls_waldir() \
                      WHERE length(name) = 24";
        let (last, _) = self.ask_server(primary, newest).await[0];
        while self.ask_server(number, oldest).await[0].0 <= last {
            self.ask_server(primary, "SELECT 0, 0 FROM pg_switch_wal()").await;
            self.ask_server(primary, "CHECKPOINT").await;
            load.go_on_for(5).await;
            self.ask_server(number, "CHECKPOINT").await;
        }
    }

    pub fn home(&self, number: u64) -> Home {
        self.shared.home(NodeId(number))
    }

    /// Kills one process of a node's server, as a lack of memory does.
    pub async fn crash(&self, number: u64) {
        let query = "SELECT pid, 0 FROM pg_stat_activity WHERE backend_type = 'background writer'";
        let found = self.ask_server(number, query).await;
        kill_process(Pid::from_raw(found[0].0).unwrap(), Signal::KILL).unwrap();
    }

    /// Stops all processes of a node's server.
    pub async fn hang(&self, number: u64) -> Vec<Busy> {
        let found = self.ask_server(number, "SELECT pid, 0 FROM pg_stat_activity").await;
        let mut all = vec![self.server(number).expect("a server")];
        all.extend(found.into_iter().map(|(process, _)| Pid::from_raw(process).unwrap()));
        let stop = |process: &Pid| kill_process(*process, Signal::STOP).is_ok();
        all.into_iter().filter(stop).map(Busy).collect()
    }

    /// Asks a node's server as its superuser.
    pub async fn ask_server(&self, number: u64, query: &str) -> Vec<(i32, i32)> {
        let session = session_of(&self.shared.home(NodeId(number)), "rung_node").await.unwrap();
        ask(&session, query).await.unwrap()
    }

    /// Waits until somebody does that on a node's server.
    pub async fn until_asked(&self, number: u64, what: &str) {
        let query = format!("SELECT 1, 0 FROM pg_stat_activity WHERE query = '{what}'");
        let until = Instant::now() + PATIENCE;
        while self.ask_server(number, &query).await.is_empty() {
            assert!(Instant::now() < until, "nobody does {what}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Writes something on a node's server, and says whether that waits for other copies.
    pub async fn waits_for_others(&self, number: u64) -> bool {
        let writer = session(&self.shared.home(NodeId(number))).await.unwrap();
        let writes =
            tokio::spawn(async move { writer.batch_execute("CREATE TABLE alone ()").await });
        let query = "SELECT 1, 0 FROM pg_stat_activity \
                     WHERE wait_event = 'SyncRep' AND query LIKE 'CREATE%'";
        while !writes.is_finished() {
            if !self.ask_server(number, query).await.is_empty() {
                return true;
            }
        }
        writes.await.unwrap().unwrap();
        false
    }

    pub fn wish(&self, number: u64) {
        self.wish.send_replace(Some(NodeId(number)));
    }

    /// Nobody reaches the node, nor it anybody.
    pub fn cut(&self, number: u64) {
        self.wish.send_replace(None);
        self.shared.cut.send_modify(|cut| _ = cut.insert(NodeId(number)));
    }

    pub fn mend(&self, number: u64) {
        self.shared.cut.send_modify(|cut| _ = cut.remove(&NodeId(number)));
    }

    pub async fn ask(&self, query: &str) -> Result<Vec<(i32, i32)>, String> {
        ask(&connect(&self.shared).await?, query).await
    }

    /// Everything that was acknowledged is there on every copy, and nothing that was refused.
    pub async fn check(&self, told: &Told) {
        self.compare(told, PATIENCE).await.unwrap();
    }

    /// The same; says what is wrong after that time.
    pub async fn compare(&self, told: &Told, patience: Duration) -> Result<(), String> {
        let nodes: Vec<NodeId> = self.shared.voters().into_iter().collect();
        let rows = "SELECT client, n FROM t ORDER BY 1, 2";
        let there = self.ask(rows).await.unwrap();
        println!(
            "{} rows, {} acknowledged, {} unknown",
            there.len(),
            told.done.len(),
            told.unknown.len()
        );
        let there: BTreeSet<_> = there.into_iter().collect();
        let lost: Vec<_> = told.done.difference(&there).collect();
        if !lost.is_empty() {
            return Err(format!("lost: {lost:?}"));
        }
        let strange =
            there.iter().filter(|row| !told.done.contains(row) && !told.unknown.contains(row));
        let strange: Vec<_> = strange.collect();
        if !strange.is_empty() {
            return Err(format!("nobody wrote {strange:?}"));
        }
        for node in nodes {
            let until = Instant::now() + patience;
            loop {
                let here = async { ask(&session(&self.shared.home(node)).await?, rows).await };
                if here.await.is_ok_and(|here| here.into_iter().eq(there.iter().copied())) {
                    break;
                }
                if Instant::now() >= until {
                    return Err(format!("n{} has other rows", node.0));
                }
                sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }
}

/// A process that does nothing until this is dropped.
pub struct Busy(Pid);

impl Drop for Busy {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

async fn leader(shared: &Shared) -> (u64, Home) {
    let until = Instant::now() + PATIENCE;
    loop {
        let term = shared.ledger.borrow().current().cloned().expect("a term");
        let leads = shared.copy(term.node).is_ok_and(|copy| {
            matches!(copy.report().borrow().doing, Doing::Leads { term: it, .. } if it == term.number)
        });
        if leads {
            return (term.node.0, shared.home(term.node));
        }
        assert!(Instant::now() < until, "there is no primary");
        sleep(Duration::from_millis(2)).await;
    }
}

async fn connect(shared: &Shared) -> Result<tokio_postgres::Client, String> {
    session(&leader(shared).await.1).await
}

async fn session(home: &Home) -> Result<tokio_postgres::Client, String> {
    session_of(home, DATABASE).await
}

async fn session_of(home: &Home, user: &str) -> Result<tokio_postgres::Client, String> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(home.socket().parent().unwrap()).port(5432).user(user).dbname(DATABASE);
    let connected = config.connect(tokio_postgres::NoTls).await;
    let (client, connection) = connected.map_err(|error| error.to_string())?;
    tokio::spawn(async move { drop(connection.await) });
    Ok(client)
}

async fn ask(client: &tokio_postgres::Client, query: &str) -> Result<Vec<(i32, i32)>, String> {
    let rows = client.query(query, &[]).await.map_err(|error| error.to_string())?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}
