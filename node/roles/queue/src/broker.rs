//! The broker's actor, and its handle.
//!
//! The actor owns leadership: it starts a term when its replica becomes the primary, restarts a
//! term that has failed, and routes each new link. Jobs never pass through its mailbox. A term is
//! one task ([`lead`]) that reads the links in batches.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use rung_proto::format::FORMAT;
use rung_runtime::{Actor, Actors, ChildSpec, Context, Inbox, Supervisor, TaskResult, Timer};
use rung_shard::{CopyState, Shard, ShardError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tracing::Instrument;

use crate::link::{self, BrokerEnd, FromBroker, Link};
use crate::serve::lead;
use crate::status::BrokerStatus;

const INBOX_CAPACITY: usize = 64;
/// Links that may wait for a term. Further ones are closed, and their sessions retry.
const MAX_WAITING_LINKS: usize = 4096;
/// The pause after a term has failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How a broker behaves.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// Where the store's files are: publishing waits before that disk is full.
    pub dir: PathBuf,
    /// The bytes that even an empty queue leaves free there. Uploads stop at the same amount.
    pub keep_free: u64,
    /// What jobs in queues that are not durable may take, in bytes.
    pub memory: usize,
    /// The cluster's current format. The broker stores nothing that an older leader would misread.
    pub format: Arc<AtomicU32>,
}

impl BrokerConfig {
    /// For a store in that directory.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, keep_free: 512 << 20, memory: 64 << 20, format: Arc::new(FORMAT.into()) }
    }
}

/// The broker of one app's queues on one node. Clones are the same broker, and stay valid when its
/// actor restarts.
#[derive(Clone)]
pub struct Broker {
    inbox: Inbox<BrokerMessage>,
    status: watch::Receiver<BrokerStatus>,
    runtime: Handle,
    /// Set by [`Broker::start`].
    own_supervisor: Option<Supervisor>,
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker").field("inbox", &self.inbox).finish_non_exhaustive()
    }
}

impl Broker {
    /// A broker and its actor, `broker:APP`, for the caller to supervise. It leads the queues
    /// whenever `shard` is the primary replica of their store.
    pub fn supervised(
        app: &str,
        shard: Shard,
        config: BrokerConfig,
        runtime: Handle,
    ) -> (Self, ChildSpec) {
        let inbox = Inbox::new(INBOX_CAPACITY);
        let (publisher, status) = watch::channel(BrokerStatus::default());
        let actor = ChildSpec::actor_with_inbox(format!("broker:{app}"), &inbox, move |cx| {
            cx.watch(shard.state(), || BrokerMessage::Reconcile);
            cx.notify(BrokerMessage::Reconcile);
            BrokerActor {
                shard: shard.clone(),
                config: config.clone(),
                status: publisher.clone(),
                term: None,
                retry: cx.timer(|| BrokerMessage::Reconcile),
                waiting: Vec::new(),
            }
        });
        let actor = actor.never_give_up().on(runtime.clone());
        (Self { inbox, status, runtime, own_supervisor: None }, actor)
    }

    /// Starts a broker outside a node, in a supervision tree of its own.
    pub fn start(shard: Shard, config: BrokerConfig) -> Self {
        let (broker, actor) = Self::supervised("standalone", shard, config, Handle::current());
        let supervisor = Supervisor::root(Actors::new());
        supervisor.spawn(actor, drop).keep();
        Self { own_supervisor: Some(supervisor), ..broker }
    }

    /// Stops a broker from [`Broker::start`]. Its store stays open.
    pub async fn close(&self) {
        if let Some(supervisor) = &self.own_supervisor {
            supervisor.stop(STOP_TIMEOUT).await;
        }
    }

    /// The runtime of the actor. A session that runs there too wakes no other thread for a job.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// A link for a session on this node. If the node does not lead, the link reports the leader
    /// and closes.
    pub async fn connect(&self) -> Link {
        let (link, end) = Link::pair();
        self.attach(end).await;
        link
    }

