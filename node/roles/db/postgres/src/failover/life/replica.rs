//! A replica: it joins the primary's history, streams its WAL, and is repaired when that fails.
//!
//! A rebuild keeps the old data directory until the new one is complete, so the replica can still
//! take part in an election meanwhile.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::damage::{has_spare, watch_defects};
use super::{LOOK, Life, REPLAY, goes_on, say};
use crate::Problem;
use crate::failover::ledger::{Ledger, Place, Term};
use crate::failover::protocol::{Defect, Doing, Report};
use crate::failover::rejoin;
use crate::server::extensions;
use crate::server::home::Home;
use crate::server::running::{Mode, wake};
use crate::server::sql::Admin;

/// What a data directory needs before it can stream from the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Repair {
    Rewind,
    Rebuild,
}

impl Life {
    /// Follows the primary of a term until that fails.
    pub(super) async fn follow(&mut self, term: &Term, ledger: &Ledger) -> Problem {
        loop {
            match self.join_and_replay(term, ledger).await {
                Ok(()) => self.stop_for_restart().await,
                Err(problem) => return problem,
            }
        }
    }

    /// Returns `Ok` when the server must restart for its settings.
    async fn join_and_replay(&mut self, term: &Term, ledger: &Ledger) -> Result<(), Problem> {
        let number = term.number;
        self.reap().await;
        let is_open = self.gate().await?.is_open(number);
        let is_fit = self.config.home.is_whole() && !self.needs_rebuild();
        if !is_open || self.running.is_none() || !is_fit {
            self.say(Doing::Changes);
            // After a restart the group's ledger may end with a term that this replica led.
            self.promise(number)?;
            while let Some(repair) = self.needed_repair(number, ledger).await? {
                self.repair(repair, term).await?;
            }
            // A rewound replica votes with its floor, so it must confirm nothing beyond that.
            let is_whole = self.config.home.is_whole();
            self.gate().await?.allow_confirmations(is_whole);
            self.gate().await?.open(number, term.node);
        }
        let lacks_log = self.run(Mode::Standby).await?.lacks_log();
        tokio::select! {
            ended = self.replay(number) => ended,
            // The server would retry forever, and after a rewind accept no connections meanwhile.
            () = lacks_log => {
                self.health.request_rebuild();
                Err(Problem::Damaged("the primary has removed WAL that this replica needs".into()))
            }
        }
    }

    fn needs_rebuild(&self) -> bool {
        self.health.needs_rebuild() || self.report().is_stale
    }

    /// Reports the position of a standby whose gate is open, for as long as it makes progress.
    async fn replay(&mut self, term: u64) -> Result<(), Problem> {
        let home = self.config.home.clone();
        self.run(Mode::Standby).await?;
        let Self {
            running: Some(running), gate: Some(gate), report, health, tuning, config, ..
        } = self
        else {
            return Err(not_running());
        };
        let admin = running.admin(&home).await?;
        // It accepts connections, so the data directory is consistent.
        home.has_joined()?;
        gate.allow_confirmations(true);
        let (mut stall, started) = (StallTimer::default(), running.started_with().clone());
        if started.loads_citus() {
            admin.ask(crate::server::citus_settings::DROP_LOGICAL_SLOTS).await?;
        }
        let replays = async {
            loop {
                let (position, is_streaming, is_paused) = admin.poll_standby().await?;
                health.observe(position, is_streaming);
                // PostgreSQL pauses replay when the primary has higher limits than the standby.
                let is_paused = position == stall.position && is_paused;
                if is_paused && started.is_below_primary(&home).await {
                    return Ok(());
                }
                if stall.has_expired(&home, position, health.timeout()).await {
                    return Err(Interrupt::Stalled);
                }
                extensions::follow_machine(&home, &admin).await;
                let loaded = tuning.reload(&home, &admin, &started, Mode::Standby).await;
                if !is_streaming {
                    // Its WAL receiver would fail forever. It confirms no commits, so it need not
                    // wait for its turn.
                    if tuning.updates.is_broken(&home).await {
                        return Ok(());
                    }
                    say(report, goes_on(&home, Doing::Changes, position));
                    stall.unchanged_for += LOOK / 10;
                    wake_soon(&home).await;
                    continue;
                }
                if tuning.is_restart_due(loaded.as_ref()) {
                    return Ok(());
                }
                let mut following = goes_on(&home, Doing::Follows { term }, position);
                if report.borrow().defect == Some(Defect::Damage) {
                    if health.may_repair_damage()
                        && let Ok(primary) = Admin::through_gate(&home).await
                        && has_spare(&primary).await
                    {
                        health.request_rebuild();
                        return Err(Problem::Damaged(Defect::Damage.to_string()).into());
                    }
                    // A restart would erase the server's own record.
                    if !home.is_damaged() {
                        home.set_damaged(true)?;
                    }
                    following.is_damaged = true;
                }
                say(report, Report { settings: loaded, ..following });
                stall.unchanged_for += LOOK;
                rung_sched::tick(LOOK).await;
            }
        };
        let ended = tokio::select! {
            ended = replays => ended,
            never = watch_defects(&home, &config.database, &admin, report) => match never {},
            problem = running.ended() => return Err(problem),
        };
        match ended {
            Ok(()) => Ok(()),
            Err(Interrupt::Stalled) => {
                say(report, Report { position: stall.position, ..Report::default() });
                Err(running.abort_stalled().await)
            }
            Err(Interrupt::Failed(problem)) => Err(problem),
        }
    }

