//! The primary: it serves clients, and reports when its server hangs or its commits stall.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::damage::{has_spare, watch_defects};
use super::upkeep::{LockWatch, analyze_stale_tables};
use super::{LOOK, Life, goes_on, say};
use crate::Problem;
use crate::failover::ledger::{Ledger, Term};
use crate::failover::protocol::{Defect, Doing, Report};
use crate::failover::{rejoin, unlogged};
use crate::server::extensions;
use crate::server::home::Home;
use crate::server::running::Mode;
use crate::server::schema_version;
use crate::server::settings::synchronous;
use crate::server::sql::Admin;

/// A primary that takes longer to respond hangs, for example because its disk does.
const HANGS: Duration = Duration::from_secs(2);
/// How often a new connection is tried, and how long it may take.
const CONNECT_INTERVAL: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// How long the first commit of a term may wait before that is reported.
const ALONE: Duration = Duration::from_secs(2);
/// Polls in a row with a waiting commit and no progress of the majority: five seconds.
const MAX_UNCONFIRMED_POLLS: u32 = 10;
/// A primary resigns after a crash at most once in this time: a query may crash every server.
const RESIGNS: Duration = Duration::from_secs(60);
/// How long a new primary with a truncated file refuses clients, so that a replica can take over.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(15);
const NO_MAJORITY: &str = "no majority of the replicas acknowledges its writes";

impl Life {
    /// Leads a term until that fails.
    pub(super) async fn lead(&mut self, term: &Term, ledger: &Ledger) -> Problem {
        let problem = loop {
            match self.serve(term, ledger).await {
                Ok(()) => self.stop_for_restart().await,
                Err(problem) => break problem,
            }
        };
        self.resign_if_crashed(term).await.err().unwrap_or(problem)
    }

    /// Returns `Ok` when the server must restart for its settings.
    async fn serve(&mut self, term: &Term, ledger: &Ledger) -> Result<(), Problem> {
        let (home, me, number) = (self.config.home.clone(), self.config.me, term.number);
        self.say(Doing::Changes);
        self.close_gate().await?;
        if !home.has_data() {
            match self.config.create.filter(|_| number == 1) {
                Some(new) => rejoin::make(&home, new).await?,
                None => return Err(home.lost(&self.config.database)),
            }
        }
        self.config.create = None;
        if home.joins().is_some() || home.timeline()? != term.timeline {
            // After a start the ledger may be older than the files, which by now belong to
            // another primary's history. Any write here would make them diverge.
            return Err(self.hold(ledger).await.unwrap_or_else(|problem| problem));
        }
        self.health.reset();
        if home.is_standby() {
            // It stepped down and no other replica took over, so it continues where it was.
            self.end(rustix::process::Signal::INT).await;
            home.be_primary()?;
        }
        let mut voters = self.config.voters.clone();
        home.configure(me, &synchronous(&voters.borrow()))?;
        let admin = self.run(Mode::Primary).await?.admin(&home).await?;
        self.check_files(&admin).await;
        let is_retired = self.is_retired;
        let Self { running: Some(running), report, tuning, config, health, resigned, .. } = self
        else {
            return Err(Problem::Unavailable("its server is not running"));
        };
        let (admin, waits) = (running.admin(&home).await?, running.waits());
        let started = running.started_with().clone();
        let leads = async {
            let (mut applied, mut commits) = (None, CommitWatch::default());
            let mut locks = LockWatch::default();
            loop {
                let wanted = voters.borrow_and_update().clone();
                if applied.as_ref() != Some(&wanted) {
                    let waits_for = synchronous(&wanted);
                    home.configure(me, &waits_for)?;
                    let changed = async {
                        waits.set(&admin, &waits_for).await?;
                        // Earlier commits must also be on a majority of the new voters.
                        settle(&admin, number, report).await
                    };
                    tokio::select! {
                        changed = changed => changed?,
                        problem = until_hung(&home) => return Err(problem),
                    }
                }
                if applied.is_none() && wanted.len() > 1 && home.is_truncated() {
                    // Writes would overwrite the lost pages on the replicas.
                    let (doing, position) =
                        (Doing::Waits { term: number }, admin.position().await?);
                    say(report, Report { is_damaged: true, ..goes_on(&home, doing, position) });
                    sleep(SUCCESSOR_TIMEOUT).await;
                }
                if applied.is_none() {
                    admin.provide(&config.database).await?;
                    if !is_retired {
                        let (doing, position) =
                            (Doing::Waits { term: number }, report.borrow().position);
                        let wait = || say(report, goes_on(&home, doing, position));
                        unlogged::restore(&home.run(), &config.database, wait).await;
                    }
                    schema_version::install(&home.run(), &config.database).await;
                    crate::server::privileges::install(&home, &config.database).await;
                    admin.enable_statement_statistics().await;
                    if started.loads_citus() {
                        crate::server::citus_settings::start_maintenance(&home, &config.database)
                            .await;
                    }
                }
                applied = Some(wanted.clone());
                let sample = async {
                    let is_migrating = config.settings.borrow().is_migrating;
                    let blocker = locks.poll(&admin, is_migrating).await;
                    Ok((admin.poll_primary(wanted.len() / 2).await?, blocker))
                };
                let ((position, unconfirmed), blocker) = unless_hung(sample).await?;
                extensions::follow_machine(&home, &admin).await;
                let loaded = tuning.reload(&home, &admin, &started, Mode::Primary).await;
                if tuning.is_restart_due(loaded.as_ref()) {
                    return Ok(());
                }
                let mut now =
                    goes_on(&home, Doing::Leads { term: number, voters: wanted }, position);
                (now.settings, now.blocker, now.has_lock_waits) =
                    (loaded, blocker, locks.has_waits);
                if report.borrow().defect == Some(Defect::Damage) {
                    now.problem = Some(Defect::Damage.to_string());
                    now.is_damaged = health.may_repair_damage() && has_spare(&admin).await;
                }
                if now.is_damaged {
                    health.request_rebuild();
                }
                if commits.is_stalled(unconfirmed) {
                    (now.commits_stall, now.problem) = (true, Some(NO_MAJORITY.to_owned()));
                }
                say(report, now);
                tokio::select! {
                    changed = voters.changed() => {
                        changed.map_err(|_| Problem::Unavailable("the Raft group has stopped"))?;
                    }
                    () = rung_sched::tick(LOOK) => {}
                }
            }
        };
        tokio::select! {
            ended = leads => return ended,
            never = watch_defects(&home, &config.database, &admin, report) => match never {},
            never = analyze_stale_tables(&home, &config.database) => match never {},
            problem = running.ended() => return Err(problem),
            () = until_unreachable(&home, report, *resigned) => {}
        }
        self.resigned = Some(Instant::now());
        self.promise(number + 1)?;
        self.say(Doing::Changes);
        // Its open sessions work, so it would be kept as the primary if it still ran.
        if let Some(running) = self.running.take() {
            running.kill().await;
        }
        Err(Problem::Unavailable("its server accepts no new connections"))
    }

