//! The broker as its node sees it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use rung_proto::format::FORMAT;
use rung_shard::{CopyState, Shard};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinHandle;

use crate::link::{self, BrokerEnd, FromBroker, Link};
use crate::serve::{Links, lead};
use crate::status::BrokerStatus;

/// How a broker behaves.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// Where the store's files are: publishing waits before that disk is full.
    pub dir: PathBuf,
    /// So much is kept free there, in bytes.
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

/// The broker of one app's queues on one node. Clones are the same.
#[derive(Clone, Debug)]
pub struct Broker {
    links: mpsc::Sender<BrokerEnd>,
    status: watch::Receiver<BrokerStatus>,
    task: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// After something failed it is tried again so much later.
const AGAIN: Duration = Duration::from_millis(200);

impl Broker {
    /// Leads the queues whenever this copy of their store is the primary.
    pub fn start(shard: Shard, config: BrokerConfig) -> Self {
        let (links, opened) = mpsc::channel(64);
        let (told, status) = watch::channel(BrokerStatus::default());
        let task = tokio::spawn(run(shard, config, opened, told));
        Self { links, status, task: Arc::new(Mutex::new(Some(task))) }
    }

    /// A link for a session on this node. If the node does not lead, the link says who does
    /// and ends.
    pub async fn connect(&self) -> Link {
        let (link, end) = Link::pair();
        // A broker that was closed lets the link end at once.
        let _ = self.links.send(end).await;
        link
    }

    /// Serves a link that a session has opened from another node, with
    /// [`link::connect`](crate::link::connect) at its end.
    pub async fn serve_stream(
        &self,
        receive: impl AsyncRead + Unpin + Send + 'static,
        send: impl AsyncWrite + Unpin + Send + 'static,
    ) {
        // A broker that was closed lets the link end at once.
        let _ = self.links.send(link::accept(receive, send)).await;
    }

    /// How the queues are, a moment after each change. What they are now is no news.
    pub fn status(&self) -> watch::Receiver<BrokerStatus> {
        let mut status = self.status.clone();
        status.mark_unchanged();
        status
    }

    /// Ends the broker. Its store stays open.
    pub async fn close(&self) {
        let task = self.task.lock().await.take();
        if let Some(task) = task {
            task.abort();
            // It was aborted, which is what is wanted.
            let _ = task.await;
        }
    }
}

async fn run(
    shard: Shard,
    config: BrokerConfig,
    mut links: Links,
    status: watch::Sender<BrokerStatus>,
) {
    let mut state = shard.state();
    loop {
        let now = state.borrow_and_update().clone();
        if let CopyState::Primary { epoch } = now {
            let led = lead(&shard, epoch, &config, &mut links, &status).await;
            status.send_replace(BrokerStatus::default());
            if let Err(error) = led {
                tracing::warn!(%error, "the broker of queues begins anew");
                tokio::time::sleep(AGAIN).await;
            }
            continue;
        }
        // Who was elected will know in a moment whether it leads: links wait for that.
        let is_decided = !matches!(now, CopyState::Taking { .. });
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            end = links.recv(), if is_decided => match end {
                Some(end) => {
                    let leader = shard.group().status().borrow().leader;
                    // The session may have gone.
                    let _ = end.to_session.try_send(FromBroker::NotLeader { leader });
                }
                None => return,
            },
        }
    }
}
