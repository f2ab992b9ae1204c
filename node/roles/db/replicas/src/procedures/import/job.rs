//! One phase of an import: its work, and the phase that follows its success or failure.

use std::collections::VecDeque;
use std::time::Duration;

use rung_api::import::{ImportPhase as Phase, ImportProgress};
use rung_control_plane::state::import::ImportRecord;
use rung_host::machine::clock::now_ms;
use rung_postgres::import::{ImportError, Load, Service, Source, Target, unsubscribe};
use rung_postgres::{Home, Problem};
use rung_proto::{Code, Failure};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{advance, commit, password, service};
use crate::copies::backup::scratch_file;
use crate::member::handle::Replicas;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
/// They outlast a restart of the source.
const MAX_ATTEMPTS: u32 = 6;
const COPY_TIMEOUT: Duration = Duration::from_secs(72 * 3600);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_CATCH_UP_ROUNDS: u32 = 10;
const FENCED_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// After a longer outage, an operator may have lifted the fence, and does not expect another.
const MAX_FENCE_AGE_MS: u64 = 30_000;
/// Sequences are also copied before the finish, for the case that the source is lost.
const POLLS_PER_SEQUENCE_COPY: u64 = 30;
/// Polls of a large schema keep the source busy for at most one part in so many.
const IDLE_FACTOR: u32 = 20;
const MAX_LAG_SAMPLES: usize = 100_000;
const MAX_WARNINGS: usize = 100;

pub struct Job {
    pub replicas: Replicas,
    pub database: String,
    pub home: Home,
    pub record: ImportRecord,
    pub was_recovered: bool,
    pub progress: watch::Sender<ImportProgress>,
}

fn transient(failure: Failure) -> ImportError {
    Problem::interrupted(failure).into()
}

impl Job {
    /// Returns when the next phase is recorded. A failed commit repeats the work, because its
    /// result may no longer hold.
    pub async fn run(self) -> Result<(), Failure> {
        let mut failures = 0;
        loop {
            let next = match Box::pin(self.attempt(&mut failures)).await {
                Ok(next) => Some(next),
                Err(error) => {
                    failures += 1;
                    self.after_failure(error, failures).await
                }
            };
            if let Some(next) = next
                && self.commit(next).await.is_ok()
            {
                return Ok(());
            }
            sleep(MAX_RETRY_DELAY.min(POLL_INTERVAL * failures.max(1))).await;
        }
    }

    async fn commit(&self, record: ImportRecord) -> Result<(), ImportError> {
        commit(&self.replicas.host, &self.database, record).await.map_err(transient)
    }

    fn next(&self, phase: Phase) -> ImportRecord {
        advance(&self.record, phase)
    }

    /// The next phase, or `None` to try again.
    async fn after_failure(&self, error: ImportError, failures: u32) -> Option<ImportRecord> {
        if failures <= MAX_ATTEMPTS {
            // The reason may quote rows, so only the status has it.
            let error = Failure::from(error.clone()).what;
            tracing::warn!(role = "db", error, "a step of an import failed");
        }
        self.progress.send_replace(ImportProgress::default());
        let is_final = matches!(error, ImportError::Refused(_)) || failures >= MAX_ATTEMPTS;
        let phase = match self.record.phase {
            Phase::Copying if is_final => Phase::Canceling,
            Phase::Preparing if is_final => Phase::Following,
            Phase::Fencing => Phase::Unfencing,
            _ => {
                if is_final || failures > 1 {
                    self.report(Some(error.into())).await;
                }
                return None;
            }
        };
        Some(ImportRecord { failure: Some(error.into()), ..self.next(phase) })
    }

    fn recorded_problem(&self) -> Option<Failure> {
        let state = self.replicas.host.control.state();
        state.database(&self.database)?.postgres.import.as_ref()?.problem.clone()
    }

    async fn report(&self, problem: Option<Failure>) {
        if self.recorded_problem().as_ref().map(|it| &it.what)
            != problem.as_ref().map(|it| &it.what)
        {
            // The next poll reports it again.
            let _ = self.commit(ImportRecord { problem, ..self.record.clone() }).await;
        }
    }

