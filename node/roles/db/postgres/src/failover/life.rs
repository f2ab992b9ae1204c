//! What a copy does with its server and its gate.

mod damage;
mod health;
mod primary;
mod replica;
mod unlogged;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::Problem;
use crate::failover::actor::ServerConfig;
use crate::failover::gate::Gate;
use crate::failover::ledger::{Ledger, Place, Term};
use crate::failover::protocol::{Answer, Doing, Report, Sealed};
use crate::failover::step::{Step, step};
use crate::server::home::Home;
use crate::server::running::{Exit, Mode, Running};
use crate::server::settings::tuning::Tuning;
use crate::server::settings::{FOR_ANY, synchronous};
use crate::server::sql::Admin;
use crate::server::updates::UpdateWatch;
pub use damage::scrub;
use health::Health;

/// How often a copy looks how far it is.
const LOOK: Duration = Duration::from_millis(500);
/// How long a copy that is asked may take to replay what it has.
const REPLAY: Duration = Duration::from_secs(20);
/// Before a primary ends in order, it writes its pages for so long at most.
const CHECKPOINT: Duration = Duration::from_secs(5);
/// How long nodes may take to hear that a primary ends, and their clients to end their
/// transactions.
const TOLD: Duration = Duration::from_millis(200);
/// How long a restarting primary may take to write its unlogged tables.
const SLOW_SHUTDOWN: Duration = Duration::from_secs(100);
pub const LAST_CHANCE: Duration = Duration::from_secs(1);

pub struct Life {
    config: ServerConfig,
    report: watch::Sender<Report>,
    running: Option<Running>,
    gate: Option<Gate>,
    health: Health,
    tuning: Tuning,
    /// When it last gave up the lead because its server had crashed or hung.
    resigned: Option<Instant>,
    /// Its node is stopping, so the unlogged tables stay logged for the next primary.
    is_retired: bool,
}

/// The report outlives a panic, and must not advertise a server that has gone with it.
impl Drop for Life {
    fn drop(&mut self) {
        self.say(Doing::Changes);
    }
}

impl Life {
    pub fn new(config: ServerConfig, report: watch::Sender<Report>) -> Self {
        Self {
            health: Health::new(config.stall_timeout),
            tuning: Tuning::new(config.settings.clone()),
            config,
            report,
            running: None,
            gate: None,
            resigned: None,
            is_retired: false,
        }
    }

    pub fn report(&self) -> Report {
        self.report.borrow().clone()
    }

    fn say(&self, doing: Doing) {
        let position = self.report.borrow().position;
        self.say_all(Report { doing, position, ..Report::default() });
    }

    fn say_all(&self, now: Report) {
        say(&self.report, now);
    }

    pub fn complain(&self, problem: Problem) {
        let database = &self.config.database;
        tracing::warn!(role = "db", database, %problem, "a replica is unhealthy");
        let position = self.report.borrow().position;
        let problem = Some(problem.to_string());
        self.say_all(Report { position, problem, ..Report::default() });
    }

    /// From now on the copy takes nothing from primaries before that term, and says so.
    fn promise(&self, term: u64) -> Result<(), Problem> {
        self.config.home.keep_promise(term)?;
        self.say_promise().map(drop)
    }

    fn say_promise(&self) -> Result<u64, Problem> {
        let is_stale = self.config.home.is_stale(self.config.reversions.borrow().own);
        self.report.send_if_modified(|report| {
            std::mem::replace(&mut report.is_stale, is_stale) != is_stale
        });
        if is_stale {
            self.config.home.reset_damaged_promise()?;
        }
        let promise = self.config.home.promise()?;
        self.report.send_if_modified(|report| report.promise.replace(promise) != Some(promise));
        Ok(promise)
    }

