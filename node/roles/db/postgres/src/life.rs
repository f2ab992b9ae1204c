//! What a copy does with its server and its gate.

use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::copy::{CopyConfig, Doing, Report, Sealed};
use crate::gate::Gate;
use crate::home::Home;
use crate::ledger::{Ledger, Place, Term};
use crate::running::{Mode, Running, wake};
use crate::settings::{FOR_ANY, synchronous};
use crate::sql::Admin;
use crate::step::{Step, step};
use crate::{Problem, extensions, rejoin};

/// How often a copy looks how far it is.
const LOOK: Duration = Duration::from_millis(500);
/// How long a copy that is asked may take to replay what it has.
const REPLAY: Duration = Duration::from_secs(20);
/// A copy that replays nothing for so long, though its primary has more, is made anew.
const STUCK: Duration = Duration::from_secs(20);
/// A copy whose server ends so often in a row while it starts is taken back to what its
/// primary has. If that does not help, it takes four times as many until the next time.
const FALLS: u32 = 3;
/// A primary whose server has not answered by then hangs, for example because its disk does.
const HANGS: Duration = Duration::from_secs(2);
/// A primary whose commits nobody confirms for so long says so.
const ALONE: Duration = Duration::from_secs(2);
/// A copy gives up the lead after a crash once in that time: a query may crash every server.
const RESIGNS: Duration = Duration::from_secs(60);
/// Before a primary ends in order, it writes its pages for so long at most.
const CHECKPOINT: Duration = Duration::from_secs(5);
/// How long nodes may take to hear that a primary ends, and their clients to end their
/// transactions.
const TOLD: Duration = Duration::from_millis(200);
const LAST_CHANCE: Duration = Duration::from_secs(1);

pub struct Life {
    config: CopyConfig,
    report: watch::Sender<Report>,
    running: Option<Running>,
    gate: Option<Gate>,
    /// How often its server has ended in a row before it had replayed what it has.
    falls: u32,
    most_falls: u32,
    /// When it last gave up the lead because its server had crashed.
    resigned: Option<Instant>,
}

impl Life {
    pub fn new(config: CopyConfig, report: watch::Sender<Report>) -> Self {
        Self {
            config,
            report,
            running: None,
            gate: None,
            falls: 0,
            most_falls: FALLS,
            resigned: None,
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
        tracing::warn!(role = "db", database, %problem, "a copy is not as it should be");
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
        tracing::debug!(role = "db", node = %self.config.me, ?step, "a copy has something to do");
        let ended = match step {
            Step::Wait => std::future::pending().await,
            Step::Promote(term) => self.promote(&term, ledger).await,
            Step::Lead(term) => {
                let ended = self.lead(&term, ledger).await;
                self.resign_if_crashed(&term).await.and(ended)
            }
            Step::Follow(term) => self.follow(&term, ledger).await,
            Step::Hold => self.hold(ledger).await,
        };
        ended.unwrap_or_else(|problem| problem)
    }

    async fn gate(&mut self) -> Result<&Gate, Problem> {
        let gate = match self.gate.take() {
            Some(gate) => gate,
            None => Gate::new(self.config.home.listen()?, Arc::clone(&self.config.cluster)),
        };
        Ok(self.gate.insert(gate))
    }

    async fn close_gate(&mut self) -> Result<(), Problem> {
        self.gate().await?.close().await;
        Ok(())
    }

    /// The server, in this mode. One that runs in the other is ended first.
    async fn run(&mut self, mode: Mode) -> Result<&mut Running, Problem> {
        let is_other = match &mut self.running {
            Some(running) => running.mode() != mode || running.has_ended().await,
            None => false,
        };
        if is_other {
            // What a former primary would still tell others is of no use to them.
            self.end(if mode == Mode::Standby { Signal::QUIT } else { Signal::INT }).await;
        }
        let running = match self.running.take() {
            Some(running) => running,
            None => Running::start(&self.config.home, &self.config.database, mode).await?,
        };
        Ok(self.running.insert(running))
    }

    async fn end(&mut self, signal: Signal) {
        if let Some(running) = self.running.take() {
            running.end(signal).await;
        }
    }

    pub async fn end_in_order(mut self) {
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
            return Err(Problem::new(format!("it is on timeline {timeline}, not on {right}")));
        }
        let fork = home.correct_history(timeline, |fork| ledger.history(term.from, fork))?;
        self.say(Doing::Promoted { term: term.number, fork });
        // The group has to hear of it first.
        self.run_on().await
    }

