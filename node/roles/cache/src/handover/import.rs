//! The new owner's side of a handover: a barrier with all other nodes, then pulls.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_cache::Key;
use rung_proto::NodeId;
use rung_resp::slot;
use rung_transport::{MeshStream, abort_code};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use super::batch;
use super::messages::{Keys, Pull, Request, Response, Status};
use crate::app::{App, Shared, State};
use crate::directory::{Directory, Scope, Slots, Version};
use crate::peers::{self, CODE_REFUSED, Purpose};

/// How long a node without the role may fail to respond before its keys count as lost.
const FENCE_AFTER: Duration = Duration::from_secs(5);
/// A batch whose response does not arrive is lost, so this is generous.
const PULL_TIMEOUT: Duration = Duration::from_secs(60);
const FIRST_RETRY: Duration = Duration::from_millis(2);
const POLL: Duration = Duration::from_millis(50);

/// Starts the task that imports an app's keys, unless it is running or has nothing to do.
pub fn start(shared: &Arc<Shared>, app: &Arc<App>, runtime: &Handle) {
    let mut state = app.lock();
    if state.handover.is_importing && !std::mem::replace(&mut state.handover.has_task, true) {
        let span = tracing::info_span!("handover", role = "cache", app = app.name);
        runtime.spawn(run(Arc::clone(shared), Arc::clone(app)).instrument(span));
    }
}

/// Ends when the import for the newest directory has finished.
async fn run(shared: Arc<Shared>, app: Arc<App>) {
    while let Some(import) = Import::next(&shared, &app) {
        // An import that is superseded leaves its remaining work to the next one.
        let _ = Arc::new(import).run().await;
    }
}

/// The directory has changed, or the app was removed.
struct Superseded;

/// The import for one directory.
struct Import {
    shared: Arc<Shared>,
    app: Arc<App>,
    directory: Arc<Directory>,
    version: Version,
    scope: Scope,
}

/// Another node, as seen by an import.
struct Source {
    node: NodeId,
    remote_dc: Option<String>,
    /// A member of the directory is awaited until the control state removes it.
    is_member: bool,
    stream: Option<MeshStream>,
    cursor: u32,
    discard: bool,
}

impl Import {
    fn next(shared: &Arc<Shared>, app: &Arc<App>) -> Option<Self> {
        let exists = shared.app(&app.name).is_some_and(|it| Arc::ptr_eq(&it, app));
        let mut state = app.lock();
        state.handover.pulling = None;
        state.handover.has_task = exists && state.handover.is_importing;
        Some(Self {
            shared: Arc::clone(shared),
            app: Arc::clone(app),
            directory: Arc::clone(&state.directory),
            version: state.directory.version().filter(|_| state.handover.has_task)?,
            scope: state.scope,
        })
    }

