//! Records the history of metrics on a node, and replicates it to the other nodes.
//!
//! A few nodes, the holders, store the history of the whole cluster, and a query needs no
//! quorum. Three actors do the work: `history-sampler` samples this node and pushes the frames,
//! `history-store` owns the files, and `history-sync` pulls the frames that this node has missed.
//!
//! `docs/design/history.md` explains the design.

mod markers;
mod peers;
mod placement;
mod report;
mod sampler;
mod store;
mod sync;

use std::sync::Arc;
use std::time::Duration;

use rung_admin::prometheus::gauge;
use rung_admin::{Answer, Backend};
use rung_api::{Finding, History, HistoryQuery, Status};
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::service;
use rung_host::machine::clock::now_ms;
use rung_host::{Host, Subsystem};
use rung_proto::{Code, Failure};
use rung_runtime::{ChildSpec, Inbox, Reply};
use rung_series::Store;
use tokio::sync::watch;

use crate::report::Report;
use crate::store::StoreMessage;

const DIRECTORY: &str = "history";
/// All nodes push their samples at the same time.
const INBOX_CAPACITY: usize = rung_control_plane::state::MAX_NODES + 64;
const STORE_TIMEOUT: Duration = Duration::from_secs(8);

/// A handle to the history on a node.
#[derive(Clone)]
pub struct Recorder {
    host: Arc<Host>,
    store: Inbox<StoreMessage>,
    report: watch::Sender<Report>,
    /// The latest report of a holder, unless this node is one.
    holder_report: watch::Sender<Option<Report>>,
}

impl Recorder {
    /// # Errors
    /// When the node has one already.
    pub fn new(host: &Arc<Host>) -> Result<Self, Failure> {
        let recorder = Self {
            host: Arc::clone(host),
            store: Inbox::new(INBOX_CAPACITY),
            report: watch::Sender::default(),
            holder_report: watch::Sender::default(),
        };
        let here = recorder.clone();
        let handler = rung_runtime::service(move |call| peers::serve(here.clone(), call));
        host.serve_calls(service::HISTORY, "history", handler)?;
        Ok(recorder)
    }

    /// The actors, which sample the metrics of `node`. Their crashes never stop the node.
    pub fn spec(&self, node: Arc<dyn Backend>) -> ChildSpec {
        let actors = [store::spec(self), sampler::spec(self, node), sync::spec(self)];
        ChildSpec::group("history", actors.map(ChildSpec::never_give_up).into()).never_give_up()
    }

    /// Queries the cluster's history. If no holder responds, other nodes appear as gaps.
    ///
    /// # Errors
    /// When the query is invalid, or the store is busy.
    pub async fn query(&self, query: HistoryQuery) -> Result<History, Failure> {
        match peers::query(&self.host, &query).await {
            Some(result) => result,
            None => self.query_local(query).await,
        }
    }

    fn current_report(&self) -> Report {
        let (local, holder) = (self.report.borrow().clone(), self.holder_report.borrow().clone());
        match holder {
            Some(holder) => local.with_cluster_of(holder),
            None => local,
        }
    }

    async fn query_local(&self, query: HistoryQuery) -> Result<History, Failure> {
        let cluster = markers::cluster(&self.host.control.state());
        Ok(self.with_store(move |store| store.query(&query, &cluster, now_ms())).await??)
    }

    /// Has the store's actor run a function on a blocking thread.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let message = |reply: Reply<T>| {
            StoreMessage::Run(Box::new(move |store| {
                if !reply.is_abandoned() {
                    reply.send(work(store));
                }
            }))
        };
        self.store.call(message, STORE_TIMEOUT).await.map_err(|error| {
            Failure::new(
                Code::Overloaded,
                "the metrics history service on this node did not respond",
            )
            .because(error)
            .next("try again in a moment, or query another node")
        })
    }

    /// Stores encoded frames, and returns how many were accepted.
    async fn insert(&self, frames: Vec<bytes::Bytes>) -> Result<usize, Failure> {
        self.with_store(move |store| {
            let accepted = frames.iter().filter(|frame| match store.insert(frame, now_ms()) {
                Ok(is_accepted) => is_accepted,
                Err(error) => {
                    tracing::debug!(%error, "a frame of history was rejected");
                    false
                }
            });
            accepted.count()
        })
        .await
    }
}

impl Subsystem for Recorder {
    fn history(&self, query: &HistoryQuery) -> Option<Answer<'_, History>> {
        Some(Box::pin(self.query(query.clone())))
    }

    fn status(&self, status: &mut Status) {
        let report = self.current_report();
        for app in &mut status.apps {
            app.traffic = report.traffic.get(&app.name).cloned();
        }
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        self.current_report().findings(self.host.name(), state, view)
    }

    fn metrics(&self, out: &mut String) {
        let bytes = self.report.borrow().bytes;
        gauge(out, "rung_history_bytes", "Size of the files that hold the history of metrics.")
            .count(&[], bytes);
    }
}