    /// Checks that the data directory is consistent, or becomes so with the WAL of this term, and
    /// has no WAL that the primary lacks.
    async fn needed_repair(
        &mut self,
        term: u64,
        ledger: &Ledger,
    ) -> Result<Option<Repair>, Problem> {
        let home = self.config.home.clone();
        if self.needs_rebuild() {
            return Ok(Some(Repair::Rebuild));
        }
        if !home.is_whole() {
            let is_rewound = home.has_data() && home.joins() == Some(term);
            return Ok((!is_rewound).then_some(Repair::Rebuild));
        }
        self.stand_by().await?;
        let Some(place) = self.place().await? else { return Ok(Some(Repair::Rebuild)) };
        // A rewind discards the samples.
        if let Ok(admin) = self.admin_in(Mode::Standby).await {
            self.check_files(&admin).await;
        }
        let may_follow = ledger.may_follow(place);
        #[cfg(any(debug_assertions, feature = "simulation"))]
        let may_follow = may_follow
            || crate::server::mistakes::makes(&home, crate::server::mistakes::Mistake::KeepsAll);
        if !may_follow {
            let database = &self.config.database;
            tracing::info!(
                role = "db",
                database,
                ?place,
                "a replica has WAL that its primary lacks"
            );
        }
        Ok((!may_follow).then_some(Repair::Rewind))
    }

    /// Makes the data directory a part of the primary's history.
    async fn repair(&mut self, repair: Repair, term: &Term) -> Result<(), Problem> {
        self.end(Signal::INT).await;
        let (home, silence) = (self.config.home.clone(), self.health.timeout() * 3);
        let reversions = *self.config.reversions.borrow();
        if repair == Repair::Rewind && reversions.of_peer {
            let (database, aside) = (&self.config.database, home.set_aside(term.number)?);
            tracing::error!(role = "db", database, ?aside, "set aside WAL that the primary lacks");
            return Ok(());
        }
        if repair == Repair::Rebuild && home.has_data() {
            let database = &self.config.database;
            tracing::warn!(role = "db", database, "rebuilding a replica from its primary");
        }
        // The server has stopped, and `pg_basebackup` confirms no commits.
        self.gate().await?.allow_confirmations(true);
        self.gate().await?.open(term.number, term.node);
        let copy_rate = self.config.copy_rate.filter(|_| !home.has_data());
        let repaired = match repair {
            Repair::Rewind => rejoin::rewind(&home, term, silence).await,
            Repair::Rebuild => rejoin::clone(&home, silence, copy_rate).await,
        };
        if repair == Repair::Rebuild && repaired.is_err() && home.has_data() {
            self.health.rebuild_failed();
        }
        if repair == Repair::Rebuild && repaired.is_ok() {
            self.report
                .send_if_modified(|it| it.defect.take_if(|it| *it == Defect::Damage).is_some());
            home.mark_current(reversions.own)?;
            self.say_promise()?;
        }
        match repaired {
            Err(rejoin::Error::Timeout { .. }) => self.health.extend_timeout(),
            // If a rebuild is impossible, the old data directory gets another chance.
            Ok(()) | Err(rejoin::Error::Failed(_)) => self.health.reset(),
        }
        self.close_gate().await?;
        repaired.map_err(Problem::interrupted)
    }

    /// The position of a standby whose gate is closed, once it has replayed all its WAL. `None`
    /// if that leaves it inconsistent: it was killed before the received WAL reached its disk.
    pub(super) async fn place(&mut self) -> Result<Option<Place>, Problem> {
        let home = self.config.home.clone();
        self.gate().await?;
        let (Some(gate), Some(running)) = (&self.gate, &mut self.running) else {
            return Err(not_running());
        };
        let asked = async {
            tokio::select! {
                () = gate.asked() => {}
                () = async { loop { wake_soon(&home).await } } => {}
            }
        };
        let replayed = timeout(REPLAY, running.during_recovery(asked)).await;
        replayed.map_err(|_| still_replaying())??;
        let Ok(admin) = timeout(REPLAY, running.admin(&home)).await else { return Ok(None) };
        let admin = admin?;
        // The connection at the gate may be a backup's, which proves nothing about replay.
        if !admin.has_wal_receiver().await? {
            return Err(still_replaying());
        }
        let position = admin.replayed().await?;
        Ok(Some(Place { timeline: home.timeline()?, position }))
    }
}

/// Why the replay loop ends while the server runs.
enum Interrupt {
    Stalled,
    Failed(Problem),
}

impl From<Problem> for Interrupt {
    fn from(problem: Problem) -> Self {
        Self::Failed(problem)
    }
}

/// Measures how long replay stays at one position while the primary is known to be ahead. Time on
/// an idle database does not count, and neither does time during which this process is paused.
#[derive(Default)]
struct StallTimer {
    position: u64,
    /// The time slept since the position changed or the primary was last queried.
    unchanged_for: Duration,
    /// Consecutive queries, half a timeout apart, that found the primary ahead.
    times_behind: u32,
}

impl StallTimer {
    async fn has_expired(&mut self, home: &Home, position: u64, timeout: Duration) -> bool {
        if position != self.position {
            *self = Self { position, ..Self::default() };
        } else if self.unchanged_for >= timeout / 2 {
            self.unchanged_for = Duration::ZERO;
            self.times_behind = if lags(home, position).await { self.times_behind + 1 } else { 0 };
        }
        self.times_behind > 2
    }
}

/// Whether the primary responds and is ahead.
async fn lags(home: &Home, position: u64) -> bool {
    match Admin::through_gate(home).await {
        Ok(primary) => primary.position().await.is_ok_and(|has| has > position),
        Err(_) => false,
    }
}

/// Gives a standby a moment to request WAL, and then wakes it.
async fn wake_soon(home: &Home) {
    sleep(LOOK / 10).await;
    wake(home).await;
}

fn still_replaying() -> Problem {
    Problem::Unavailable("it is still replaying its WAL")
}

fn not_running() -> Problem {
    Problem::Unavailable("its server is not running")
}
