//! Requests that need not reach a server, since somebody got the answer a moment ago.
//!
//! A statement says itself for how long that holds. Its request and its answer are taken as
//! they are on the wire, so nothing of them has to be understood.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rung_db_wire::statistics::Completed;
use rung_postgres::wire::{HEADER, header, split};
use rung_proto::trace::TraceId;
use tokio::sync::Notify;

use crate::protocol::catalog::Catalog;
use crate::protocol::classifier::{Effects, Uses, traces};
use crate::protocol::memory::Memory;
use crate::protocol::memory::timing::SlowRequest;

/// The longest answer that is kept, in bytes.
const LONGEST: usize = 256 * 1024;

/// Keeps the answer to a request. Whoever gets it may ask the server; others wait until it is
/// used or dropped.
pub type Keep = Box<dyn FnOnce(Bytes) + Send>;

/// Whether no code in this catalog can have changed the state on which a result depends.
pub type IsStateKnown<'a> = dyn Fn(&Catalog) -> bool + Sync + 'a;

/// What there is for a request.
pub enum Found {
    Answer(Bytes),
    Nothing(Keep),
    /// The response must not be cached.
    Bypass,
}

/// Where answers are kept.
pub trait Shelf: Send + Sync {
    /// For how long the answer to a statement may be kept, if it says so.
    fn time(&self, statement: &[u8]) -> Option<Duration>;

    /// The answer to a request, which is all that it depends on but the data.
    fn find<'a>(
        &'a self,
        request: Vec<u8>,
        time: Duration,
        is_known: &'a IsStateKnown<'a>,
    ) -> BoxFuture<'a, Found>;

    /// A statement that belongs to a trace was answered by the server.
    fn tell(&self, trace: TraceId, text: &str, since: Instant);

    /// Counts statements that the server has completed, and that have failed.
    fn count(&self, completed: Completed);

    /// Requests that take this long are passed to [`Self::log_slow`].
    fn slow_threshold(&self) -> Option<Duration>;

    fn log_slow(&self, request: SlowRequest);

    /// Whether the client's queries may run on replicas.
    fn routes_reads(&self) -> bool {
        false
    }
}

/// An answer that is on its way to a client, and is to be kept.
struct Heard {
    bytes: BytesMut,
    /// So much of it was looked at.
    read: usize,
    keep: Keep,
}

/// See the [module](self).
#[derive(Default)]
pub struct Spared {
    shelf: Option<Arc<dyn Shelf>>,
    /// For the client, in place of what the server would have said.
    answer: Mutex<Option<Bytes>>,
    is_there: Notify,
    heard: Mutex<Option<Heard>>,
}

impl Spared {
    pub fn new(shelf: Arc<dyn Shelf>) -> Self {
        Self { shelf: Some(shelf), ..Self::default() }
    }

    pub fn tell(&self, trace: TraceId, text: &str, since: Instant) {
        if let Some(shelf) = &self.shelf {
            shelf.tell(trace, text, since);
        }
    }

    pub fn count(&self, memory: &mut Memory) {
        let completed = std::mem::take(&mut memory.ended);
        if let Some(shelf) = self.shelf.as_ref().filter(|_| completed.statements > 0) {
            shelf.count(completed);
        }
        if let Some((shelf, request)) = self.shelf.as_ref().zip(memory.timing.slow.take()) {
            shelf.log_slow(request);
        }
    }

    pub fn routes_reads(&self) -> bool {
        self.shelf.as_ref().is_some_and(|shelf| shelf.routes_reads())
    }

    /// Takes the first request of what a client says if it is answered from here. If not, the
    /// server's answer may be kept.
    pub async fn take(&self, said: &mut BytesMut, memory: &Mutex<Memory>) -> bool {
        let Some(shelf) = &self.shelf else { return false };
        let memory = || memory.lock();
        let asked = {
            let memory = memory();
            let request = memory.may_be_told().then(|| request(said, &memory)).flatten();
            request.and_then(|(length, statement)| {
                // A cached response would skip what the statement does to its session.
                let time = shelf.time(statement).filter(|_| traces(statement).is_empty())?;
                let mut all = said[..length].to_vec();
                // Of a prepared one, the request has the name alone.
                all.extend_from_slice(statement);
                memory.add_settings(&mut all);
                Some((length, all, time, Uses::of(statement)))
            })
        };
        let Some((length, all, time, uses)) = asked else { return false };
        let changes = Effects::SETTING | Effects::SESSION;
        let is_known =
            |it: &Catalog| !it.effects(&uses).has_any(changes) && !memory().may_have(changes, it);
        match shelf.find(all, time, &is_known).await {
            Found::Answer(answer) => {
                said.advance(length);
                // The client is owed it, like what a server has said.
                memory().is_telling = true;
                *self.answer.lock() = Some(answer);
                self.is_there.notify_one();
                true
            }
            Found::Nothing(keep) => {
                *self.heard.lock() = Some(Heard { bytes: BytesMut::new(), read: 0, keep });
                false
            }
            Found::Bypass => false,
        }
    }

