//! A session's streams to other nodes, which carry out commands for it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rung_net::Stream;
use rung_proto::{NodeId, encoding};
use rung_transport::Traffic;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::directory::Member;
use crate::errands::{Errands, Part};
use crate::frames;
use crate::mux::dial;
use crate::server::Shared;
use crate::session::Session;
use crate::socket::Socket;

/// Opening a stream takes no longer.
const OPEN: Duration = Duration::from_secs(2);
/// What a node is asked first.
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
/// Larger buffers are freed after use.
const RETAINED: usize = 256 * 1024;

/// Sent in place of a reply while a command waits for keys that are on their way.
pub const KEEPALIVE: &[u8] = b"?\r\n";
/// How often a node that has lost the role is checked for failure while a reply is due.
const POLL: Duration = Duration::from_millis(20);

/// What a stream carries, other than commands. Used from format 8 on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Handover,
    Subscribers,
    /// The multiplexed sessions of many clients, from format 14 on.
    Sessions,
}

/// What a stream begins with.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    pub app: String,
    /// Since when the node that is asked has its keys.
    pub epoch: u64,
    /// The version in which it replies.
    pub protocol: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<Purpose>,
    /// The node and the ID of the client whose commands follow, for CLIENT UNBLOCK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<(NodeId, u64)>,
}

impl Header {
    pub fn read(bytes: &[u8]) -> Option<Self> {
        encoding::decode(bytes).ok()
    }
}

struct Link {
    stream: Socket,
    /// Replies that nobody has taken yet.
    input: BytesMut,
}

/// See the [module](self).
pub struct Links {
    shared: Arc<Shared>,
    all: BTreeMap<Member, Link>,
}

fn gone(what: &str) -> io::Error {
    io::Error::other(format!("the node that owns the keys {what}"))
}

impl Links {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { shared, all: BTreeMap::new() }
    }

    /// Opens a stream to a node that answers. One that has died a moment ago is sent nothing of
    /// which nobody would know whether it was done.
    pub async fn open(&mut self, session: &Session, member: Member) -> io::Result<()> {
        let (Some(peers), Some(app)) = (&self.shared.peers, &session.app) else {
            return Err(gone("cannot be reached without a mesh"));
        };
        let protocol = session.reply.protocol;
        let (app, client) = (app.name.clone(), Some((session.directory.local(), session.id)));
        let header = Header { app, epoch: member.epoch, protocol, purpose: None, client };
        let mut input = BytesMut::new();
        let answers = async {
            let mut stream = if peers.format() >= dial::SINCE_FORMAT {
                Socket::Channel(dial::open(&self.shared, member.node, &header)?)
            } else {
                let traffic = Traffic::sessions(&header.app);
                let stream = self.shared.open_with(traffic, member.node, &header, OPEN).await?;
                Socket::Stream(Stream::Mesh(stream))
            };
            stream.write_all(PING, None).await?;
            while frames::end(&input, 0).is_none() {
                if stream.read_buf(&mut input).await? == 0 {
                    return Err(gone("closed the stream"));
                }
            }
            Ok(stream)
        };
        let mut directories = self.shared.directories.subscribe();
        let stream = tokio::select! {
            answered = timeout(OPEN, answers) => {
                // The link may lead to a process that has died.
                answered.inspect_err(|_| self.shared.dialed.retire(&header.app, member.node))??
            }
            _ = directories.wait_for(|all| !all.has(member)) => {
                return Err(gone("is no longer a cache member"));
            }
        };
        input.clear();
        self.all.insert(member, Link { stream, input });
        Ok(())
    }

    /// Closes the streams that the session no longer uses.
    #[inline]
    pub fn prune(&mut self, errands: &Errands) {
        if !self.all.is_empty() {
            self.all.retain(|member, _| errands.outboxes.contains_key(member));
        }
    }

    /// Sends everything that nodes are asked.
    pub async fn send(&mut self, errands: &mut Errands) -> io::Result<()> {
        for (member, outbox) in &mut errands.outboxes {
            if outbox.bytes.is_empty() {
                continue;
            }
            let link = self.all.get_mut(member).ok_or_else(|| gone("is not connected"))?;
            let sent = link.stream.try_write(&outbox.bytes)?;
            if sent < outbox.bytes.len() {
                let rest = link.stream.write_all(&outbox.bytes[sent..], Some(&mut link.input));
                timeout(self.shared.limits.peer, rest).await??;
            }
            outbox.bytes.clear();
            outbox.bytes.shrink_to(RETAINED);
        }
        Ok(())
    }

    /// The replies that an errand is made of. Without patience, they may take for ever.
    pub async fn replies(
        &mut self,
        errands: &mut Errands,
        parts: Vec<Part>,
        patience: Option<Duration>,
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut replies = Vec::with_capacity(parts.len());
        for part in parts {
            match part {
                Part::Said(reply) => replies.push(reply),
                Part::From(member) => loop {
                    let reply = self.next(errands, member);
                    let reply = match patience {
                        Some(patience) => timeout(patience, reply).await??,
                        None => reply.await?,
                    };
                    if reply != KEEPALIVE {
                        break replies.push(reply);
                    }
                },
            }
        }
        Ok(replies)
    }

    /// The next reply of a node that somebody wants, or a keepalive.
    async fn next(&mut self, errands: &mut Errands, member: Member) -> io::Result<Vec<u8>> {
        let outbox =
            errands.outboxes.get_mut(&member).ok_or_else(|| gone("has no pending request"))?;
        let link = self.all.get_mut(&member).ok_or_else(|| gone("is not connected"))?;
        let mut directories = self.shared.directories.subscribe();
        loop {
            if let Some(end) = frames::end(&link.input, 0) {
                let reply = link.input[..end].to_vec();
                link.input.advance(end);
                if end > RETAINED && link.input.is_empty() {
                    link.input = BytesMut::new();
                }
                if reply == KEEPALIVE || outbox.expected.pop_front().unwrap_or(true) {
                    return Ok(reply);
                }
                continue;
            }
            let has_left = !directories.borrow_and_update().has(member);
            tokio::select! {
                biased;
                read = link.stream.read_buf(&mut link.input) => {
                    if read? == 0 {
                        return Err(gone("closed the stream"));
                    }
                }
                Ok(()) = directories.changed() => {}
                // A node that has left still replies, unless it has died or cannot relay.
                () = async { tokio::time::sleep(POLL).await }, if has_left => {
                    if outbox.version.is_none() || self.shared.is_down(member.node) {
                        return Err(gone("is no longer a cache member"));
                    }
                }
            }
        }
    }
}
