//! What lets a session of a durable key space continue on the next primary.
//!
//! The relay that holds the client's connection sends unanswered requests again. A [`Checkpoint`]
//! tells it where they start, and a [`Receipt`] that some of them were committed already.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::protocol::Args;
use crate::session::clients::Replies;
use crate::session::{Input, Session, Step};
use crate::state::{Checkpoint, Receipt, State};

/// How a client has identified itself for `CLIENT LIST`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Labels {
    name: String,
    library: String,
    version: String,
}

/// The subscriptions of a session that continues on the next primary.
#[derive(Clone, Serialize, Deserialize)]
pub struct Subscriber {
    pub connection: u64,
    /// Channels, patterns and shard channels.
    pub(super) names: [Vec<Bytes>; 3],
}

/// What a session has sent so far.
#[derive(Default)]
struct Sent {
    bytes: u64,
    checkpoint: Option<Checkpoint>,
    labels: Labels,
    has_new_labels: bool,
    has_state: bool,
}

/// Lets the reader of a session's output follow its state.
#[derive(Clone, Default)]
pub struct SessionProgress(Arc<Mutex<Sent>>);

impl SessionProgress {
    /// Whether the session has state that another primary could not resume, such as subscriptions.
    pub fn has_state(&self) -> bool {
        self.0.lock().has_state
    }

    /// The checkpoint after exactly `bytes` of output, and the labels if they have changed.
    pub fn after(&self, bytes: u64) -> (Option<Checkpoint>, Option<Labels>) {
        let mut sent = self.0.lock();
        let labels = std::mem::take(&mut sent.has_new_labels).then(|| sent.labels.clone());
        (sent.checkpoint.filter(|_| sent.bytes == bytes), labels)
    }
}

/// The position of a session in its requests and its output.
pub struct Resumable {
    connection: u64,
    progress: SessionProgress,
    /// The end of the current request.
    input: u64,
    /// The output that was sent, and the end of the last receipt.
    sent: u64,
    in_receipts: u64,
}

impl Session {
    /// Makes the session leave receipts for `connection`, and report its checkpoints.
    pub fn make_resumable(&mut self, connection: u64, progress: SessionProgress) {
        self.resumable =
            Some(Resumable { connection, progress, input: 0, sent: 0, in_receipts: 0 });
    }

    /// Continues a session of another primary. The caller has yet to enter the app.
    pub fn restore(&mut self, checkpoint: Checkpoint, labels: Labels) {
        self.database = checkpoint.database;
        self.reply.protocol = checkpoint.protocol;
        let Labels { name, library, version } = labels;
        (self.info.name, self.info.library, self.info.version) = (name, library, version);
    }

    /// Appends a subscriber's queued messages to its output, and returns what the next primary
    /// needs. `None` if it has missed a message, or has other state that cannot move.
    pub fn hand_over(&mut self, input: &Input) -> Option<(Subscriber, Checkpoint)> {
        while let Some(message) = self.listening.messages().and_then(|it| it.try_recv().ok()) {
            message.write(&mut self.reply);
        }
        let checkpoint = self.position(input.offset(false))?;
        let (connection, names) = (self.resumable.as_ref()?.connection, self.listening.names());
        (!self.listening.has_lost()).then_some((Subscriber { connection, names }, checkpoint))
    }

    fn checkpoint(&self, input: u64) -> Option<Checkpoint> {
        self.position(input).filter(|_| !self.is_listening())
    }

    /// A checkpoint, if the session has no other state than subscriptions.
    fn position(&self, input: u64) -> Option<Checkpoint> {
        let is_plain = self.user.is_some()
            && self.transaction.queued().is_none()
            && !self.transaction.is_watching()
            && !self.tracking.is_on()
            && self.replies == Replies::On;
        let (database, protocol) = (self.database, self.reply.protocol);
        is_plain.then_some(Checkpoint { input, database, protocol })
    }

    /// Accounts for the pending output, which is about to be sent. `input` is the length of the
    /// requests that it answers, or `None` if the connection closes after it.
    pub(crate) fn note_sent(&mut self, input: Option<u64>) {
        if self.resumable.is_none() {
            return;
        }
        let checkpoint = input.and_then(|input| self.checkpoint(input));
        let Some(resumable) = &mut self.resumable else { return };
        resumable.sent += self.reply.out.len() as u64;
        let mut sent = resumable.progress.0.lock();
        (sent.bytes, sent.checkpoint) = (resumable.sent, checkpoint);
        sent.has_state = self.user.is_some() && input.is_some() && checkpoint.is_none();
        let (info, Labels { name, library, version }) = (&self.info, &sent.labels);
        if (name, library, version) != (&info.name, &info.library, &info.version) {
            let [name, library, version] =
                [&info.name, &info.library, &info.version].map(Clone::clone);
            (sent.labels, sent.has_new_labels) = (Labels { name, library, version }, true);
        }
    }

    /// The receipt for the current request's reply, which it has yet to produce.
    pub(super) fn future_receipt(&self) -> Option<Receipt> {
        let Resumable { connection, input, sent, .. } = *self.resumable.as_ref()?;
        let (offset, checkpoint) = (sent + self.reply.out.len() as u64, self.checkpoint(input));
        Some(Receipt { connection, input, offset, output: Vec::new(), checkpoint })
    }

    /// Runs a request that ends at `input`, and leaves a receipt if it must not run again.
    pub(super) fn with_receipt(
        &mut self,
        input: u64,
        args: Args,
        state: &mut State,
    ) -> Option<Step> {
        self.resumable.iter_mut().for_each(|resumable| resumable.input = input);
        let changes = |state: &State| {
            (state.store.effect_bytes(), state.channels.deliveries, state.scripts.flushes)
        };
        let (before, is_muted) = (changes(state), self.replies != Replies::On);
        let reply_start = self.reply.out.len();
        state.begin_request();
        let step = self.run(args, Some(state));
        let abort_reason = state.request.take().and_then(|request| request.abort_reason);
        if let Some(reason) = abort_reason.filter(|_| !is_muted) {
            self.reply.out.truncate(reply_start);
            self.reply.error(&format!("ERR aborted, and no write was committed: {reason}"));
        }
        // A blocked command gets its receipt when it is served, unless its reply is discarded.
        let is_blocked = matches!(step, Some(Step::Wait(_)));
        if !is_muted && abort_reason.is_none() && (is_blocked || changes(state) == before) {
            return step;
        }
        let checkpoint = self.checkpoint(input).filter(|_| step.is_none());
        if let Some(resumable) = &mut self.resumable {
            // Earlier replies are included, because their requests cannot run after this one.
            let offset = resumable.sent.max(resumable.in_receipts);
            let output = self.reply.out[(offset - resumable.sent) as usize..].to_vec();
            let connection = resumable.connection;
            let receipt = Receipt { connection, input, offset, output, checkpoint };
            resumable.in_receipts = receipt.end();
            state.keep_receipt(receipt);
        }
        // The rest of a pipeline must not run after an abort.
        step.or(abort_reason.map(|_| Step::Again))
    }
}