    /// Does what the ledger says until that fails. It may be given up at any point.
    pub async fn act(&mut self, ledger: &Ledger) -> Problem {
        let promise = match self.say_promise() {
            Ok(promise) => promise,
            Err(problem) => return problem,
        };
        let step = step(self.config.me, ledger, promise);
        tracing::debug!(role = "db", node = %self.config.me, ?step, "running a replica step");
        let ended = match step {
            Step::Wait => std::future::pending().await,
            Step::Promote(term) | Step::Lead(term) if self.report().is_stale => {
                self.resign_as_stale(&term, ledger).await
            }
            Step::Promote(term) => self.promote(&term, ledger).await,
            Step::Lead(term) => Err(self.lead(&term, ledger).await),
            Step::Follow(term) => Err(self.follow(&term, ledger).await),
            Step::Hold => self.hold(ledger).await,
        };
        ended.unwrap_or_else(|problem| problem)
    }

    /// Replicas may have WAL that this server has lost, so it must not write any.
    async fn resign_as_stale(&mut self, term: &Term, ledger: &Ledger) -> Result<Problem, Problem> {
        self.promise(term.number + 1)?;
        self.end(Signal::QUIT).await;
        self.hold(ledger).await
    }

    async fn gate(&mut self) -> Result<&Gate, Problem> {
        let gate = match self.gate.take() {
            Some(gate) => gate,
            None => {
                let _relay = self.config.relay_runtime.enter();
                Gate::new(self.config.home.listen()?, Arc::clone(&self.config.cluster))
            }
        };
        Ok(self.gate.insert(gate))
    }

    async fn close_gate(&mut self) -> Result<(), Problem> {
        self.gate().await?.close().await;
        Ok(())
    }

    /// The server, in this mode. One that runs in the other is ended first.
    async fn run(&mut self, mode: Mode) -> Result<&mut Running, Problem> {
        self.reap().await;
        if self.running.as_ref().is_some_and(|running| running.mode() != mode) {
            // What a former primary would still tell others is of no use to them.
            self.end(if mode == Mode::Standby { Signal::QUIT } else { Signal::INT }).await;
        }
        let running = match self.running.take() {
            Some(running) => running,
            None => self.start(mode).await.inspect_err(|_| self.count_exit())?,
        };
        Ok(self.running.insert(running))
    }

    async fn start(&mut self, mode: Mode) -> Result<Running, Problem> {
        let ServerConfig { home, database, .. } = &self.config;
        self.tuning.updates = UpdateWatch::new(home, database);
        let settings = self.tuning.prepare(home, mode).await?;
        // Crash recovery of a primary ends with a checkpoint, which shows no progress.
        let stall_timeout = self.health.timeout() * if mode == Mode::Primary { 15 } else { 3 };
        Running::start(home, database, mode, settings, stall_timeout).await
    }

    /// Removes a server that has exited, and records why.
    async fn reap(&mut self) {
        let Some(running) = &mut self.running else { return };
        if !running.has_ended().await {
            return;
        }
        let (problem, exit) = (running.ended().await, running.exit());
        if exit == Exit::Failed && !running.has_served() {
            self.tuning.start_failed(running.started_with(), &problem);
        }
        self.running = None;
        match exit {
            Exit::Stalled => self.health.stalled(),
            Exit::Failed => self.count_exit(),
            Exit::LimitsTooLow => {}
        }
    }

    fn count_exit(&mut self) {
        // A full disk is no fault of the data directory, and a rebuild would need more space.
        if self.config.home.has_room() {
            self.health.exited();
        }
    }

    /// Shuts the server down cleanly, so that the next start has new settings or programs.
    async fn stop_for_restart(&mut self) {
        let database = &self.config.database;
        tracing::info!(role = "db", database, "restarting PostgreSQL");
        let Some(mode) = self.running.as_ref().map(Running::mode) else { return };
        if let Ok(admin) = self.admin_in(mode).await {
            // This shortens the shutdown, during which clients wait.
            let _ = timeout(CHECKPOINT, admin.checkpoint()).await;
        }
        // A failover or an immediate shutdown would empty the unlogged tables that have not moved.
        let (doing, must_wait) = (self.report().doing, !self.replicate_unlogged().await);
        self.say(match doing {
            Doing::Leads { term, .. } if must_wait => Doing::Waits { term },
            _ => Doing::Changes,
        });
        if let Ok(admin) = self.admin_in(mode).await {
            wait_for_clients(&admin).await;
        }
        if let Some(running) = self.running.as_mut().filter(|_| must_wait) {
            // After the timeout, `end` escalates.
            let _ = running.shut_down(SLOW_SHUTDOWN).await;
        }
        self.end(Signal::INT).await;
    }

