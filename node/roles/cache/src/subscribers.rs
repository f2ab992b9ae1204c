//! Subscriber counts of other nodes, so that PUBLISH and PUBSUB give the same result on each.
//!
//! A node with subscribers has a feed to every node that shares the app's channels: first all
//! of its counts, then those that change. The receiver forgets them when the stream ends.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_proto::NodeId;
use rung_transport::MeshStream;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::app::App;
use crate::channels::{BROADCAST, Channels};
use crate::directory::Scope;
use crate::glob::matches;
use crate::links::Purpose;
use crate::peers;
use crate::server::Shared;

/// How long SUBSCRIBE and UNSUBSCRIBE wait for a slow node.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(500);

/// A channel, or a pattern if the flag is set.
pub type Topic = (bool, Bytes);

#[derive(Serialize, Deserialize)]
struct Update {
    from: NodeId,
    counts: Vec<(Topic, usize)>,
}

struct Feed {
    changed: HashSet<Topic>,
    /// The last change that the node has confirmed.
    acknowledged: u64,
}

#[derive(Default)]
struct Counts {
    /// Distinguishes a node's current stream from an earlier one that is still closing.
    stream: u64,
    channels: HashMap<Bytes, usize>,
    patterns: HashMap<Bytes, usize>,
}

/// See the [module](self).
#[derive(Default)]
pub struct Subscribers {
    remote: BTreeMap<NodeId, Counts>,
    feeds: BTreeMap<NodeId, Feed>,
    /// The number of local changes so far.
    changes: watch::Sender<u64>,
    acknowledgements: watch::Sender<()>,
}

impl Subscribers {
    /// Notes that the local count of a channel or pattern has changed.
    pub fn changed(&mut self, name: &[u8], is_pattern: bool) {
        for feed in self.feeds.values_mut() {
            feed.changed.insert((is_pattern, Bytes::copy_from_slice(name)));
        }
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Subscribers of a channel on other nodes, without patterns.
    pub fn of_channel(&self, channel: &[u8]) -> usize {
        self.remote.values().filter_map(|counts| counts.channels.get(channel)).sum()
    }

    /// Subscriptions on other nodes that receive a message of a channel.
    pub fn receivers(&self, channel: &[u8]) -> usize {
        let patterns = self.remote.values().flat_map(|counts| &counts.patterns);
        let matching = patterns.filter(|(pattern, _)| matches(pattern, channel));
        self.of_channel(channel) + matching.map(|(_, count)| count).sum::<usize>()
    }

    pub fn channels(&self) -> impl Iterator<Item = &[u8]> {
        self.remote.values().flat_map(|counts| counts.channels.keys()).map(|name| &**name)
    }

    pub fn contains(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut nodes = self.remote.values();
        nodes.any(|it| if is_pattern { &it.patterns } else { &it.channels }.contains_key(name))
    }
}

impl Channels {
    fn set_remote_count(&mut self, node: NodeId, (is_pattern, name): Topic, count: usize) {
        self.count_if_unused(&name, is_pattern, 1);
        if let Some(known) = self.subscribers.remote.get_mut(&node) {
            let names = if is_pattern { &mut known.patterns } else { &mut known.channels };
            _ = if count == 0 { names.remove(&name) } else { names.insert(name.clone(), count) };
        }
        self.count_if_unused(&name, is_pattern, -1);
    }