    async fn lead(&mut self, term: &Term, ledger: &Ledger) -> Result<Problem, Problem> {
        let (home, me, number) = (self.config.home.clone(), self.config.me, term.number);
        self.say(Doing::Changes);
        self.close_gate().await?;
        if !home.has_data() {
            if !(self.config.may_create && number == 1) {
                return Err(home.lost(&self.config.database));
            }
            rejoin::make(&home).await?;
        }
        self.config.may_create = false;
        if home.joins().is_some() || home.timeline()? != term.timeline {
            // After a start the ledger may be older than the files, which are a part of what
            // another copy leads by now. One word of its own would part them from that.
            return self.hold(ledger).await;
        }
        if home.is_standby() {
            // It stood down, and nobody took over: it goes on where it was.
            self.end(Signal::INT).await;
            home.be_primary()?;
        }
        let (mut voters, report) = (self.config.voters.clone(), self.report.clone());
        home.configure(me, &synchronous(&voters.borrow()))?;
        let database = self.config.database.clone();
        let running = self.run(Mode::Primary).await?;
        let (admin, waits) = (running.admin(&home).await?, running.waits());
        let leads = async {
            let mut applied = None;
            loop {
                let wanted = voters.borrow_and_update().clone();
                if applied.as_ref() != Some(&wanted) {
                    let waits_for = synchronous(&wanted);
                    home.configure(me, &waits_for)?;
                    waits.set(&admin, &waits_for).await?;
                    // What was committed for fewer copies is on a majority of these now.
                    settle(&admin, number, &report).await?;
                }
                if applied.is_none() {
                    admin.provide(&database).await?;
                }
                applied = Some(wanted.clone());
                let position = timeout(HANGS, admin.position()).await;
                let position = position.map_err(|_| Problem::new("its server hangs"))??;
                extensions::follow_machine(&home, &admin).await;
                let doing = Doing::Leads { term: number, voters: wanted };
                say(&report, goes_on(&home, doing, position));
                tokio::select! {
                    changed = voters.changed() => {
                        changed.map_err(|_| Problem::new("the group has ended"))?;
                    }
                    () = sleep(LOOK) => {}
                }
            }
        };
        tokio::select! {
            ended = leads => ended,
            problem = running.ended() => Err(problem),
        }
    }

    /// Leaves the lead to another copy, which has less to replay than a server that has crashed.
    async fn resign_if_crashed(&mut self, term: &Term) -> Result<(), Problem> {
        let has_others =
            matches!(self.report().doing, Doing::Leads { voters, .. } if voters.len() > 2);
        let may = has_others && self.resigned.is_none_or(|at| at.elapsed() > RESIGNS);
        let Some(running) = self.running.as_mut().filter(|_| may) else { return Ok(()) };
        if running.has_crashed().await {
            self.resigned = Some(Instant::now());
            self.promise(term.number + 1)?;
        }
        Ok(())
    }

    /// Gets the primary's log, once nothing speaks against it.
    async fn follow(&mut self, term: &Term, ledger: &Ledger) -> Result<Problem, Problem> {
        let (home, number) = (self.config.home.clone(), term.number);
        let is_open = self.gate().await?.is_open(number);
        if !is_open || self.running.is_none() || !home.is_whole() {
            self.say(Doing::Changes);
            // After a restart the group's ledger may end with a term that this copy led.
            self.promise(number)?;
            while !self.may_follow(number, ledger).await? {
                self.rejoin(term).await?;
            }
            self.gate().await?.open(number, term.node);
        }
        let lacks_log = self.run(Mode::Standby).await?.lacks_log();
        tokio::select! {
            ended = self.replay(number) => ended,
            // Its server would ask for ever, and after a rewind take no connections meanwhile.
            () = lacks_log => {
                home.begin_rewind()?;
                Err(Problem::new("its primary no longer has the log that it lacks"))
            }
        }
    }