    async fn end(&mut self, signal: Signal) {
        if let Some(running) = self.running.take() {
            running.end(signal).await;
        }
    }

    pub async fn shut_down(&mut self) {
        self.say(Doing::Changes);
        self.end(Signal::INT).await;
    }

    /// Takes the lead: from where this copy is, on a timeline that nobody else has.
    async fn promote(&mut self, term: &Term, ledger: &Ledger) -> Result<Problem, Problem> {
        self.say(Doing::Changes);
        self.close_gate().await?;
        let home = self.config.home.clone();
        if !home.has_data() {
            return Err(home.lost(&self.config.database));
        }
        let was_promoted = home.timeline()? == term.timeline;
        if was_promoted && home.is_standby() {
            self.end(Signal::INT).await;
            home.be_primary()?;
        }
        if !was_promoted && !home.is_standby() {
            // It led before, and somebody was appointed in between who never began.
            self.stand_by().await?;
        }
        let (mode, waits_for) = match was_promoted {
            true => (Mode::Primary, synchronous(&self.config.voters.borrow())),
            false => (Mode::Standby, FOR_ANY.to_owned()),
        };
        home.configure(self.config.me, &waits_for)?;
        let running = self.run(mode).await?;
        let admin = running.admin(&home).await?;
        if !was_promoted {
            // Whoever reads here would keep it from replaying what it has.
            admin.end_clients().await?;
            home.take_timelines(term.from.timeline, term.timeline)?;
            admin.promote().await?;
            running.is_promoted();
        }
        let timeline = admin.timeline().await?;
        if timeline != term.timeline {
            let right = term.timeline;
            return Err(Problem::Unexpected(format!(
                "the server is on timeline {timeline}, expected {right}"
            )));
        }
        let fork = home.correct_history(timeline, |fork| ledger.history(term.from, fork))?;
        self.say(Doing::Promoted { term: term.number, fork });
        // The group has to hear of it first.
        self.run_on().await
    }

    /// Lets the server replay what it has, and takes nothing.
    async fn hold(&mut self, ledger: &Ledger) -> Result<Problem, Problem> {
        self.close_gate().await?;
        if self.config.home.is_whole() && !self.leads(ledger).await {
            self.stand_by().await?;
        }
        self.say(Doing::Holds);
        self.run_on().await
    }

    async fn run_on(&mut self) -> Result<Problem, Problem> {
        match &mut self.running {
            Some(running) => Err(running.ended().await),
            None => std::future::pending().await,
        }
    }

    /// Whether its server is the primary of the newest term.
    async fn leads(&mut self, ledger: &Ledger) -> bool {
        let is_current = ledger.current().is_some_and(|term| term.node == self.config.me);
        match &mut self.running {
            Some(running) if is_current && running.mode() == Mode::Primary => {
                !running.has_ended().await
            }
            _ => false,
        }
    }

    /// A standby with a closed gate.
    async fn stand_by(&mut self) -> Result<(), Problem> {
        self.close_gate().await?;
        let home = self.config.home.clone();
        if !home.is_standby() {
            // It is a primary, or was made one a moment ago.
            self.end(Signal::QUIT).await;
            home.be_standby()?;
        }
        // It could neither start a WAL receiver, which finding its position needs, nor lead.
        if self.running.is_some() && self.tuning.updates.is_broken(&home).await {
            self.end(Signal::INT).await;
        }
        home.configure(self.config.me, FOR_ANY)?;
        self.run(Mode::Standby).await.map(drop)
    }

