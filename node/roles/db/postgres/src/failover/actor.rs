//! The actor that runs one replica's PostgreSQL server in the role that the ledger assigns.
//!
//! Promoting, leading and following are long activities that can be canceled at any point and
//! resumed from the files. The actor lends its [`Life`] to one activity at a time, and takes it
//! back to handle a request or a new ledger.

mod unlogged;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rung_api::Locale;
use rung_api::soft::Reversions;
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, Inbox, Reply, TaskResult, Timer};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::Problem;
use crate::failover::ledger::Ledger;
use crate::failover::life::Life;
use crate::failover::protocol::{Answer, Doing, Question, Report, RequestError};
use crate::server::cluster::Cluster;
use crate::server::home::Home;
use crate::server::settings::tuning::{ServerSettings, follow_limits};
use unlogged::UnloggedStatus;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// An activity that ran for this long resets the retry delay.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// Longer than a server takes to shut down or to replay its WAL.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const INBOX_CAPACITY: usize = 8;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Without a heartbeat for this long, the actor's thread is blocked, probably by its disk.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);

/// The parameters of `initdb`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NewDatabase {
    /// Default: the newest installed version.
    pub major: Option<u32>,
    pub locale: Option<Locale>,
}

/// The inputs of a server actor.
#[derive(Clone)]
pub struct ServerConfig {
    pub home: Home,
    /// The name of the database and of its owner.
    pub database: String,
    pub me: NodeId,
    /// How to initialize the database, if this node may. Otherwise it clones the primary.
    pub create: Option<NewDatabase>,
    /// Limits the first copy of the primary's files, in bytes per second.
    pub copy_rate: Option<u64>,
    pub settings: watch::Receiver<ServerSettings>,
    /// How long replay may make no progress before the server is restarted. The timeouts of
    /// startup, `pg_rewind` and `pg_basebackup` are multiples of it.
    pub stall_timeout: Duration,
    /// The group's ledger, as far as this node has applied it.
    pub ledger: watch::Receiver<Ledger>,
    /// The replicas that count toward a majority.
    pub voters: watch::Receiver<BTreeSet<NodeId>>,
    pub reversions: watch::Receiver<Reversions>,
    /// The period and the bytes per second of scrubs.
    pub scrub: Option<(Duration, u64)>,
    pub cluster: Arc<dyn Cluster>,
    /// The runtime that relays WAL, which must not wait for this actor's file operations.
    pub relay_runtime: Handle,
}

/// The address of a server actor. It stays valid across restarts.
#[derive(Clone, Debug)]
pub struct ServerHandle {
    report: watch::Receiver<Report>,
    heartbeat: watch::Receiver<Instant>,
    /// When a report was last requested. A previous process may have sent one just before the start.
    last_report: watch::Sender<Instant>,
    inbox: Inbox<ServerMessage>,
    home: Home,
    database: String,
    settings: watch::Receiver<ServerSettings>,
    unlogged: watch::Sender<UnloggedStatus>,
}

impl ServerHandle {
    /// Returns the handle and the actor to supervise. The actor blocks its thread on file
    /// operations, so give it a runtime of its own with [`ChildSpec::on`].
    pub fn new(name: &str, config: ServerConfig) -> (Self, ChildSpec) {
        let (report, inbox) = (watch::Sender::new(Report::default()), Inbox::new(INBOX_CAPACITY));
        let heartbeat = watch::Sender::new(Instant::now());
        let handle = Self {
            report: report.subscribe(),
            heartbeat: heartbeat.subscribe(),
            last_report: watch::Sender::new(Instant::now()),
            inbox,
            home: config.home.clone(),
            database: config.database.clone(),
            settings: config.settings.clone(),
            unlogged: watch::Sender::default(),
        };
        let spec = ChildSpec::actor_with_inbox(name, &handle.inbox, move |cx| {
            cx.spawn(beat(heartbeat.clone(), report.clone()));
            cx.spawn(follow_limits(config.database.clone(), config.settings.clone()));
            ServerActor::new(config.clone(), report.clone(), cx)
        });
        (handle, spec.never_give_up())
    }

    pub fn report(&self) -> watch::Receiver<Report> {
        self.report.clone()
    }

    /// The latest report. A blocked actor can neither check its server nor follow the ledger, so
    /// its replica does not count as serving. Its promise still holds.
    pub fn current_report(&self) -> Report {
        let report = self.report.borrow().clone();
        let is_blocked = self.heartbeat.borrow().elapsed() > rung_sched::stretch(BLOCKED_AFTER);
        if is_blocked { Report { doing: Doing::Changes, ..report } } else { report }
    }

    /// Handles a request of the coordinator. A report never waits for the actor.
    ///
    /// # Errors
    /// When the replica has no usable data or its server does not respond. It may be sealed anyway.
    pub async fn answer(&self, question: Question) -> Result<Answer, RequestError> {
        if question == Question::VerifyFiles {
            self.home.verify_files().await?;
        }
        if matches!(question, Question::Report | Question::VerifyFiles) {
            self.report.has_changed().map_err(|_| RequestError::NotRunning)?;
            self.last_report.send_replace(Instant::now());
            return Ok(Answer::Report(self.current_report()));
        }
        if matches!(question, Question::StepDown { .. }) && self.must_stay().await {
            return Ok(Answer::Stays);
        }
        let call =
            self.inbox.call(|reply| ServerMessage::Request(question, reply), REQUEST_TIMEOUT);
        let answer = call.await.map_err(RequestError::no_response)??;
        if answer == Answer::Stays {
            self.unlogged.send_modify(|status| status.has_failed = true);
        }
        if let Question::Seal { lease, .. } = question {
            // Later reports show the seal, and renew no lease.
            let expires = *self.last_report.borrow() + lease.min(REQUEST_TIMEOUT);
            sleep_until(expires).await;
        }
        Ok(answer)
    }
}

