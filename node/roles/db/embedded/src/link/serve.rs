//! The other end of a link: a session of another node has its operations done here.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lru::LruCache;
use rung_db_wire::statistics::count;
use rung_shard::Cancel;
use rung_sql::{SqlError, SqlState, Statement};
use rung_transport::{MeshStream, PeerIdentity};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::answers::AnswerForm;
use super::forms::{CallForm, CallForms, Header, Purpose, Request, split_deadline};
use super::frames::{FrameError, Frames, Kind};
use super::{CODE_ENDED, CODE_REFUSED};
use crate::backend::{Answer, Bounds, Call, Failure, LocalSession, Operation};
use crate::shared::Shared;

/// Parsed statements that a session keeps: it sends the same ones again.
const PARSED: NonZeroUsize = NonZeroUsize::new(64).expect("it is not zero");
/// Statements over that are not kept.
const MAX_PARSED: usize = 16 * 1024;
/// Rows travel in pieces of that size.
const PIECE: usize = 256 * 1024;
/// The largest request that the mesh's thread parses.
const MAX_SMALL_BYTES: usize = 4 * 1024;

/// Serves a stream that another node has opened.
///
/// Small writes outside transactions are served on `mesh`, the thread that drives the stream, which
/// saves two wakeups. The shard passes the long ones to its writer. Other requests could delay that
/// thread's streams, so the session returns to the caller's thread for them.
pub fn serve(
    shared: Arc<Shared>,
    peer: PeerIdentity,
    header: Bytes,
    mut stream: MeshStream,
    mesh: Option<Handle>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        match Header::decode(&header).map(|header| header.purpose) {
            Some(Purpose::Cancel { process, secret }) => {
                shared.cancel_here(process, secret);
                let _ = stream.send.finish();
            }
            Some(Purpose::Session { database }) => {
                let local = shared.local_shard(&database);
                let Some(shard) = local else {
                    stream.abort(CODE_REFUSED);
                    return;
                };
                let mut session = Box::new(Served {
                    local: LocalSession::new(&shared, shard, &database),
                    shared,
                    database,
                    frames: Frames::new(stream),
                    known: CallForms::default(),
                    parsed: LruCache::new(PARSED),
                    pending: None,
                });
                let result = loop {
                    let mut result =
                        session.run(|is_small_write| !is_small_write || mesh.is_none()).await;
                    if let Some(mesh) = mesh.as_ref().filter(|_| session.pending.is_some()) {
                        let writes = async move {
                            (session.run(|is_small_write| is_small_write).await, session)
                        };
                        let Ok(returned) = rung_net::run_on(mesh, Box::pin(writes)).await else {
                            return;
                        };
                        (result, session) = returned;
                    }
                    if session.pending.is_none() {
                        break result;
                    }
                };
                if let Err(error) = result {
                    tracing::debug!(peer = %peer.node, %error, "a database peer connection closed");
                }
                session.local.rollback().await;
                session.frames.abort(CODE_ENDED);
            }
            None => stream.abort(CODE_REFUSED),
        }
    })
}

/// A session of another node.
struct Served {
    shared: Arc<Shared>,
    database: String,
    local: LocalSession,
    frames: Frames,
    known: CallForms,
    parsed: LruCache<String, Statement>,
    /// A request that was left for the other thread.
    pending: Option<(Kind, Bytes)>,
}