    /// Leaves the lead to a replica, which has less to replay than a server that has crashed.
    async fn resign_if_crashed(&mut self, term: &Term) -> Result<(), Problem> {
        let may = may_resign(&self.report(), self.resigned);
        let Some(running) = self.running.as_mut().filter(|_| may) else { return Ok(()) };
        if running.has_crashed().await {
            self.resigned = Some(Instant::now());
            self.promise(term.number + 1)?;
        }
        Ok(())
    }
}

fn may_resign(report: &Report, resigned: Option<Instant>) -> bool {
    matches!(&report.doing, Doing::Leads { voters, .. } if voters.len() > 2)
        && resigned.is_none_or(|at| at.elapsed() > RESIGNS)
}

/// Returns when a new connection hangs. A refusal, as at `max_connections`, does not count.
async fn until_unreachable(home: &Home, report: &watch::Sender<Report>, resigned: Option<Instant>) {
    loop {
        rung_sched::tick(CONNECT_INTERVAL).await;
        let may = may_resign(&report.borrow(), resigned);
        if may && timeout(rung_sched::stretch(CONNECT_TIMEOUT), Admin::connect(home)).await.is_err()
        {
            return;
        }
    }
}

/// Distinguishes commits that wait for slow replicas from commits that nothing confirms.
#[derive(Default)]
struct CommitWatch {
    confirmed: Option<u64>,
    polls: u32,
}

impl CommitWatch {
    /// Takes a result of [`Admin::unconfirmed`].
    fn is_stalled(&mut self, confirmed: Option<u64>) -> bool {
        let is_unchanged = confirmed.is_some() && confirmed == self.confirmed;
        self.polls = if is_unchanged { self.polls.saturating_add(1) } else { 0 };
        self.confirmed = confirmed;
        self.polls >= MAX_UNCONFIRMED_POLLS
    }
}

async fn unless_hung<T>(query: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
    timeout(rung_sched::stretch(HANGS), query)
        .await
        .map_err(|_| Problem::Timeout("its server is unresponsive".into()))?
}

/// Returns when the server stops responding. It uses a connection of its own, since the main one
/// is waiting for replicas or for a checkpoint.
async fn until_hung(home: &Home) -> Problem {
    loop {
        sleep(ALONE).await;
        if let Err(problem) = async { Admin::connect(home).await?.position().await }.await {
            return problem;
        }
    }
}

/// Returns when everything that a client could read is on a majority of the voters.
async fn settle(admin: &Admin, term: u64, report: &watch::Sender<Report>) -> Result<(), Problem> {
    let settled = admin.settle(term);
    tokio::pin!(settled);
    if let Ok(settled) = timeout(ALONE, &mut settled).await {
        return settled;
    }
    let (position, problem) = (report.borrow().position, Some(NO_MAJORITY.to_owned()));
    let doing = Doing::Waits { term };
    say(report, Report { doing, position, problem, commits_stall: true, ..Report::default() });
    settled.await
}
