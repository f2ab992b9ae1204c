//! The previous owner's side of a handover. Every request is answered at once.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_cache::Key;
use rung_resp::{DATABASES, OwnKey, slot};
use rung_transport::MeshStream;
use tokio::time::timeout;

use super::batch;
use super::messages::{Keys, Pull, Request, Response, Status};
use crate::app::{Shared, State};
use crate::directory::{Scope, Slots};
use crate::peers;

/// Bounds of one batch, which is assembled under the app's lock.
const BATCH_KEYS: usize = 1024;
const BATCH_BYTES: usize = 512 * 1024;
/// The requester opens a new stream after a longer pause.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers requests until the stream ends.
pub async fn serve(shared: &Shared, app: &str, mut stream: MeshStream) -> io::Result<()> {
    loop {
        let request: Request = timeout(IDLE_TIMEOUT, peers::receive(&mut stream)).await??;
        let response = match (shared.app(app), &request.pull) {
            (Some(app), _) => app.lock().export(&request),
            // This node will not serve the app before it has done an import of its own.
            (None, None) => Response::Status(Status::default()),
            (None, Some(_)) => Response::Keys(Keys::default()),
        };
        let sending = peers::send(&mut stream, &response);
        timeout(shared.limits.slow_client, sending).await??;
    }
}

impl State {
    fn export(&mut self, request: &Request) -> Response {
        let Some(version) = self.directory.version() else { return Response::Behind };
        if version.is_newer_than(request.version) {
            return Response::Ahead;
        }
        let handover = &self.handover;
        // Keys that were requested under an earlier directory may belong to the sender now.
        let expects_keys =
            handover.pulling.as_ref().is_some_and(|it| !Arc::ptr_eq(it, &self.directory));
        let has_same_scope = request.is_cluster_wide == (self.scope == Scope::Everywhere);
        if !version.is_same(request.version) || !has_same_scope || expects_keys {
            return Response::Behind;
        }
        let slots = self.directory.slots_of(request.from).intersection(&handover.present);
        match &request.pull {
            Some(_) if slots.is_empty() => Response::Keys(Keys::default()),
            Some(pull) => Response::Keys(self.take_keys(pull, &slots)),
            None => Response::Status(Status {
                has_slots: !slots.is_empty(),
                has_keys: !self.keys.store.is_empty(),
                valid_since: handover.valid_since,
                fences: handover.fences.iter().map(|(node, index)| (*node, *index)).collect(),
                remote_sources: handover.remote_sources.iter().copied().collect(),
            }),
        }
    }

    fn take_keys(&mut self, pull: &Pull, slots: &Slots) -> Keys {
        let (scanned, mut cursor) = self.keys.store.scan(pull.cursor, BATCH_KEYS);
        let scanned = scanned.filter(|key| slots.contains(slot(key.name)));
        let scanned: Vec<OwnKey> = scanned.map(|key| (key.database, key.name.into())).collect();
        let mut batch = Vec::new();
        let mut take = |key: Key| {
            if let Some((object, expiry)) = self.keys.store.take(key).filter(|_| !pull.discard) {
                batch::push(&mut batch, key, &object, expiry);
            }
            batch.len()
        };
        for name in pull.names.iter().filter(|name| slots.contains(slot(name))) {
            (0..DATABASES).for_each(|database| _ = take(Key::new(database, name)));
        }
        if scanned.iter().any(|(database, name)| take(Key::new(*database, name)) > BATCH_BYTES) {
            cursor = Some(pull.cursor);
        }
        self.keys.tell_of_changes();
        let mut scripts = Vec::new();
        if cursor.is_none() {
            self.handover.present = self.handover.present.difference(slots);
            let sources = self.keys.scripts.sources().filter(|_| !pull.discard);
            scripts.extend(sources.map(Bytes::copy_from_slice));
        }
        self.handover.note_exports(&self.directory);
        Keys { batch: batch.into(), cursor, scripts }
    }
}
