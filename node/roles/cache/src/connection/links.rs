//! A session's streams to other nodes, which carry out commands for it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rung_resp::frames;
use tokio::time::timeout;

use crate::app::Shared;
use crate::directory::Member;
use crate::peers::Header;
use crate::session::Session;
use crate::session::errands::{Errands, Part};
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
        let (Some(_), Some(app)) = (&self.shared.network.peers, &session.app) else {
            return Err(gone("cannot be reached without a mesh"));
        };
        let protocol = session.local.reply.protocol;
        let (app, client) = (app.name.clone(), Some((session.directory.local(), session.local.id)));
        let header = Header { app, epoch: member.epoch, protocol, purpose: None, client };
        let mut input = BytesMut::new();
        let answers = async {
            let mut stream = Socket::Channel(self.shared.dialed.open(
                &self.shared.network,
                member.node,
                &header,
            )?);
            stream.write_all(PING, None).await?;
            while frames::end(&input, 0).is_none() {
                if stream.receive(&mut input).await? == 0 {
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
            let limit = self.shared.limits.peer;
            link.stream.write_within(&outbox.bytes, Some(&mut link.input), limit).await?;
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
                read = link.stream.receive(&mut link.input) => {
                    if read? == 0 {
                        return Err(gone("closed the stream"));
                    }
                }
                Ok(()) = directories.changed() => {}
                // A node that has left still replies, unless it has died or cannot relay.
                () = async { tokio::time::sleep(POLL).await }, if has_left => {
                    if outbox.version.is_none() || self.shared.network.is_down(member.node) {
                        return Err(gone("is no longer a cache member"));
                    }
                }
            }
        }
    }
}