    /// Serves a link that a session has opened from another node with
    /// [`link::connect`](crate::link::connect). Returns when the link closes.
    pub async fn serve_stream(
        &self,
        receive: impl AsyncRead + Unpin + Send + 'static,
        send: impl AsyncWrite + Unpin + Send + 'static,
    ) {
        let (end, transfer) = link::accept(receive, send);
        self.attach(end).await;
        transfer.await;
    }

    async fn attach(&self, end: BrokerEnd) {
        // A stopped broker drops the link, which closes it.
        let _ = self.inbox.send(BrokerMessage::Attach(end)).await;
    }

    /// The state of the queues, shortly after each change. The current value counts as seen.
    pub fn status(&self) -> watch::Receiver<BrokerStatus> {
        let mut status = self.status.clone();
        status.mark_unchanged();
        status
    }
}

enum BrokerMessage {
    /// The replica's state has changed, or the pause after a failure is over.
    Reconcile,
    /// A session has opened a link.
    Attach(BrokerEnd),
    TermEnded(Result<(), ShardError>),
}

struct BrokerActor {
    shard: Shard,
    config: BrokerConfig,
    status: watch::Sender<BrokerStatus>,
    term: Option<Term>,
    /// Set during the pause after a failed term.
    retry: Timer,
    /// Links that arrived during an election or between two terms.
    waiting: Vec<BrokerEnd>,
}

/// One period of leadership. Its task ends when the epoch does, or when a write fails.
struct Term {
    epoch: u64,
    links: mpsc::Sender<BrokerEnd>,
    task: tokio::task::AbortHandle,
}

impl Actor for BrokerActor {
    type Message = BrokerMessage;

    async fn handle(&mut self, message: BrokerMessage, cx: &Context<BrokerMessage>) -> TaskResult {
        match message {
            BrokerMessage::Attach(end) if self.waiting.len() < MAX_WAITING_LINKS => {
                self.waiting.push(end);
            }
            BrokerMessage::Attach(_) | BrokerMessage::Reconcile => {}
            BrokerMessage::TermEnded(result) => {
                self.term = None;
                self.status.send_replace(BrokerStatus::default());
                if let Err(error) = result {
                    tracing::warn!(%error, "the broker reloads its queues from the store");
                    self.retry.set(RETRY_DELAY);
                }
            }
        }
        self.reconcile(cx);
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<BrokerMessage>) {
        // The term must not publish a status after the last one.
        if let Some(term) = self.term.take() {
            term.task.abort();
            term.links.closed().await;
        }
        self.status.send_replace(BrokerStatus::default());
    }
}

impl BrokerActor {
    fn reconcile(&mut self, cx: &Context<BrokerMessage>) {
        let state = self.shard.state().borrow().clone();
        match state {
            CopyState::Primary { epoch } => {
                if self.term.is_none() && !self.retry.is_set() {
                    self.term = Some(self.start_term(epoch, cx));
                }
                if let Some(term) = self.term.as_ref().filter(|term| term.epoch == epoch) {
                    // A link that the term cannot take is closed, and its session retries.
                    self.waiting.drain(..).for_each(|end| drop(term.links.try_send(end)));
                }
            }
            // An elected replica knows in a moment whether it leads.
            CopyState::Taking { .. } => {}
            _ => {
                let leader = self.shard.group().status().borrow().leader;
                for end in self.waiting.drain(..) {
                    // The session may have closed the link.
                    let _ = end.to_session.try_send(FromBroker::NotLeader { leader });
                }
            }
        }
    }

    fn start_term(&self, epoch: u64, cx: &Context<BrokerMessage>) -> Term {
        let (links, mut opened) = mpsc::channel(MAX_WAITING_LINKS);
        let (shard, config, status) =
            (self.shard.clone(), self.config.clone(), self.status.clone());
        let term = async move {
            BrokerMessage::TermEnded(lead(&shard, epoch, &config, &mut opened, &status).await)
        };
        Term { epoch, links, task: cx.pipe(term.instrument(tracing::info_span!("term", epoch))) }
    }
}
