//! Outgoing links: one per thread, app and peer, for as long as it has a channel.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::thread::{self, ThreadId};

use parking_lot::Mutex;
use rung_proto::{NodeId, encoding};

use super::{Channel, Driver, Link};
use crate::peers::{Header, Network, Purpose};

type Key = (ThreadId, String, NodeId);

/// The links that take new channels.
#[derive(Default)]
pub struct Dialed(Mutex<HashMap<Key, Weak<Link>>>);

impl Dialed {
    /// Opens a channel without waiting for the peer. If dialing fails, the channel is closed.
    pub fn open(
        &self,
        network: &Arc<Network>,
        node: NodeId,
        header: &Header,
    ) -> io::Result<Channel> {
        let key = (thread::current().id(), header.app.clone(), node);
        let encoded = encoding::encode(header);
        let mut links = self.0.lock();
        let existing = links.get(&key).and_then(|link| link.upgrade()?.open(&encoded));
        if let Some(channel) = existing {
            return Ok(channel);
        }
        let driver = Driver::default();
        let channel = driver.link.open(&encoded).ok_or(io::ErrorKind::BrokenPipe)?;
        links.retain(|_, link| link.strong_count() > 0);
        links.insert(key, Arc::downgrade(&driver.link));
        let (network, app) = (Arc::clone(network), header.app.clone());
        tokio::spawn(async move {
            if let Err(error) = drive(&network, node, &app, driver).await {
                tracing::debug!(role = "cache", app, %node, %error, "an outgoing link failed");
            }
        });
        Ok(channel)
    }

    /// Makes this thread's next channel dial again. Open channels keep their link.
    pub fn retire(&self, app: &str, node: NodeId) {
        self.0.lock().remove(&(thread::current().id(), app.to_owned(), node));
    }
}

async fn drive(network: &Network, node: NodeId, app: &str, mut driver: Driver) -> io::Result<()> {
    let mut stream = network.open(node, app, Purpose::Sessions).await?;
    let result = poll_fn(|cx| {
        driver.receive(cx, &mut stream, |_, _| ())?;
        driver.send(cx, &mut stream)?;
        let mut state = driver.link.0.lock();
        state.is_closed = state.channels.is_empty();
        if state.is_closed { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await;
    stream.abort(0);
    result
}