    pub async fn seal(&mut self, term: u64, ledger: &Ledger) -> Result<Answer, Problem> {
        let home = self.config.home.clone();
        self.promise(term)?;
        self.close_gate().await?;
        if !home.is_whole() {
            let floor = home.rewind_floor().ok_or(Problem::Unavailable("it is being created"))?;
            return Ok(Answer::Rewinding { floor });
        }
        // One that does not answer has nobody who reads.
        if let Ok(admin) = self.admin_in(Mode::Standby).await {
            // Whoever reads there would keep it from replaying what it has.
            let _ = admin.end_clients().await;
            self.check_files(&admin).await;
        }
        let is_unfit = self.report().defect.is_some() || home.is_damaged();
        if self.leads(ledger).await {
            let running = self.run(Mode::Primary).await?;
            let admin = timeout(REPLAY, running.admin(&home)).await;
            let admin = admin
                .map_err(|_| Problem::Timeout("its server accepts no connections".into()))??;
            let position = admin.position().await?;
            let place = Place { timeline: home.timeline()?, position };
            return Ok(Answer::Sealed(Sealed { place, leads: true, is_unfit }));
        }
        self.stand_by().await?;
        let place = self.place().await?;
        let place = place.ok_or_else(|| Problem::Damaged("part of its WAL is missing".into()))?;
        Ok(Answer::Sealed(Sealed { place, leads: false, is_unfit }))
    }

    pub async fn step_down(&mut self, term: u64) -> Result<Answer, Problem> {
        if let Ok(admin) = self.admin_in(Mode::Primary).await {
            self.record_damage(&admin).await;
            // The more is on the disk, the sooner it ends.
            let _ = timeout(CHECKPOINT, admin.checkpoint()).await;
            // While clients wait, copies get the last segment twice more from its start.
            if self.config.home.has_room() {
                let _ = timeout(LOOK, admin.begin_segment(term)).await;
            }
        }
        let may_stay =
            self.config.settings.borrow().guards_unlogged() && !self.report().must_move();
        if !self.replicate_unlogged().await && may_stay {
            return Ok(Answer::Stays);
        }
        self.promise(term)?;
        self.say(Doing::Changes);
        if let Ok(admin) = self.admin_in(Mode::Primary).await {
            wait_for_clients(&admin).await;
        }
        // Its last words reach all who listen.
        self.end(Signal::INT).await;
        self.config.home.be_standby().map(|()| Answer::SteppedDown)
    }

    /// A connection to the server if it runs in that mode and answers at once.
    async fn admin_in(&mut self, mode: Mode) -> Result<Arc<Admin>, Problem> {
        match &mut self.running {
            Some(running) if running.mode() == mode => {
                let admin = timeout(LOOK, running.admin(&self.config.home)).await;
                admin.map_err(|_| Problem::Timeout("the server does not respond".into()))?
            }
            _ => Err(Problem::Unavailable("the server is running in another mode")),
        }
    }
}

/// Gives the nodes that have clients time to take them away, and clients time to end their
/// transactions.
async fn wait_for_clients(admin: &Admin) {
    let begun = Instant::now();
    while let Ok((clients, busy)) = admin.clients().await {
        let is_told = begun.elapsed() > TOLD;
        if clients == 0 || busy == 0 && is_told || begun.elapsed() > LAST_CHANCE {
            return;
        }
        sleep(LOOK / 100).await;
    }
}

/// The report of a copy that does what it should.
fn goes_on(home: &Home, doing: Doing, position: u64) -> Report {
    let is_full = !home.has_room();
    let problem = is_full.then(|| "its disk is almost full: free disk space".to_owned());
    Report { doing, position, problem, is_full, ..Report::default() }
}

/// Tells how the copy is. What it has promised stays.
fn say(report: &watch::Sender<Report>, mut now: Report) {
    report.send_if_modified(|report| {
        (now.promise, now.is_stale) = (report.promise, report.is_stale);
        now.defect.clone_from(&report.defect);
        let differs = *report != now;
        *report = now;
        differs
    });
}
