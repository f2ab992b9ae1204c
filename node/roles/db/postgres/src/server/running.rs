//! A server that runs.

mod children;

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rung_cgroups::{Cgroups, Groups, Owner};
use rustix::process::Signal;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::Problem;
use crate::server::account::account;
use crate::server::former::end_former;
use crate::server::home::Home;
use crate::server::install::{installed, version_of};
use crate::server::process::{self, Child, Tail};
use crate::server::settings::tuning::StartupSettings;
use crate::server::sql::Admin;

/// The libpq service file by which the subscription of an import finds its source.
pub(crate) const SERVICE_FILE: &str = "service.conf";
/// The error that last stopped that subscription. It may quote rows, so the log omits it.
pub(crate) const APPLY_ERROR_FILE: &str = "apply-error";
/// How soon a server that starts is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(20);
/// How long a server may take to end its sessions, to tell the other copies, and to write
/// everything to its files. After it the next start has more to do, and nothing is lost.
const STOP: Duration = Duration::from_secs(5);

/// How often the progress of a server in recovery is sampled.
const POLL: Duration = Duration::from_secs(1);

/// A server that has crashed has ended by then, or its sessions have.
const CRASHES: Duration = Duration::from_millis(200);

/// Whether a line of the server's log belongs to the previous message.
fn is_continued(line: &str) -> bool {
    line.is_empty() || line.starts_with('\t')
}

/// What a server says each time that it is asked whether it is ready.
const NOISE: [&str; 5] = [
    "the database system is starting up",
    "the database system is not yet accepting connections",
    "the database system is shutting down",
    "the database system is not accepting connections",
    "Hot standby mode is disabled",
];

/// How a standby says that its primary has removed what it asks for. No query tells that, and
/// the standby may take none.
const REMOVED: &str =
    "FATAL:  could not receive data from WAL stream: ERROR:  requested WAL segment ";
/// It says so at each try. The first may be about a former primary, and heard late.
const TRIES: u64 = 3;

/// What a server is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Primary,
    /// It replays what it has and what it is sent.
    Standby,
}

/// Why a server exited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// It crashed, was killed, or refused to start.
    Failed,
    /// The node stopped it because recovery made no progress.
    Stalled,
    /// The node stopped it because a standby needs limits as high as its primary's.
    LimitsTooLow,
}

/// A server. Dropping it ends it at once, without anybody waiting.
#[derive(Debug)]
pub struct Running {
    child: Child,
    mode: Mode,
    last: Tail,
    ended: Option<Problem>,
    waits: Waits,
    /// How often it has asked for log that was removed.
    refusals: watch::Receiver<u64>,
    /// The connection that was made last.
    admin: Option<Arc<Admin>>,
    home: Home,
    settings: StartupSettings,
    exit: Exit,
    /// The furthest WAL segment seen in recovery, and how long it has been the furthest.
    recovery: (Option<u64>, Duration),
    stall_timeout: Duration,
    /// The last record that recovery replayed, as the server logs it.
    redo_end: watch::Receiver<Option<String>>,
}

/// Whether it is certain that all commits on a server wait for other copies.
#[derive(Clone, Debug)]
pub struct Waits(Arc<AtomicBool>);

