//! The hooks of sessions for a key space whose effects are logged; see [`crate::Primary`].

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use rung_cache::LONGEST_KEY;
use rung_scram::Users;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::app::State;
use crate::directory::Directory;
use crate::login;
use crate::refusal::{Outcome, Refusal};
use crate::request::Args;
use crate::session::{Input, Session, Step};
use crate::table::{self, Spec};

/// How far uncommitted effects may exceed the memory limit. Connections stop reading much earlier,
/// so only short commands with huge effects get here.
const MAX_BACKLOG_BYTES: usize = 256 << 20;
const DISK_FULL: &str = "MISCONF the disk of the primary is almost full, so writes are disabled";
const BACKLOGGED: &str = "TRYAGAIN too many changes are waiting to be committed";

/// A place in the replies of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyPosition {
    pub connection: u64,
    /// The number of bytes that precede it.
    pub offset: u64,
}

/// The reply of a write that returns data, such as a pop. It is committed with the write, so that
/// the next primary can deliver it if this one fails first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Receipt {
    pub position: ReplyPosition,
    pub reply: Vec<u8>,
}

/// The part of an app's state that only a [`crate::Primary`] uses.
#[derive(Default)]
pub struct Durable {
    pub receipts: Vec<Receipt>,
    pub is_disk_full: bool,
}

impl State {
    /// Refuses a write that the store or its log cannot take.
    #[inline]
    pub(crate) fn check_write(&self, spec: &Spec, args: Args) -> Outcome {
        let is_long = |place: usize| args.at(place).len() > LONGEST_KEY;
        if args.bytes() > LONGEST_KEY && table::key_places(spec, args).into_iter().any(is_long) {
            return Err(Refusal::text("ERR key is longer than 16384 bytes"));
        }
        let Some(durable) = &self.durable else { return Ok(()) };
        let backlog = self.store.effect_bytes().saturating_sub(self.store.config().limit);
        if durable.is_disk_full {
            Err(Refusal::text(DISK_FULL))
        } else if backlog > MAX_BACKLOG_BYTES {
            Err(Refusal::text(BACKLOGGED))
        } else {
            Ok(())
        }
    }

    /// Notes the reply of a write, unless it is only a status or a number.
    #[inline]
    pub(crate) fn keep_receipt(
        &mut self,
        spec: &Spec,
        position: Option<ReplyPosition>,
        reply: &[u8],
    ) {
        if let (Some(position), Some(durable)) = (position, &mut self.durable)
            && spec.is(table::WRITES)
            && matches!(reply.first(), Some(b'$' | b'*' | b'%' | b'~'))
        {
            durable.receipts.push(Receipt { position, reply: reply.to_vec() });
        }
    }
}

impl Session {
    /// Where the next reply starts, if the key space is durable.
    #[inline]
    pub(crate) fn reply_position(&self) -> Option<ReplyPosition> {
        let unsent = self.reply.out.len() as u64;
        self.sent.map(|sent| ReplyPosition { offset: sent.offset + unsent, ..sent })
    }
}

/// Responds to a client until it sends a valid password. Returns its app and its unprocessed
/// requests, which start with that login, or `None` if it has left.
///
/// # Errors
/// When the connection fails.
pub async fn authenticate(
    client: &mut TcpStream,
    users: impl Fn() -> Arc<Users>,
) -> io::Result<Option<(String, BytesMut)>> {
    let mut session = Session::new(0, String::new(), Arc::new(Directory::alone()));
    let mut input = Input::default();
    loop {
        let step = session.process(&mut input);
        client.write_all(&std::mem::take(&mut session.reply.out)).await?;
        match step {
            Step::Again => {}
            Step::Read => {
                input.tidy();
                input.buffer.reserve(1024);
                if client.read_buf(&mut input.buffer).await? == 0 {
                    return Ok(None);
                }
            }
            Step::Login(attempt) => match login::find_user(users(), &attempt).await {
                Some(app) => {
                    input.rewind();
                    input.tidy();
                    return Ok(Some((app, input.buffer)));
                }
                None => session.logged_in(attempt, None),
            },
            _ => return Ok(None),
        }
    }
}