    /// Changes the app's state, provided that it still has this import's directory.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> Result<T, Superseded> {
        let exists = self.shared.app(&self.app.name).is_some_and(|it| Arc::ptr_eq(&it, &self.app));
        let mut state = self.app.lock();
        let is_current = Arc::ptr_eq(&state.directory, &self.directory);
        (exists && is_current && state.scope == self.scope)
            .then(|| change(&mut state))
            .ok_or(Superseded)
    }

    async fn run(self: Arc<Self>) -> Result<(), Superseded> {
        let statuses = tokio::select! {
            statuses = self.barrier() => statuses?,
            superseded = self.until_superseded() => return Err(superseded),
        };
        let (mut sources, missing) = self.update(|state| self.begin(state, statuses))?;
        let missing = Arc::new(missing);
        while !sources.is_empty() {
            let wanted = self.update(|state| {
                state.handover.pulling = Some(Arc::clone(&self.directory));
                state.handover.wanted.clone()
            })?;
            let names: Vec<Bytes> = wanted.iter().map(|it| Bytes::copy_from_slice(it)).collect();
            let mut pulls = JoinSet::new();
            for source in sources {
                let pull = Arc::clone(&self).pull(source, names.clone(), Arc::clone(&missing));
                pulls.spawn(pull.in_current_span());
            }
            // No pull is cancelled: its keys have left their node already.
            let results: Result<Vec<_>, _> = pulls.join_all().await.into_iter().collect();
            sources = results?.into_iter().flatten().collect();
            self.update(|state| {
                state.handover.wanted.retain(|name| !wanted.contains(name));
                state.handover.fetched.extend(wanted);
                state.handover.progress.send_replace(());
            })?;
        }
        self.update(|state| {
            let handover = &mut state.handover;
            handover.ready = self.directory.slots_here().clone();
            handover.is_importing = false;
            (handover.wanted, handover.fetched) = Default::default();
            handover.note_exports(&self.directory);
        })
    }

    async fn until_superseded(&self) -> Superseded {
        while self.update(|_| ()).is_ok() {
            sleep(POLL).await;
        }
        Superseded
    }

    /// Collects the status of every node that may have keys of the app; `None` for one that is
    /// unreachable.
    async fn barrier(self: &Arc<Self>) -> Result<Vec<(Source, Option<Status>)>, Superseded> {
        let everywhere = Arc::clone(&self.shared.directories.borrow().everywhere);
        let mut calls = JoinSet::new();
        for peers::Peer { node, remote_dc, .. } in self.shared.network.all_peers() {
            let is_member = self.directory.has_node(node)
                // It may still serve the app's previous home.
                || self.scope == Scope::Everywhere && everywhere.has_node(node);
            if !is_member && remote_dc.is_some() && everywhere.has_node(node) {
                // It serves the separate keys of its own data center.
                continue;
            }
            let mut source =
                Source { node, remote_dc, is_member, stream: None, cursor: 0, discard: false };
            let import = Arc::clone(self);
            calls.spawn(async move {
                match import.call(&mut source, None).await? {
                    Some(Response::Status(status)) => Ok((source, Some(status))),
                    _ => Ok((source, None)),
                }
            });
        }
        calls.join_all().await.into_iter().collect()
    }

    /// Acts on the result of the barrier. Returns the nodes to pull from, and the slots whose
    /// keys are missing here.
    fn begin(
        &self,
        state: &mut State,
        statuses: Vec<(Source, Option<Status>)>,
    ) -> (Vec<Source>, Slots) {
        let is_member = self.directory.here().is_some();
        let mut reached = Vec::new();
        for (source, status) in statuses {
            match status {
                Some(status) => {
                    status.fences.iter().for_each(|(node, index)| state.fence(*node, *index));
                    reached.push((source, status));
                }
                None if is_member => state.fence(source.node, self.version.index),
                None => {}
            }
        }
        if state.is_fenced(self.directory.local(), state.handover.valid_since) {
            if !state.keys.store.is_empty() {
                tracing::warn!("dropping stale keys: other nodes took over without this one");
            }
            state.keys.store.clear_all();
            state.handover.reset();
            state.keys.tell_of_changes();
        }
        state.handover.remote_sources = self.remote_sources(state, &reached);
        let sources = reached.into_iter().filter(|(_, status)| status.has_slots);
        let sources = sources.map(|(source, status)| {
            let is_separate = self.scope == Scope::Near
                && source.remote_dc.is_some()
                && !state.handover.remote_sources.contains(&(source.node, status.valid_since));
            let discard = is_separate || state.is_fenced(source.node, status.valid_since);
            Source { discard, ..source }
        });
        let sources = sources.collect();
        let (handover, owned) = (&mut state.handover, self.directory.slots_here());
        if is_member {
            handover.valid_since = self.version.index;
        }
        handover.present = handover.present.union(owned);
        (sources, owned.difference(&handover.ready))
    }

    /// The keys of two data centers are never merged: one inherits those of another only if it
    /// has none of its own, as when the only cache node moves there.
    fn remote_sources(
        &self,
        state: &State,
        reached: &[(Source, Status)],
    ) -> BTreeSet<(NodeId, u64)> {
        let local = || reached.iter().filter(|(source, _)| source.remote_dc.is_none());
        let remote = || {
            let remote = reached.iter().filter(|(source, _)| source.remote_dc.is_some());
            remote.filter(|(_, status)| status.has_slots)
        };
        let has_keys = !state.keys.store.is_empty() || local().any(|(_, status)| status.has_keys);
        let first_dc = remote().map(|(source, _)| &source.remote_dc).min();
        let has_begun = |id: &(NodeId, u64)| {
            state.handover.remote_sources.contains(id)
                || local().any(|(_, status)| status.remote_sources.contains(id))
        };
        let inherited = remote().filter_map(|(source, status)| {
            let id = (source.node, status.valid_since);
            (has_begun(&id) || !has_keys && Some(&source.remote_dc) == first_dc).then_some(id)
        });
        inherited.collect()
    }

    /// Pulls one batch. Returns the source if it has more.
    async fn pull(
        self: Arc<Self>,
        mut source: Source,
        names: Vec<Bytes>,
        missing: Arc<Slots>,
    ) -> Result<Option<Source>, Superseded> {
        let pull =
            Pull { names, cursor: source.cursor, discard: source.discard, reads_streams: true };
        let Some(Response::Keys(Keys { batch, cursor, scripts })) =
            self.call(&mut source, Some(pull)).await?
        else {
            tracing::warn!(node = %source.node, "a node failed before it had handed over its keys");
            return self
                .update(|state| state.fence(source.node, self.version.index))
                .map(|()| None);
        };
        // The keys are stored even if the directory has changed: their next owner pulls them.
        let mut state = self.app.lock();
        if state.scope != self.scope {
            return Err(Superseded);
        }
        let read = batch::read(&batch, |moved| {
            if missing.contains(slot(moved.name)) {
                let key = Key::new(moved.database, moved.name);
                state.keys.store.put_back(key, moved.object, moved.expiry);
            }
        });
        if read.is_none() {
            tracing::error!(node = %source.node, "a node sent malformed keys, which are lost");
        }
        scripts.iter().for_each(|script| _ = state.keys.scripts.remember(script));
        state.keys.tell_of_changes();
        Ok(cursor.map(|cursor| Source { cursor, ..source }))
    }

    /// Repeats a request until the node uses the same directory. `None` if it is unreachable.
    async fn call(
        &self,
        source: &mut Source,
        pull: Option<Pull>,
    ) -> Result<Option<Response>, Superseded> {
        let (node, limit) = (source.node, if pull.is_some() { PULL_TIMEOUT } else { FENCE_AFTER });
        let request = Request {
            from: self.directory.local(),
            version: self.version,
            is_cluster_wide: self.scope == Scope::Everywhere,
            pull,
        };
        let (mut since, mut pause) = (Instant::now(), FIRST_RETRY);
        loop {
            self.update(|_| ())?;
            if !source.is_member
                && (self.shared.network.is_down(node) || since.elapsed() >= FENCE_AFTER)
            {
                return Ok(None);
            }
            let result = tokio::select! {
                result = timeout(limit, self.exchange(source, &request)) => {
                    result.map_err(io::Error::from).flatten()
                }
                () = self.shared.network.until_down(node, POLL) => Err(io::Error::other("node is down")),
            };
            match result {
                Ok(Response::Ahead) => since = Instant::now(),
                Ok(Response::Behind) => {}
                Ok(response) => return Ok(Some(response)),
                // It runs no cache server.
                Err(error) if !source.is_member && abort_code(&error) == Some(CODE_REFUSED) => {
                    return Ok(None);
                }
                Err(error) => tracing::debug!(%node, %error, "a handover request failed"),
            }
            sleep(pause).await;
            pause = POLL.min(pause * 2);
        }
    }

    /// The stream is reused only after a complete exchange.
    async fn exchange(&self, source: &mut Source, request: &Request) -> io::Result<Response> {
        let mut stream = match source.stream.take() {
            Some(stream) => stream,
            None => {
                self.shared.network.open(source.node, &self.app.name, Purpose::Handover).await?
            }
        };
        peers::send(&mut stream, request).await?;
        let response = peers::receive(&mut stream).await?;
        source.stream = Some(stream);
        Ok(response)
    }
}

impl State {
    fn fence(&mut self, node: NodeId, index: u64) {
        let fence = self.handover.fences.entry(node).or_default();
        *fence = index.max(*fence);
    }

    fn is_fenced(&self, node: NodeId, valid_since: u64) -> bool {
        self.handover.fences.get(&node).is_some_and(|fence| *fence >= valid_since)
    }
}