impl Waits {
    /// Has commits wait for these copies from now on, or for none.
    pub async fn set(&self, admin: &Admin, synchronous: &str) -> Result<(), Problem> {
        if synchronous.is_empty() {
            self.0.store(false, Ordering::Relaxed);
        }
        admin.reload(synchronous).await?;
        if !synchronous.is_empty() && !self.0.load(Ordering::Relaxed) {
            // Sessions go by what the checkpointer says, which reads its configuration before
            // each checkpoint, and may be busy with one.
            admin.checkpoint().await?;
            self.0.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// The cgroups of a server, which are removed when this is dropped.
struct ServerGroups(Groups);

impl Drop for ServerGroups {
    fn drop(&mut self) {
        self.0.remove();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.ended.is_none() {
            self.child.signal(Signal::QUIT);
        }
    }
}

impl Running {
    /// Starts the server of a database that is there, in the mode that its files say.
    pub async fn start(
        home: &Home,
        database: &str,
        mode: Mode,
        settings: StartupSettings,
        stall_timeout: Duration,
    ) -> Result<Self, Problem> {
        let files = home.clone();
        let (owner, limits) = match settings.limits {
            Some(limits) => (Owner::Database(database.to_owned()), limits),
            None => (Owner::Run(database.to_owned()), Default::default()),
        };
        let prepared = spawn_blocking(move || {
            let groups = ServerGroups(Cgroups::get().make(owner, limits));
            command(&files, mode, &groups.0).map(|command| (command, groups))
        });
        let (command, groups) = prepared.await.map_err(Problem::interrupted)??;
        let waits = Waits(Arc::new(home.commits_wait().into()));
        let last = Tail::default();
        let (heard, database) = (last.clone(), database.to_owned());
        let (refused, refusals) = watch::channel(0);
        let (redone, redo_end) = watch::channel(None);
        let mut is_client_error = false;
        let (mut last_error, error_file) = (String::new(), home.path().join(APPLY_ERROR_FILE));
        let log = move |line: &str| {
            // The log closes, and drops them, when the last process of the server exits.
            let _groups = &groups;
            // Only Citus and imports log the errors of statements, which may contain the app's data.
            is_client_error = line.starts_with("ERROR:") || is_client_error && is_continued(line);
            if is_client_error {
                line.clone_into(&mut last_error);
                return;
            }
            if line.starts_with("LOG:  subscription \"rung_import\" has been disabled") {
                let mut options = std::fs::File::options();
                let file =
                    options.write(true).create(true).truncate(true).mode(0o600).open(&error_file);
                // The import reports the failure with or without its reason.
                let _ = file.and_then(|mut file| file.write_all(last_error.as_bytes()));
            }
            if let Some(rest) = line.strip_prefix("LOG:  redo done at ") {
                redone.send_replace(rest.split(' ').next().map(str::to_owned));
            }
            if line.starts_with(REMOVED) {
                refused.send_modify(|count| *count += 1);
            }
            if !NOISE.iter().any(|noise| line.contains(noise)) {
                tracing::info!(role = "db", database, line, "PostgreSQL");
                heard.push(line);
            }
        };
        let child = process::spawn(command, log)
            .map_err(|error: io::Error| Problem::io("PostgreSQL cannot be started", error))?;
        Ok(Self {
            child,
            mode,
            last,
            ended: None,
            waits,
            refusals,
            admin: None,
            home: home.clone(),
            settings,
            exit: Exit::Failed,
            recovery: (None, Duration::ZERO),
            stall_timeout,
            redo_end,
        })
    }

    pub fn started_with(&self) -> &StartupSettings {
        &self.settings
    }

    /// Whether it has ever accepted a connection.
    pub fn has_served(&self) -> bool {
        self.admin.is_some()
    }

    /// Why it exited, once it has.
    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// The LSN of the last record that recovery replayed, once recovery has ended.
    pub fn redo_end(&self) -> Option<String> {
        self.redo_end.borrow().clone()
    }

    pub fn mode(&self) -> Mode {
        self.mode
    }

    pub fn waits(&self) -> Waits {
        self.waits.clone()
    }

    /// Returns when, from now on, a standby keeps asking for log that its primary has removed.
    pub fn lacks_log(&self) -> impl Future<Output = ()> + use<> {
        let mut refusals = self.refusals.clone();
        let enough = *refusals.borrow() + TRIES;
        async move {
            if refusals.wait_for(|count| *count >= enough).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// The server has become the primary.
    pub fn is_promoted(&mut self) {
        self.mode = Mode::Primary;
    }

    /// Returns when it has ended, with what it said last.
    pub async fn ended(&mut self) -> Problem {
        if let Some(problem) = &self.ended {
            return problem.clone();
        }
        let status = (&mut self.child.exited).await;
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        let problem = Problem::Stopped {
            what: format!("PostgreSQL has exited ({status})"),
            log: self.last.text(),
        };
        self.ended.insert(problem).clone()
    }

    pub async fn has_ended(&mut self) -> bool {
        timeout(Duration::ZERO, self.ended()).await.is_ok()
    }

    /// Whether a crash is why something has just failed. A large server takes a while to end.
    pub async fn has_crashed(&mut self) -> bool {
        timeout(CRASHES, self.ended()).await.is_ok()
            || self.admin.as_ref().is_some_and(|admin| admin.is_closed())
    }

    /// A connection to it, once it takes some.
    pub async fn admin(&mut self, home: &Home) -> Result<Arc<Admin>, Problem> {
        if let Some(admin) = self.admin.as_ref().filter(|admin| admin.is_free()) {
            return Ok(Arc::clone(admin));
        }
        let connected = async {
            loop {
                match Admin::connect(home).await {
                    Ok(admin) => return admin,
                    // It starts, or starts again after one of its processes has crashed.
                    Err(_) => sleep(ASK_AGAIN).await,
                }
            }
        };
        let admin = self.during_recovery(connected).await?;
        Ok(Arc::clone(self.admin.insert(Arc::new(admin))))
    }

    /// Waits for an event that recovery leads to, and stops a server whose recovery stalls. The
    /// stall is measured across calls, so cancelling this does not extend the timeout.
    pub async fn during_recovery<T>(
        &mut self,
        event: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        tokio::pin!(event);
        loop {
            tokio::select! {
                value = &mut event => {
                    self.recovery.1 = Duration::ZERO;
                    return Ok(value);
                }
                problem = self.ended() => return Err(problem),
                () = sleep(POLL) => {}
            }
            let server = self.child.pid;
            let segment = spawn_blocking(move || children::replaying(server)).await.ok().flatten();
            if segment > self.recovery.0 {
                self.recovery = (segment, Duration::ZERO);
                continue;
            }
            self.recovery.1 += POLL;
            if self.mode == Mode::Standby && self.settings.is_below_primary(&self.home).await {
                self.exit = Exit::LimitsTooLow;
                self.stop(&[Signal::INT, Signal::QUIT]).await;
                return Err(Problem::Unavailable("restarting with the primary's higher limits"));
            }
            if self.recovery.1 >= self.stall_timeout {
                return Err(self.abort_stalled().await);
            }
        }
    }

    /// Kills a server whose recovery makes no progress. It would not finish a shutdown either.
    pub async fn abort_stalled(&mut self) -> Problem {
        let problem = Problem::Stopped {
            what: "WAL replay stalled; restarting PostgreSQL".to_owned(),
            log: self.last.text(),
        };
        self.exit = Exit::Stalled;
        self.stop(&[]).await;
        problem
    }

    /// Ends it: by that signal, and at once if that takes too long.
    pub async fn end(mut self, signal: Signal) {
        self.stop(&[signal, Signal::QUIT]).await;
    }

    /// Kills a server that would not react to other signals.
    pub async fn kill(mut self) {
        self.stop(&[]).await;
    }

    /// Stops it with a shutdown checkpoint, or immediately after a timeout.
    pub async fn shut_down(&mut self, limit: Duration) -> Result<(), Problem> {
        self.child.signal(Signal::INT);
        let exited = timeout(limit, self.ended()).await;
        exited
            .map(drop)
            .map_err(|_| Problem::Timeout("PostgreSQL did not shut down in time".into()))
    }

    /// Tries each signal in turn, and then kills all processes of the server.
    async fn stop(&mut self, signals: &[Signal]) {
        for signal in signals {
            self.child.signal(*signal);
            if timeout(STOP, self.ended()).await.is_ok() {
                return;
            }
            tracing::warn!(role = "db", ?signal, "PostgreSQL did not exit in time");
        }
        if self.has_ended().await {
            return;
        }
        // A surviving child would hold the shared memory and block the next start. A stopped
        // postmaster neither forks nor reaps, so the listed PIDs cannot be reused meanwhile.
        self.child.signal(Signal::STOP);
        for child in children::of(self.child.pid) {
            let _ = rustix::process::kill_process(child, Signal::KILL);
        }
        self.child.signal(Signal::KILL);
        let _ = timeout(STOP, self.ended()).await;
    }
}

/// Wakes a standby that should be asking for log.
///
/// PostgreSQL 15 can miss the end of the process that received its log, and then starts the next
/// one 15 s later. Any connection makes it look again.
pub async fn wake(home: &Home) {
    // One that takes none is starting or ending.
    let _ = UnixStream::connect(home.socket()).await;
}

/// What starts the server. Blocks.
fn command(home: &Home, mode: Mode, groups: &Groups) -> Result<Command, Problem> {
    let account = account()?;
    let versions = installed();
    let version = version_of(home.major()?, &versions)?;
    let foreign = end_former(home)?;
    if let Err(error) = home.measure_before_start() {
        tracing::warn!(role = "db", %error, "the files were not measured before the start");
    }
    if mode == Mode::Standby {
        home.drop_broken_segment()?;
    }
    let mut command =
        process::command_in(groups, &version.program("postgres"), account, home.path());
    command.arg("-D").arg(home.data());
    command.arg("-c").arg(format!("config_file={}", home.configuration().display()));
    let service_file = home.path().join(SERVICE_FILE);
    // It is left only by a crash, and the server must not use it before a majority has its WAL.
    let _ = std::fs::remove_file(&service_file);
    command.env("PGSERVICEFILE", service_file);
    if let Some(foreign) = foreign {
        // Another process has the number of the former server by now.
        command.env("PG_GRANDPARENT_PID", foreign.to_string());
    }
    Ok(command)
}