    async fn attempt(&self, failures: &mut u32) -> Result<ImportRecord, ImportError> {
        let Self { replicas, database, home, record, .. } = self;
        if matches!(record.phase, Phase::Opening | Phase::Canceling) {
            unsubscribe(home, database).await?;
            if record.phase == Phase::Opening {
                return Ok(self.next(Phase::Finished));
            }
            if record.password.is_none() || !record.has_slot {
                return Ok(ImportRecord { password: None, ..self.next(Phase::Canceled) });
            }
        }
        let password = password(&replicas.host, record).await.map_err(transient)?;
        let (service, _scratch) =
            service(replicas, Some(home), &record.options, &password).await.map_err(transient)?;
        match record.phase {
            Phase::Copying => {
                timeout(COPY_TIMEOUT, Box::pin(self.copy(&service))).await.map_err(|_| {
                    ImportError::Refused(Failure::new(
                        Code::Precondition,
                        "the copy took over three days",
                    ))
                })?
            }
            Phase::Following => Box::pin(self.follow(&service, failures)).await,
            Phase::Preparing => Box::pin(self.prepare(&service)).await,
            Phase::Fencing => Box::pin(self.fence(&service)).await,
            _ => Box::pin(self.release(&service)).await,
        }
    }

    /// A session that may change the source. The job of a later step either finds it there and
    /// closes it, or has begun before it, in which case the leader refuses this step.
    async fn exclusive<'a>(&self, service: &'a Service) -> Result<Source<'a>, ImportError> {
        let mut source = service.connect().await?;
        self.commit(ImportRecord { problem: self.recorded_problem(), ..self.record.clone() })
            .await?;
        source.take_over().await?;
        Ok(source)
    }

    async fn subscriber(&self) -> Result<Target<'_>, ImportError> {
        let target = Target::connect(&self.home, &self.database).await?;
        target.check_worker().await?;
        if self.was_recovered {
            let failure = Failure::new(Code::DataLoss, "a recovery may have lost rows of the copy");
            return Err(ImportError::Refused(
                failure.next("cancel the import, and start it again"),
            ));
        }
        if self.has_switch_format() {
            target.split_foreign_keys().await?;
        }
        Ok(target)
    }

    fn has_switch_format(&self) -> bool {
        self.replicas.host.control.state().format >= ImportRecord::SWITCH_FORMAT
    }

    async fn copy(&self, service: &Service) -> Result<ImportRecord, ImportError> {
        let Self { replicas, database, home, record, progress, .. } = self;
        let (host, mut source) = (&replicas.host, self.exclusive(service).await?);
        self.report(None).await;
        Target::connect(home, database).await?.close_sessions().await?;
        let file = || scratch_file(host, "a scratch file cannot be created").map_err(transient);
        let restricted = source.restricted_roles().await?;
        crate::inspect::roles::require_login(host, database, &restricted)
            .await
            .map_err(transient)?;
        let mut options = record.options.clone();
        options.keep_roles |= !restricted.is_empty();
        let revocations =
            &crate::inspect::roles::revocations(host, (home, database), false).await?;
        let files = [file()?, file()?];
        let load = Load { home, database, options: &options, revocations, files, progress };
        let loaded = Box::pin(load.run(&mut source)).await?;
        let mut warnings = loaded.warnings;
        warnings.extend(crate::inspect::roles::bypass_warning(replicas, database).await);
        warnings.extend(loaded.skipped.iter().map(|it| format!("skipped {it}")));
        if record.options.plain {
            return Ok(ImportRecord { warnings, password: None, ..self.next(Phase::Finished) });
        }
        Ok(ImportRecord { warnings, ..self.next(Phase::Following) })
    }

    /// Returns only with an error.
    async fn follow(
        &self,
        service: &Service,
        failures: &mut u32,
    ) -> Result<ImportRecord, ImportError> {
        let target = self.subscriber().await?;
        let mut source = service.connect().await?;
        let (mut pending, mut polls) = (VecDeque::new(), 0_u64);
        loop {
            let began = Instant::now();
            target.check_schema(&mut source).await?;
            let delay = POLL_INTERVAL.max(began.elapsed() * IDLE_FACTOR).min(MAX_RETRY_DELAY);
            if target.follow(&mut source).await? {
                *failures = 0;
                self.report(None).await;
            } else if polls > 0 {
                return Err(target.stopped());
            }
            let slot = source.slot().await?;
            if pending.len() < MAX_LAG_SAMPLES {
                pending.push_back((slot.position, Instant::now()));
            }
            let applied = target.applied().await?;
            pending.retain(|(position, _)| *position > applied);
            self.progress.send_replace(ImportProgress {
                // A new worker has not received a position yet.
                lag_bytes: Some(slot.position.saturating_sub(applied).min(slot.retained_bytes)),
                lag_ms: Some(pending.front().map_or(0, |(_, at)| at.elapsed().as_millis() as u64)),
                retained_bytes: Some(slot.retained_bytes),
                ..ImportProgress::default()
            });
            if polls.is_multiple_of(POLLS_PER_SEQUENCE_COPY) {
                target.copy_sequences(&mut source).await?;
            }
            polls += 1;
            sleep(delay).await;
        }
    }

    /// Does everything that is slow or may fail while the source still serves.
    async fn prepare(&self, service: &Service) -> Result<ImportRecord, ImportError> {
        let (target, mut source) = (self.subscriber().await?, self.exclusive(service).await?);
        target.check_schema(&mut source).await?;
        target.follow(&mut source).await?;
        target.catch_up(&mut source, CATCH_UP_TIMEOUT).await?;
        let report = |activity| self.progress.send_modify(|it| it.activity = activity);
        Box::pin(target.comparison(service).await?.run(report)).await?;
        self.progress.send_replace(ImportProgress::default());
        target.catch_up(&mut source, CATCH_UP_TIMEOUT).await?;
        let mut warnings = target.refresh_views().await?;
        warnings.retain(|it| !self.record.warnings.contains(it));
        warnings.splice(..0, self.record.warnings.clone());
        warnings.truncate(MAX_WARNINGS);
        // The pause lasts about as long as the last round.
        for _ in 0..MAX_CATCH_UP_ROUNDS {
            let began = Instant::now();
            target.catch_up(&mut source, CATCH_UP_TIMEOUT).await?;
            if began.elapsed() < POLL_INTERVAL {
                break;
            }
        }
        source.check_writers().await?;
        let undo = Some(source.plan_fence().await?.undo);
        Ok(ImportRecord { undo, warnings, ..self.next(Phase::Fencing) })
    }

    async fn fence(&self, service: &Service) -> Result<ImportRecord, ImportError> {
        let (target, mut source) = (self.subscriber().await?, self.exclusive(service).await?);
        if now_ms().saturating_sub(self.record.since_ms) > MAX_FENCE_AGE_MS {
            return Err(Problem::Unavailable("an outage interrupted the finish").into());
        }
        let comparison = target.comparison(service).await?;
        target.follow(&mut source).await?;
        source.fence().await?;
        // Before the marker, because a prepared transaction could commit after it.
        source.check_writers().await?;
        let schema = target.check_schema(&mut source).await?;
        let position = target.catch_up(&mut source, FENCED_CATCH_UP_TIMEOUT).await?;
        Box::pin(comparison.settle(&schema)).await?;
        source.check_writers().await?;
        let switch_position = self.has_switch_format().then_some(position);
        Ok(ImportRecord { switch_position, ..self.next(Phase::Opening) })
    }

    /// Removes from the source what the import needs no more.
    async fn release(&self, service: &Service) -> Result<ImportRecord, ImportError> {
        let (phase, mut source) = (self.record.phase, self.exclusive(service).await?);
        let mut next = match phase {
            Phase::Unfencing => self.next(Phase::Following),
            Phase::Canceling => self.next(Phase::Canceled),
            _ => self.next(phase),
        };
        if let Some(undo) = next.undo.take_if(|_| next.phase != phase) {
            source.execute(&undo).await?;
        }
        if let Some(position) = self.record.switch_position {
            source.check_late_writes(position).await?;
        }
        if phase != Phase::Unfencing {
            source.clean_up().await?;
            (next.password, next.has_slot) = (None, false);
        }
        Ok(next)
    }
}