/// Proves that the actor's thread is running.
async fn beat(heartbeat: watch::Sender<Instant>, report: watch::Sender<Report>) {
    loop {
        let previous = heartbeat.send_replace(Instant::now());
        if previous.elapsed() > BLOCKED_AFTER {
            // Watchers may have seen the replica as blocked.
            report.send_modify(|_| {});
        }
        rung_sched::tick(HEARTBEAT_INTERVAL).await;
    }
}

enum ServerMessage {
    Request(Question, Reply<Result<Answer, Problem>>),
    /// The reply is whether the unlogged tables were replicated.
    Retire(Reply<bool>),
    LedgerChanged,
    Reverted,
    Retry,
    /// The activity with this start time has failed, or was canceled.
    ActivityEnded(Instant, Option<Problem>),
}

struct Activity {
    began: Instant,
    /// Dropped to cancel the activity.
    cancel: Option<oneshot::Sender<()>>,
    returned: oneshot::Receiver<Box<Life>>,
}

struct ServerActor {
    reversions: watch::Receiver<Reversions>,
    ledger: watch::Receiver<Ledger>,
    /// `None` while `activity` has it.
    life: Option<Box<Life>>,
    activity: Option<Activity>,
    retry: Timer,
    retry_delay: Duration,
}

impl ServerActor {
    fn new(
        mut config: ServerConfig,
        report: watch::Sender<Report>,
        cx: &Context<ServerMessage>,
    ) -> Self {
        // A database that has served is never initialized again, even if its files are gone.
        config.create = config.create.filter(|_| report.borrow().position == 0);
        cx.watch(config.ledger.clone(), || ServerMessage::LedgerChanged);
        cx.watch(config.reversions.clone(), || ServerMessage::Reverted);
        if let Some((period, rate)) = config.scrub {
            cx.spawn(crate::failover::life::scrub(config.home.clone(), period, rate));
        }
        Self {
            ledger: config.ledger.clone(),
            reversions: config.reversions.clone(),
            life: Some(Box::new(Life::new(config, report))),
            activity: None,
            retry: cx.timer(|| ServerMessage::Retry),
            retry_delay: MIN_RETRY_DELAY,
        }
    }

    /// Cancels the running activity, if there is one.
    async fn interrupt(&mut self) -> Result<&mut Life, Problem> {
        if let Some(activity) = &mut self.activity {
            activity.cancel = None;
            self.life = (&mut activity.returned).await.ok();
            self.activity = None;
        }
        self.life
            .as_deref_mut()
            .ok_or_else(|| Problem::Unexpected("the task that manages the server panicked".into()))
    }

    /// Starts the activity that the current ledger calls for, unless one is running.
    fn resume(&mut self, cx: &Context<ServerMessage>) {
        let Some(mut life) = self.life.take() else { return };
        self.retry.cancel();
        let (ledger, began) = (self.ledger.borrow_and_update().clone(), Instant::now());
        let ((cancel, canceled), (give_back, returned)) = (oneshot::channel(), oneshot::channel());
        self.activity = Some(Activity { began, cancel: Some(cancel), returned });
        cx.pipe(async move {
            let problem = tokio::select! {
                biased;
                _ = canceled => None,
                problem = life.act(&ledger) => Some(problem),
            };
            let _ = give_back.send(life);
            ServerMessage::ActivityEnded(began, problem)
        });
    }
}

impl Actor for ServerActor {
    type Message = ServerMessage;

    /// Enough to escalate from a fast shutdown to SIGKILL.
    const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

    async fn started(&mut self, cx: &Context<ServerMessage>) -> TaskResult {
        self.resume(cx);
        Ok(())
    }

    async fn handle(&mut self, message: ServerMessage, cx: &Context<ServerMessage>) -> TaskResult {
        match message {
            // Requests that timed out in the inbox must not delay the current one.
            ServerMessage::Request(_, reply) if reply.is_abandoned() => {}
            ServerMessage::Request(question, reply) => {
                let ledger = self.ledger.borrow().clone();
                let life = self.interrupt().await?;
                reply.send(match question {
                    Question::Report | Question::VerifyFiles => Ok(Answer::Report(life.report())),
                    Question::Seal { term, .. } => life.seal(term, &ledger).await,
                    Question::StepDown { term } => life.step_down(term).await,
                });
                self.resume(cx);
            }
            ServerMessage::Retire(reply) => {
                reply.send(self.interrupt().await?.retire().await);
                self.resume(cx);
            }
            // The running activity began with this ledger.
            ServerMessage::LedgerChanged if !self.ledger.has_changed().unwrap_or(false) => {}
            ServerMessage::Reverted if self.reversions.borrow().own.is_none() => {}
            ServerMessage::LedgerChanged | ServerMessage::Reverted => {
                self.interrupt().await?;
                self.retry_delay = MIN_RETRY_DELAY;
                self.resume(cx);
            }
            ServerMessage::Retry => self.resume(cx),
            ServerMessage::ActivityEnded(began, Some(problem))
                if self.activity.as_ref().is_some_and(|current| current.began == began) =>
            {
                self.interrupt().await?.complain(problem);
                self.retry_delay = match began.elapsed() > STABLE_AFTER {
                    true => MIN_RETRY_DELAY,
                    false => (self.retry_delay * 2).min(MAX_RETRY_DELAY),
                };
                self.retry.set(self.retry_delay);
            }
            ServerMessage::ActivityEnded(..) => {}
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<ServerMessage>) {
        if let Ok(life) = self.interrupt().await {
            life.shut_down().await;
        }
    }
}
