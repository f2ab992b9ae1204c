//! Gives keys to the nodes that have them from now on.
//!
//! Only clusters of formats 6 and 7 move keys this way; see [`crate::handover`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rung_cache::{Expiry, Key, Object};
use rung_resp::{OwnKey, Partition, frames, write_request};
use rung_transport::{MeshStream, Traffic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::app::{App, Shared, arrivals};
use crate::directory::{Directory, Member};
use crate::peers::Header;

/// Bytes that are sent before their replies are awaited.
const BATCH: usize = 256 * 1024;
/// A node that is slower gets no more keys.
const PATIENCE: Duration = Duration::from_secs(2);

/// Keys of one app on their way. What cannot be given away is lost, as when a node dies.
pub struct Mover<'a> {
    pub shared: &'a Shared,
    /// Where streams are served.
    pub runtime: &'a Handle,
    pub app: &'a str,
    /// Which nodes had the keys before: [`Directory::number`].
    pub from: u64,
    pub directory: Arc<Directory>,
    pub links: BTreeMap<Member, Link>,
}

/// To one node.
#[derive(Default)]
pub struct Link {
    stream: Option<MeshStream>,
    waiting: Vec<u8>,
    keys: usize,
    has_failed: bool,
}

impl Mover<'_> {
    /// Sends a key to the node that has it, soon.
    pub fn send(&mut self, (database, name): &OwnKey, object: &Object, expiry: Expiry) {
        let owner = usize::from(self.directory.member_of(name));
        let Some(member) = self.directory.members().get(owner).copied() else { return };
        let link = self.links.entry(member).or_default();
        // The node may be of a version without streams.
        if link.has_failed || matches!(object, Object::Stream(_)) {
            return;
        }
        let said = arrivals::say(self.from, Key::new(*database, name), object, expiry);
        write_request(&mut link.waiting, said.args().from(0));
        link.keys += 1;
        if link.waiting.len() >= BATCH {
            self.flush(member);
        }
    }

    /// Sends what waits.
    pub fn end(mut self) {
        let members: Vec<Member> = self.links.keys().copied().collect();
        members.into_iter().for_each(|member| self.flush(member));
    }

    fn flush(&mut self, member: Member) {
        let Some(link) = self.links.get_mut(&member) else { return };
        if self.shared.hurries.load(Ordering::Relaxed) {
            link.has_failed = true;
        }
        if link.has_failed || link.keys == 0 {
            return;
        }
        let given = self
            .runtime
            .block_on(async { timeout(PATIENCE, give(self.shared, self.app, member, link)).await });
        if let Err(error) = given.map_err(io::Error::from).flatten() {
            tracing::info!(role = "cache", app = self.app, node = %member.node, %error,
                "keys were lost in the transfer to their new node");
            link.has_failed = true;
        }
        link.waiting.clear();
        link.keys = 0;
    }
}

/// Removes keys that other nodes have, and gives them to these, if there is a way.
pub fn leave_to_others(app: &App, directory: &Directory, mut mover: Option<Mover>) {
    let mut from = (!directory.is_all_here()).then_some(0);
    // A step at a time, so that clients hardly notice.
    while let Some(tag) = from {
        let mut state = app.lock();
        let (keys, next) = state.keys.store.scan(tag, 0);
        let keys = keys.filter(|key| !directory.is_here(key.name));
        let keys: Vec<OwnKey> = keys.map(|key| (key.database, key.name.into())).collect();
        let taken = keys.into_iter().filter_map(|key| {
            let (object, expiry) = state.keys.store.take(Key::new(key.0, &key.1))?;
            Some((key, object, expiry))
        });
        let taken: Vec<(OwnKey, Object, Expiry)> = taken.collect();
        state.keys.tell_of_changes();
        drop(state);
        if let Some(mover) = &mut mover {
            taken.iter().for_each(|(key, object, expiry)| mover.send(key, object, *expiry));
        }
        from = next;
    }
    if let Some(mover) = mover {
        mover.end();
    }
}

async fn give(shared: &Shared, app: &str, member: Member, link: &mut Link) -> io::Result<()> {
    let stream = match &mut link.stream {
        Some(stream) => stream,
        None => {
            let (app, epoch) = (app.to_owned(), member.epoch);
            let header = Header { app, epoch, protocol: 2, purpose: None, client: None };
            let traffic = Traffic::bulk(&header.app);
            link.stream
                .insert(shared.network.open_with(traffic, member.node, &header, PATIENCE).await?)
        }
    };
    stream.write_all(&link.waiting).await?;
    let mut replies = BytesMut::new();
    for _ in 0..link.keys {
        let end = loop {
            match frames::end(&replies, 0) {
                Some(end) => break end,
                None if stream.read_buf(&mut replies).await? == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {}
            }
        };
        if frames::is_error(&replies[..end]) {
            return Err(io::Error::other(String::from_utf8_lossy(&replies[..end]).into_owned()));
        }
        replies.advance(end);
    }
    Ok(())
}
