//! The engine's entry point on one node.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_api::soft::BucketStatus;
use rung_bucket::{Bucket, BucketError};
use rung_proto::{Code, Failure, encoding};
use rung_runtime::ChildSpec;
use rung_shard::Shard;
use rung_transport::{CallRefusal, IncomingCall, MeshStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::Instrument;

use crate::blob::store::unless_missing;
use crate::blob::transfer;
use crate::bucket::ReplicatedBucket;
use crate::config::{BucketSettings, FilesConfig};
use crate::protocol::{Envelope, Refusal, Reply, Request, Transfer};
use crate::replica;
use crate::state::{BucketState, Node};

type Buckets = BTreeMap<String, Arc<BucketState>>;

/// The buckets of a cluster, as one node reaches them. Clones are the same engine.
#[derive(Clone)]
pub struct Files {
    node: Arc<Node>,
    buckets: watch::Sender<Buckets>,
}

impl Files {
    /// Starts nothing and touches no file.
    pub fn new(config: FilesConfig) -> Self {
        Self { node: Arc::new(Node::new(config)), buckets: watch::Sender::default() }
    }

    /// Replaces the set of buckets, by app. It never deletes files.
    pub fn set_buckets(&self, wanted: BTreeMap<String, BucketSettings>) {
        self.buckets.send_modify(|buckets| {
            buckets.retain(|app, state| {
                wanted.get(app).is_some_and(|it| it.identity == state.identity)
            });
            for (app, settings) in wanted {
                if let Some(state) = buckets.get(&app) {
                    *state.settings.lock() = settings;
                } else {
                    let state = BucketState::new(Arc::clone(&self.node), &app, settings);
                    buckets.insert(app, Arc::new(state));
                }
            }
        });
    }

    /// An app's bucket. It works with or without a local replica, and may be created before
    /// [`Files::set_buckets`] lists the app.
    pub fn bucket(&self, app: &str) -> Arc<dyn Bucket> {
        Arc::new(ReplicatedBucket { files: self.clone(), app: app.to_owned() })
    }

    /// The status and the actor, `bucket:APP`, that repairs, scrubs and collects the blobs of a
    /// local replica. Returns `None` unless `shard` belongs to the bucket's current group.
    pub fn replica(
        &self,
        app: &str,
        shard: Shard,
    ) -> Option<(watch::Receiver<BucketStatus>, ChildSpec)> {
        let state = self.known(app).filter(|state| state.is_current(&shard))?;
        Some(replica::supervised(state, shard))
    }

    pub(crate) fn known(&self, app: &str) -> Option<Arc<BucketState>> {
        self.buckets.borrow().get(app).cloned()
    }

    /// Waits for a bucket, because nodes learn of a new one at different times.
    async fn wait_for(
        &self,
        app: &str,
        identity: Option<u64>,
        timeout: Duration,
    ) -> Option<Arc<BucketState>> {
        let find = |buckets: &Buckets| {
            buckets.get(app).filter(|state| identity.is_none_or(|it| it == state.identity)).cloned()
        };
        let mut found = find(&self.buckets.borrow());
        if found.is_none() {
            let mut buckets = self.buckets.subscribe();
            let listed = buckets.wait_for(|buckets| {
                found = find(buckets);
                found.is_some()
            });
            drop(tokio::time::timeout(timeout, listed).await);
        }
        found
    }

    pub(crate) async fn state(&self, app: &str) -> Result<Arc<BucketState>, BucketError> {
        let found = self.wait_for(app, None, self.node.config.limits.request_timeout).await;
        found.ok_or_else(|| BucketError::Unavailable(format!("app {app} has no bucket")))
    }

    /// Handles a call of the engine's mesh service, on the engine's runtime.
    pub fn serve_call(&self, call: IncomingCall) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        let files = self.clone();
        let serve = async move {
            let reply: Reply = match encoding::decode::<Envelope<Request>>(&call.body) {
                Ok(Envelope { app, identity, message }) => {
                    let timeout =
                        call.deadline.saturating_duration_since(std::time::Instant::now());
                    let span = tracing::debug_span!("bucket_call", app, from = %call.from.node);
                    match files.known(&app).filter(|state| state.identity == identity) {
                        Some(state) => state.execute(message, timeout).instrument(span).await,
                        None => Err(Refusal::retry("a replica's node does not know the bucket")),
                    }
                }
                Err(error) => Err(Refusal::retry(error)),
            };
            Bytes::from(encoding::encode(&reply))
        };
        // The mesh drops the future at the call's deadline, which aborts the task.
        let mut task = JoinSet::new();
        task.spawn_on(serve, &self.node.config.runtime);
        async move {
            let reply = task.join_next().await.and_then(Result::ok);
            reply
                .ok_or_else(|| Failure::new(Code::OutcomeUnknown, "the request was aborted").into())
        }
        .boxed()
    }

    /// Handles a stream of the engine's kind in the background.
    pub fn serve_stream(&self, header: Bytes, stream: MeshStream) {
        let files = self.clone();
        self.node.config.runtime.spawn(async move {
            let Ok(Envelope { app, identity, message }) = encoding::decode(&header) else { return };
            // A reader must be able to tell an unknown bucket from a silent node.
            let timeout = files.node.config.limits.peer_timeout / 2;
            let span = tracing::info_span!("blob_transfer", app);
            let transfer: Transfer = message;
            match files.wait_for(&app, Some(identity), timeout).await {
                Some(state) => state.serve_transfer(transfer, stream).instrument(span).await,
                None => transfer::refuse(stream).await,
            }
        });
    }

    /// The app and identity of every bucket that has a directory on this node.
    pub async fn stored_buckets(&self) -> io::Result<Vec<(String, u64)>> {
        let root = self.node.config.root.clone();
        let list = move || {
            let entries = match std::fs::read_dir(root) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let mut buckets = Vec::new();
            for entry in entries {
                let name = entry?.file_name();
                let parts = name.to_str().and_then(|name| name.rsplit_once('.'));
                buckets
                    .extend(parts.and_then(|(app, id)| Some((app.to_owned(), id.parse().ok()?))));
            }
            Ok(buckets)
        };
        self.node.blocking(list).await
    }

    /// Deletes the files of a bucket that was deleted. The caller must know that from the control
    /// state: a bucket is also absent from a state that is older than the bucket.
    pub async fn delete_blobs(&self, app: &str, identity: u64) -> io::Result<()> {
        if self.known(app).is_some_and(|state| state.identity == identity) {
            return Err(io::Error::other(format!("the bucket of {app} still exists")));
        }
        let dir = self.node.config.root.join(format!("{app}.{identity}"));
        self.node.blocking(move || unless_missing(std::fs::remove_dir_all(dir))).await
    }

    /// On a node that has left the bucket's group, deletes the blobs that every voter has. Returns
    /// whether none is left. It is safe at any time, and does nothing on a member.
    pub async fn release_blobs(&self, app: &str) -> Result<bool, BucketError> {
        replica::release(&self.state(app).await?).await
    }
}
