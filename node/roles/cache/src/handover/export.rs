//! The previous owner's side of a handover. Every request is answered at once.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_cache::{Key, Kind};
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
        let (mut batch, mut lost_streams) = (Vec::new(), 0);
        let mut take = |key: Key| {
            match self.keys.store.take(key).filter(|_| !pull.discard) {
                Some((object, _)) if object.kind() == Kind::Stream && !pull.reads_streams => {
                    lost_streams += 1;
                }
                Some((object, expiry)) => batch::push(&mut batch, key, &object, expiry),
                None => {}
            }
            batch.len()
        };
        for name in pull.names.iter().filter(|name| slots.contains(slot(name))) {
            (0..DATABASES).for_each(|database| _ = take(Key::new(database, name)));
        }
        if scanned.iter().any(|(database, name)| take(Key::new(*database, name)) > BATCH_BYTES) {
            cursor = Some(pull.cursor);
        }
        if lost_streams > 0 {
            tracing::warn!(
                role = "cache",
                lost_streams,
                "a node of an older version took over slots with streams"
            );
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

#[cfg(test)]
mod tests {
    use rung_cache::stream::Stream;
    use rung_cache::{Collection, Config, Expiry, Policy};

    use super::*;
    use crate::app::App;
    use crate::directory::Directory;

    #[test]
    fn a_node_without_streams_gets_only_the_other_keys() {
        for (reads_streams, expected) in [(false, 1), (true, 2)] {
            let config = Config { limit: 1 << 20, policy: Policy::Default, seed: 1 };
            let app = App::new("app", config, Arc::new(|_, _, _| ()), Arc::new(Directory::alone()));
            let mut state = app.lock();
            state.keys.store.put_object(
                Key::new(0, b"a"),
                Stream::default().into_object(),
                Expiry::Never,
            );
            state.keys.store.set(Key::new(0, b"b"), b"value", Expiry::Never);
            let pull = Pull { names: Vec::new(), cursor: 0, discard: false, reads_streams };
            let keys = state.take_keys(&pull, Directory::alone().slots_here());
            let mut received = 0;
            assert!(batch::read(&keys.batch, |_| received += 1).is_some());
            assert!(received == expected && state.keys.store.is_empty());
        }
    }
}