    fn forget_node(&mut self, node: NodeId) {
        let old = self.subscribers.remote.remove(&node).unwrap_or_default();
        old.channels.keys().for_each(|name| self.count_if_unused(name, false, -1));
        old.patterns.keys().for_each(|name| self.count_if_unused(name, true, -1));
    }
}

/// Starts the feeds that are missing, on the current thread.
pub fn start_feeds(shared: &Arc<Shared>, app: &Arc<App>) {
    let mut state = app.lock();
    if state.directory.version().is_none() || state.channels.topics().next().is_none() {
        return;
    }
    for peers::Peer { node, shares_keys, .. } in shared.all_peers() {
        let is_wanted = (shares_keys || state.scope == Scope::Everywhere) && !shared.is_down(node);
        if is_wanted && !state.channels.subscribers.feeds.contains_key(&node) {
            let feed = Feed { changed: state.channels.topics().collect(), acknowledged: 0 };
            state.channels.subscribers.feeds.insert(node, feed);
            let (shared, app) = (Arc::clone(shared), Arc::clone(app));
            tokio::spawn(async move {
                if let Err(error) = send(&shared, &app, node).await {
                    tracing::debug!(role = "cache", %node, %error, "a subscriber feed failed");
                }
                let mut state = app.lock();
                state.channels.subscribers.feeds.remove(&node);
                state.channels.subscribers.acknowledgements.send_replace(());
            });
        }
    }
}

/// Waits until the other nodes know the current counts of this one.
pub async fn synchronize(shared: &Arc<Shared>, app: &Arc<App>) {
    start_feeds(shared, app);
    let (change, mut acknowledgements) = {
        let subscribers = &app.lock().channels.subscribers;
        let change = *subscribers.changes.borrow();
        (change, subscribers.acknowledgements.subscribe())
    };
    let is_pending = || {
        let state = app.lock();
        state.channels.subscribers.feeds.values().any(|feed| feed.acknowledged < change)
    };
    let waiting = async { while is_pending() && acknowledgements.changed().await.is_ok() {} };
    // A node that is slower catches up later.
    let _ = timeout(ACK_TIMEOUT, waiting).await;
}

/// Runs one feed, until it fails or the node no longer shares the app's channels.
async fn send(shared: &Shared, app: &Arc<App>, node: NodeId) -> io::Result<()> {
    let mut stream = shared.open(node, &app.name, Purpose::Subscribers).await?;
    let mut changes = app.lock().channels.subscribers.changes.subscribe();
    loop {
        let (update, change) = {
            let mut state = app.lock();
            let feed = state.channels.subscribers.feeds.get_mut(&node);
            let changed = feed.map(|feed| std::mem::take(&mut feed.changed)).unwrap_or_default();
            let counts = changed.into_iter().map(|topic| {
                let count = state.channels.local_count(&topic);
                (topic, count)
            });
            let update = Update { from: state.directory.local(), counts: counts.collect() };
            (update, *changes.borrow_and_update())
        };
        let exchange = async {
            peers::send(&mut stream, &update).await?;
            stream.read_u8().await
        };
        tokio::select! {
            result = timeout(shared.limits.peer, exchange) => result??,
            () = shared.until_down(node, POLL) => return Ok(()),
        };
        {
            let subscribers = &mut app.lock().channels.subscribers;
            subscribers.feeds.entry(node).and_modify(|feed| feed.acknowledged = change);
            subscribers.acknowledgements.send_replace(());
        }
        tokio::select! {
            _ = changes.changed() => {}
            closed = stream.read_u8() => return closed.map(drop),
            () = until_unwanted(shared, app, node) => return Ok(()),
        }
    }
}

async fn until_unwanted(shared: &Shared, app: &Arc<App>, node: NodeId) {
    loop {
        rung_sched::tick(POLL).await;
        let exists = shared.app(&app.name).is_some_and(|it| Arc::ptr_eq(&it, app));
        let is_wide = app.lock().scope == Scope::Everywhere;
        let shares = |peer: &peers::Peer| peer.node == node && (peer.shares_keys || is_wide);
        if !exists || shared.is_down(node) || !shared.all_peers().iter().any(shares) {
            return;
        }
    }
}

/// Receives the feed of another node.
pub async fn receive(shared: &Shared, app: &App, mut stream: MeshStream) -> io::Result<()> {
    let id = shared.next_client();
    let first = timeout(shared.limits.peer, peers::receive::<Update>(&mut stream));
    let Update { from, mut counts } = first.await??;
    let empty = Counts { stream: id, ..Counts::default() };
    {
        let mut state = app.lock();
        state.channels.forget_node(from);
        state.channels.subscribers.remote.insert(from, empty);
    }
    let is_current = |channels: &Channels| {
        channels.subscribers.remote.get(&from).is_some_and(|known| known.stream == id)
    };
    let updates = async {
        loop {
            {
                let mut state = app.lock();
                if !is_current(&state.channels) {
                    return Ok(());
                }
                let has_prefixes = counts.iter().any(|((_, name), _)| name.starts_with(BROADCAST));
                for (topic, count) in counts {
                    state.channels.set_remote_count(from, topic, count);
                }
                if has_prefixes {
                    state.update_remote_prefixes();
                }
            }
            stream.write_u8(0).await?;
            counts = peers::receive::<Update>(&mut stream).await?.counts;
        }
    };
    let result = tokio::select! {
        result = updates => result,
        () = shared.until_down(from, POLL) => Ok(()),
    };
    let mut state = app.lock();
    if is_current(&state.channels) {
        state.channels.forget_node(from);
    }
    state.update_remote_prefixes();
    result
}