impl Served {
    /// Answers until the other node ends the stream, or a request is left `pending`.
    async fn run(&mut self, accepts: impl Fn(bool) -> bool) -> Result<(), FrameError> {
        let mut shutdown = self.shared.shutdown.subscribe();
        loop {
            let pending = self.pending.take();
            let next = async {
                match pending {
                    Some(frame) => Ok(frame),
                    None => self.frames.next().await,
                }
            };
            let (kind, body) = tokio::select! {
                frame = next => frame?,
                _ = shutdown.wait_for(|ends| *ends) => return Ok(()),
                // The end of the stream says so.
                () = self.local.locks_lost(), if self.local.lock_life().is_some() => return Ok(()),
            };
            if kind == Kind::Cancel {
                // It came after what it was meant for had ended.
                continue;
            }
            if !accepts(is_small_write(kind, &body)) {
                self.pending = Some((kind, body));
                return Ok(());
            }
            let Some((left, body)) = split_deadline(&body) else {
                return Err(FrameError::Malformed(body.len()));
            };
            let operation = match kind {
                Kind::CopyData => Ok(Operation::CopyData(body)),
                Kind::Request => {
                    let request =
                        Request::decode(&body).ok_or(FrameError::Malformed(body.len()))?;
                    match request.into_operation(|form| self.call(form)) {
                        Ok(Some(operation)) => Ok(operation),
                        Ok(None) => return Err(FrameError::Malformed(body.len())),
                        Err(error) => Err(error),
                    }
                }
                _ => return Err(FrameError::Malformed(body.len())),
            };
            count(&self.shared.statistics.counters.served_for_others);
            let done = match operation {
                Ok(operation) => {
                    let bounds = Bounds {
                        deadline: Instant::now() + left,
                        cancel: Cancel::new(),
                        canceled: never(),
                    };
                    self.perform(operation, &bounds).await?
                }
                Err(error) => Err(error.into()),
            };
            self.answer(&done).await?;
        }
    }

    fn call(&mut self, form: CallForm) -> Result<Arc<Call>, SqlError> {
        let malformed = |what: &str| SqlError::new(SqlState::INTERNAL, what);
        let context = self
            .known
            .context(&form, &self.database)
            .ok_or_else(|| malformed("the session state was not sent before the first request"))?;
        let statement = match self.parsed.get(form.text()) {
            Some(statement) => statement.clone(),
            None => {
                let mut statements = rung_sql::parse(form.text())?;
                let statement =
                    statements.pop().ok_or_else(|| malformed("the request has no statement"))?;
                if form.text().len() <= MAX_PARSED {
                    self.parsed.put(form.text().to_owned(), statement.clone());
                }
                statement
            }
        };
        Ok(Arc::new(form.into_call(statement, context)))
    }

    /// Does it, unless the other node takes it back.
    async fn perform(
        &mut self,
        operation: Operation,
        bounds: &Bounds,
    ) -> Result<Result<Answer, Failure>, FrameError> {
        // The copy may have left this node and come back since the link began.
        if self.local.is_void()
            && let Some(shard) = self.shared.local_shard(&self.database)
        {
            self.local = LocalSession::new(&self.shared, shard, &self.database);
        }
        let work = self.local.perform(operation, bounds);
        tokio::pin!(work);
        tokio::select! {
            done = &mut work => Ok(done),
            frame = self.frames.next() => {
                // Whatever comes, or that nothing can come any more, ends it.
                bounds.cancel.cancel();
                let done = work.await;
                match frame {
                    Ok((Kind::Cancel, _)) => Ok(done),
                    Ok((_, body)) => Err(FrameError::Malformed(body.len())),
                    Err(error) => Err(error),
                }
            }
        }
    }

    async fn answer(&mut self, done: &Result<Answer, Failure>) -> Result<(), FrameError> {
        if let Ok(answer) = done {
            let mut offset = 0;
            let mut piece = Vec::new();
            loop {
                piece.clear();
                let read = answer.rows.read(offset, PIECE, &mut piece);
                let count = read.map_err(|error| FrameError::Broken(error.to_string()))?;
                if count == 0 {
                    break;
                }
                self.frames.send(Kind::Rows, &[&piece]).await?;
                offset += count as u64;
            }
        }
        let form = AnswerForm::new(done, &self.local);
        let form = form.encode().map_err(|error| FrameError::Broken(error.to_string()))?;
        self.frames.send(Kind::Answer, &[&form]).await
    }
}

fn is_small_write(kind: Kind, frame: &Bytes) -> bool {
    let request = || Request::decode(&split_deadline(frame)?.1);
    kind == Kind::Request
        && frame.len() <= MAX_SMALL_BYTES
        && matches!(request(), Some(Request::Write { .. }))
}

/// Nobody cancels by this way here.
fn never() -> watch::Receiver<u64> {
    watch::channel(0).1
}