    /// Says how far a standby is whose gate is open, for as long as it gets further.
    async fn replay(&mut self, term: u64) -> Result<Problem, Problem> {
        let (home, report) = (self.config.home.clone(), self.report.clone());
        let running = self.run(Mode::Standby).await?;
        let admin = running.admin(&home).await?;
        // It takes connections: from here on it is a database by itself.
        home.has_joined()?;
        let follows = async {
            let mut rests = (0, Instant::now());
            loop {
                let position = admin.replayed().await?;
                if position != rests.0 {
                    rests = (position, Instant::now());
                } else if rests.1.elapsed() > STUCK {
                    rests.1 = Instant::now();
                    if lags(&home, position).await {
                        // What it has is of no use to anybody.
                        home.begin_rewind()?;
                        return Err(Problem::new("it cannot go on from what it has"));
                    }
                }
                extensions::follow_machine(&home, &admin).await;
                let doing = match admin.is_streaming().await? {
                    true => Doing::Follows { term },
                    false => Doing::Changes,
                };
                let waits = doing == Doing::Changes;
                say(&report, goes_on(&home, doing, position));
                if waits { wake_soon(&home).await } else { sleep(LOOK).await }
            }
        };
        tokio::select! {
            ended = follows => ended,
            problem = running.ended() => Err(problem),
        }
    }

    /// Whether the copy is whole, or becomes so with the log of that term, and has nothing
    /// that its primary lacks.
    async fn may_follow(&mut self, term: u64, ledger: &Ledger) -> Result<bool, Problem> {
        if !self.config.home.is_whole() {
            return Ok(self.config.home.has_data() && self.config.home.joins() == Some(term));
        }
        self.stand_by().await?;
        let place = match self.place().await {
            Err(problem) if self.running.is_none() => {
                self.falls += u32::from(self.config.home.has_room());
                // The primary has everything that was acknowledged.
                if self.falls < self.most_falls {
                    return Err(problem);
                }
                (self.falls, self.most_falls) = (0, self.most_falls.saturating_mul(4));
                return Ok(false);
            }
            place => place?,
        };
        (self.falls, self.most_falls) = (0, FALLS);
        let Some(place) = place else {
            // The primary has what it needs, and more.
            self.config.home.begin_rewind()?;
            return Ok(false);
        };
        let may = ledger.may_follow(place);
        #[cfg(feature = "simulation")]
        let may = may || crate::mistakes::makes(&self.config.home, crate::Mistake::KeepsAll);
        if !may {
            let database = &self.config.database;
            tracing::info!(role = "db", database, ?place, "a copy has what its primary lacks");
        }
        Ok(may)
    }

    /// Makes the copy a part of the primary's history.
    async fn rejoin(&mut self, term: &Term) -> Result<(), Problem> {
        self.end(Signal::INT).await;
        let home = self.config.home.clone();
        self.gate().await?.open(term.number, term.node);
        let rejoined = match home.is_whole() {
            true => rejoin::rewind(&home, term.number, term.timeline).await,
            false => rejoin::clone(&home).await,
        };
        self.close_gate().await?;
        rejoined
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
        home.configure(self.config.me, FOR_ANY)?;
        self.run(Mode::Standby).await.map(drop)
    }

    /// How far a standby is whose gate is closed, once it has replayed everything. Nothing if
    /// that does not make a database: it was killed before what it was sent was on its disk.
    async fn place(&mut self) -> Result<Option<Place>, Problem> {
        let home = self.config.home.clone();
        self.gate().await?;
        let (Some(gate), Some(running)) = (&self.gate, &mut self.running) else {
            return Err(Problem::new("its server does not run"));
        };
        tokio::select! {
            () = gate.asked() => {}
            () = async { loop { wake_soon(&home).await } } => {}
            problem = running.ended() => {
                self.running = None;
                return Err(problem);
            }
            () = sleep(REPLAY) => return Err(Problem::new("it still replays what it has")),
        }
        let running = self.run(Mode::Standby).await?;
        let Ok(admin) = timeout(REPLAY, running.admin(&home)).await else { return Ok(None) };
        let position = admin?.replayed().await?;
        Ok(Some(Place { timeline: home.timeline()?, position }))
    }