    /// The next answer from here. It ends with the status of a transaction.
    pub async fn next(&self) -> Bytes {
        loop {
            let answer = self.answer.lock().take();
            match answer {
                Some(answer) => return answer,
                None => self.is_there.notified().await,
            }
        }
    }

    /// Notes what a server has told the client.
    pub fn hear(&self, bytes: &[u8]) {
        let mut slot = self.heard.lock();
        let Some(heard) = slot.as_mut() else { return };
        heard.bytes.extend_from_slice(bytes);
        match end(&heard.bytes, &mut heard.read) {
            Ok(None) if heard.bytes.len() <= LONGEST => {}
            Ok(Some(length)) => {
                if let Some(Heard { mut bytes, keep, .. }) = slot.take() {
                    keep(bytes.split_to(length).freeze());
                }
            }
            _ => *slot = None,
        }
    }

    /// The server says no more.
    pub fn end(&self) {
        *self.heard.lock() = None;
    }
}

/// The length of the request that the bytes begin with and its statement, if all of it is
/// there and it executes one.
fn request<'a>(said: &'a [u8], memory: &'a Memory) -> Option<(usize, &'a [u8])> {
    let (mut length, mut statement, mut is_executed) = (0, None, false);
    loop {
        let (kind, size) = header(&said[length..]).ok()??;
        let is_first = length == 0;
        let body = said.get(length + HEADER..length + HEADER + size)?;
        length += HEADER + size;
        match kind {
            b'Q' if is_first => return Some((length, body.strip_suffix(&[0])?)),
            // A named one would be missing afterwards.
            b'P' if is_first && body.first() == Some(&0) => statement = Some(split(&body[1..]).0),
            b'B' if !is_executed => {
                let (portal, rest) = split(body);
                let prepared = || memory.statement(split(rest).0);
                statement = statement.or_else(prepared).filter(|_| portal.is_empty());
            }
            b'D' if !is_executed => {}
            b'E' if !is_executed => is_executed = true,
            b'S' => return statement.filter(|_| is_executed).map(|it| (length, it)),
            _ => return None,
        }
    }
}

/// The length of an answer, once it is whole.
///
/// # Errors
/// When it is more than rows, or an error.
fn end(answer: &[u8], read: &mut usize) -> Result<Option<usize>, ()> {
    loop {
        let Some((kind, size)) = header(&answer[*read..]).map_err(|_| ())? else {
            return Ok(None);
        };
        let Some(body) = answer.get(*read + HEADER..*read + HEADER + size) else {
            return Ok(None);
        };
        *read += HEADER + size;
        match kind {
            b'Z' => return Ok(Some(*read)),
            b'C' if !body.starts_with(b"SELECT ") => return Err(()),
            b'1' | b'2' | b't' | b'T' | b'n' | b'D' | b'C' => {}
            _ => return Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
    }

    #[test]
    fn a_request_is_known_when_it_is_whole_and_executes_one_statement() {
        let memory = Memory::default();
        let parts = [
            message(b'P', b"\0SELECT $1\0\0\0"),
            message(b'B', b"\0\0\0\0\0\x01\0\0\0\x011\0\0"),
            message(b'D', b"P\0"),
            message(b'E', b"\0\0\0\0\0"),
            message(b'S', b""),
        ];
        let all = parts.concat();
        let found = request(&all, &memory);
        assert_eq!(found, Some((all.len(), &b"SELECT $1"[..])));
        assert_eq!(request(&all[..all.len() - 1], &memory), None);
        let query = message(b'Q', b"SELECT 1\0");
        let more = [&query[..], &all].concat();
        assert_eq!(request(&more, &memory), Some((query.len(), &b"SELECT 1"[..])));
        let twice = [&parts[0][..], &parts[1], &parts[3], &parts[3], &parts[4]].concat();
        let prepares = [&message(b'P', b"a\0SELECT 1\0\0\0")[..], &parts[4]].concat();
        let unknown = [&parts[1][..], &parts[3], &parts[4]].concat();
        for other in [twice, prepares, unknown, message(b'X', b""), vec![b'Q', 0, 0, 0, 0]] {
            assert_eq!(request(&other, &memory), None);
        }
    }

    #[test]
    fn only_rows_are_an_answer_that_can_be_kept() {
        let rows =
            [message(b'T', b"x"), message(b'D', b"y"), message(b'C', b"SELECT 1\0")].concat();
        let ready = message(b'Z', b"I");
        let whole = [&rows[..], &ready, b"more"].concat();
        let mut read = 0;
        for length in 0..rows.len() + ready.len() {
            assert_eq!(end(&whole[..length], &mut read), Ok(None));
        }
        assert_eq!(end(&whole, &mut read), Ok(Some(rows.len() + ready.len())));
        for other in
            [message(b'C', b"INSERT 0 1\0"), message(b'E', b"C42P01\0\0"), message(b's', b"")]
        {
            assert_eq!(end(&[&rows[..], &other].concat(), &mut 0), Err(()));
        }
    }
}
