//! The hooks of sessions for a key space whose effects are logged; see [`crate::Primary`].

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rung_cache::LONGEST_KEY;
use rung_scram::Users;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::app::State;
use crate::directory::Directory;
use crate::login;
use crate::refusal::{Outcome, Refusal};
use crate::request::Args;
use crate::session::resume::Receipt;
use crate::session::{Input, Session, Step};
use crate::table::{self, Spec};

/// How far uncommitted effects may exceed the memory limit. Connections stop reading much earlier,
/// so only short commands with huge effects get here.
const MAX_BACKLOG_BYTES: usize = 256 << 20;
const DISK_FULL: &str = "MISCONF the disk of the primary is almost full, so writes are disabled";
const BACKLOGGED: &str = "TRYAGAIN too many changes are waiting to be committed";

/// A change of the script cache.
#[derive(Clone, Serialize, Deserialize)]
pub enum ScriptChange {
    Loaded(Bytes),
    Flushed,
}

/// The part of an app's state that only a [`crate::Primary`] uses.
#[derive(Default)]
pub struct Durable {
    pub receipts: Vec<Receipt>,
    pub scripts: Vec<ScriptChange>,
    pub is_disk_full: bool,
}

impl Durable {
    /// The writes of a pipeline share one receipt.
    pub(crate) fn keep_receipt(&mut self, receipt: Receipt) {
        match self.receipts.last_mut() {
            Some(last) if last.connection == receipt.connection && last.end() == receipt.offset => {
                last.output.extend(receipt.output);
                (last.input, last.checkpoint) = (receipt.input, receipt.checkpoint);
            }
            _ => self.receipts.push(receipt),
        }
    }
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
