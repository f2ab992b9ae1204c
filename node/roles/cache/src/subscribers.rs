//! Exchanges subscriber counts, so that PUBLISH and PUBSUB give the same result on each node.
//!
//! A node with subscribers has a feed to every node that shares the app's channels: first all
//! of its counts, then those that change. The receiver forgets them when the stream ends.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use rung_resp::{BROADCAST, Topic};
use rung_transport::MeshStream;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::app::{App, Shared, State};
use crate::directory::Scope;
use crate::peers::{self, Purpose};

/// How long SUBSCRIBE and UNSUBSCRIBE wait for a slow node.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
struct Update {
    from: NodeId,
    counts: Vec<(Topic, usize)>,
}

/// Starts the feeds that are missing, on the current thread.
pub fn start_feeds(shared: &Arc<Shared>, app: &Arc<App>) {
    let mut state = app.lock();
    if state.directory.version().is_none() || state.keys.channels.topics().next().is_none() {
        return;
    }
    for peers::Peer { node, shares_keys, .. } in shared.network.all_peers() {
        let is_wanted =
            (shares_keys || state.scope == Scope::Everywhere) && !shared.network.is_down(node);
        if is_wanted && !state.keys.channels.subscribers.unsent.contains_key(&node) {
            let topics = state.keys.channels.topics().collect();
            state.keys.channels.subscribers.unsent.insert(node, topics);
            app.acknowledged.send_modify(|all| _ = all.insert(node, 0));
            let (shared, app) = (Arc::clone(shared), Arc::clone(app));
            tokio::spawn(async move {
                if let Err(error) = send(&shared, &app, node).await {
                    tracing::debug!(role = "cache", %node, %error, "a subscriber feed failed");
                }
                let mut state = app.lock();
                state.keys.channels.subscribers.unsent.remove(&node);
                app.acknowledged.send_modify(|all| _ = all.remove(&node));
            });
        }
    }
}

/// Waits until the other nodes know the current counts of this one.
pub async fn synchronize(shared: &Arc<Shared>, app: &Arc<App>) {
    start_feeds(shared, app);
    let change = *app.lock().keys.channels.subscribers.changes.borrow();
    let mut acknowledged = app.acknowledged.subscribe();
    let waiting = acknowledged.wait_for(|all| all.values().all(|it| *it >= change));
    // A node that is slower catches up later.
    let _ = timeout(ACK_TIMEOUT, waiting).await;
}

/// Runs one feed, until it fails or the node no longer shares the app's channels.
async fn send(shared: &Shared, app: &Arc<App>, node: NodeId) -> io::Result<()> {
    let mut stream = shared.network.open(node, &app.name, Purpose::Subscribers).await?;
    let mut changes = app.lock().keys.channels.subscribers.changes.subscribe();
    loop {
        let (update, change) = {
            let mut state = app.lock();
            let unsent = state.keys.channels.subscribers.unsent.get_mut(&node);
            let changed = unsent.map(std::mem::take).unwrap_or_default();
            let counts = changed.into_iter().map(|topic| {
                let count = state.keys.channels.local_count(&topic);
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
            () = shared.network.until_down(node, POLL) => return Ok(()),
        };
        app.acknowledged.send_modify(|all| _ = all.insert(node, change));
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
        if !exists || shared.network.is_down(node) || !shared.network.all_peers().iter().any(shares)
        {
            return;
        }
    }
}

/// Receives the feed of another node.
pub async fn receive(shared: &Shared, app: &App, mut stream: MeshStream) -> io::Result<()> {
    let id = shared.next_client();
    let first = timeout(shared.limits.peer, peers::receive::<Update>(&mut stream));
    let Update { from, mut counts } = first.await??;
    app.lock().keys.channels.reset_node(from, Some(id));
    let is_current = |state: &State| state.keys.channels.subscribers.feed_of(from) == Some(id);
    let updates = async {
        loop {
            {
                let mut state = app.lock();
                if !is_current(&state) {
                    return Ok(());
                }
                let has_prefixes = counts.iter().any(|((_, name), _)| name.starts_with(BROADCAST));
                for (topic, count) in counts {
                    state.keys.channels.set_remote_count(from, topic, count);
                }
                if has_prefixes {
                    state.keys.update_remote_prefixes();
                }
            }
            stream.write_u8(0).await?;
            counts = peers::receive::<Update>(&mut stream).await?.counts;
        }
    };
    let result = tokio::select! {
        result = updates => result,
        () = shared.network.until_down(from, POLL) => Ok(()),
    };
    let mut state = app.lock();
    if is_current(&state) {
        state.keys.channels.reset_node(from, None);
    }
    state.keys.update_remote_prefixes();
    result
}