    pub async fn seal(&mut self, term: u64, ledger: &Ledger) -> Result<Sealed, Problem> {
        let home = self.config.home.clone();
        self.promise(term)?;
        self.close_gate().await?;
        if !home.is_whole() {
            return Err(Problem::new("it is being made"));
        }
        // One that does not answer has nobody who reads.
        if let Ok(admin) = self.admin_in(Mode::Standby).await {
            // Whoever reads there would keep it from replaying what it has.
            let _ = admin.end_clients().await;
        }
        if self.leads(ledger).await {
            let running = self.run(Mode::Primary).await?;
            let position = running.admin(&home).await?.position().await?;
            let place = Place { timeline: home.timeline()?, position };
            return Ok(Sealed { place, leads: true });
        }
        self.stand_by().await?;
        let place = self.place().await?;
        let place = place.ok_or_else(|| Problem::new("a part of its log is missing"))?;
        Ok(Sealed { place, leads: false })
    }

    pub async fn step_down(&mut self, term: u64) -> Result<(), Problem> {
        if let Ok(admin) = self.admin_in(Mode::Primary).await {
            // The more is on the disk, the sooner it ends.
            let _ = timeout(CHECKPOINT, admin.checkpoint()).await;
            // While clients wait, copies get the last segment twice more from its start.
            if self.config.home.has_room() {
                let _ = timeout(LOOK, admin.begin_segment(term)).await;
            }
        }
        self.promise(term)?;
        self.say(Doing::Changes);
        if let Ok(admin) = self.admin_in(Mode::Primary).await {
            wait_for_clients(&admin).await;
        }
        // Its last words reach all who listen.
        self.end(Signal::INT).await;
        self.config.home.be_standby()
    }

    /// A connection to the server if it runs in that mode and answers at once.
    async fn admin_in(&mut self, mode: Mode) -> Result<Arc<Admin>, Problem> {
        match &mut self.running {
            Some(running) if running.mode() == mode => {
                let admin = timeout(LOOK, running.admin(&self.config.home)).await;
                admin.map_err(|_| Problem::new("it does not answer"))?
            }
            _ => Err(Problem::new("it runs in another mode")),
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

/// Gives a standby a moment to ask for log by itself, and then wakes it.
async fn wake_soon(home: &Home) {
    sleep(LOOK / 10).await;
    wake(home).await;
}

/// Whether the primary answers, and has more.
async fn lags(home: &Home, position: u64) -> bool {
    match Admin::through_gate(home).await {
        Ok(primary) => primary.position().await.is_ok_and(|has| has > position),
        Err(_) => false,
    }
}

/// The report of a copy that does what it should.
fn goes_on(home: &Home, doing: Doing, position: u64) -> Report {
    let is_full = !home.has_room();
    let problem = is_full.then(|| "its disk is almost full: make space".to_owned());
    Report { doing, position, problem, is_full, promise: None }
}

/// Tells how the copy is. What it has promised stays.
fn say(report: &watch::Sender<Report>, mut now: Report) {
    report.send_if_modified(|report| {
        now.promise = report.promise;
        let differs = *report != now;
        *report = now;
        differs
    });
}

/// Returns when everything that anybody could read is on a majority of the copies.
async fn settle(admin: &Admin, term: u64, report: &watch::Sender<Report>) -> Result<(), Problem> {
    let settled = admin.settle(term);
    tokio::pin!(settled);
    if let Ok(settled) = timeout(ALONE, &mut settled).await {
        return settled;
    }
    let position = report.borrow().position;
    let problem = Some("no majority of its copies confirms what it writes".to_owned());
    say(report, Report { doing: Doing::Waits { term }, position, problem, ..Report::default() });
    settled.await
}
