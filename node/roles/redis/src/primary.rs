//! The engine of a durable key space on its primary.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use rung_cache::Store;
use rung_net::Stream;
use rung_scram::Users;
use rung_transport::StreamKind;
use tokio::io::DuplexStream;
use tokio::sync::watch;

use super::{AppFigures, Limits, Shared};
use crate::app::{App, Tell, now};
use crate::connection;
use crate::directory::{Directories, Directory};
use crate::durable::{Durable, ScriptChange};
use crate::mux::dial::Dialed;
use crate::session::Session;
use crate::session::resume::{Checkpoint, Labels, Resumable, SessionProgress};

/// Executes the commands of one app on a store that records its effects. It neither logs them nor
/// delays replies: the caller must not pass on output before the effects so far are committed.
pub struct Primary {
    shared: Arc<Shared>,
    app: Arc<App>,
}

impl Primary {
    pub fn new(name: &str, mut store: Store, scripts: impl Iterator<Item: AsRef<[u8]>>) -> Self {
        let tell: Tell = Arc::new(|_, _, _| ());
        let directories = Directories::same(Directory::alone());
        let app = App::new(name, store.config(), Arc::clone(&tell), Arc::clone(&directories.near));
        store.lead();
        let mut state = app.lock();
        (state.store, state.durable) = (store, Some(Durable::default()));
        state.scripts.changes = Some(Vec::new());
        scripts.for_each(|source| _ = state.scripts.remember(source.as_ref()));
        drop(state);
        let app = Arc::new(app);
        let shared = Arc::new(Shared {
            limits: Limits::default(),
            mesh: None,
            peers: None,
            dialed: Dialed::default(),
            stream_kind: StreamKind(0),
            directories: watch::Sender::new(directories),
            tell,
            users: ArcSwap::default(),
            apps: ArcSwap::from_pointee(HashMap::from([(name.to_owned(), Arc::clone(&app))])),
            connections: Arc::default(),
            connections_refused: Default::default(),
            peer_sessions: Arc::default(),
            export_streams: Arc::default(),
            // A resumed client may still use an ID from an earlier primary.
            last_client: AtomicU64::new(now() * 1_000),
            hurries: AtomicBool::new(false),
        });
        Self { shared, app }
    }

    /// Runs the session of a client, until `pipe` is closed. It has yet to log in, unless it
    /// resumes an earlier session.
    pub async fn serve(
        &self,
        users: Arc<Users>,
        (connection, progress): (u64, SessionProgress),
        from: String,
        resume: Option<(Checkpoint, Labels)>,
        pipe: DuplexStream,
    ) {
        self.shared.users.store(users);
        let directory = Arc::clone(&self.shared.directories.borrow().near);
        let mut session = Session::new(self.shared.next_client(), from, directory);
        session.resumable = Some(Resumable::new(connection, progress));
        if let Some((checkpoint, labels)) = resume {
            session.restore(checkpoint, labels);
            session.enter(Arc::clone(&self.app));
        }
        Box::pin(connection::serve(Arc::clone(&self.shared), session, Stream::Pipe(pipe))).await;
    }

    /// Accesses the store between two commands, transactions or scripts. Returns `None` after a
    /// command has panicked, because its effects may be incomplete.
    pub fn access<R>(&self, access: impl FnOnce(&mut Store, &mut Durable) -> R) -> Option<R> {
        let state = &mut *self.app.lock();
        let durable = state.durable.get_or_insert_default();
        let changes = state.scripts.changes.get_or_insert_default();
        if matches!(changes.first(), Some(ScriptChange::Flushed)) {
            durable.scripts.clear();
        }
        durable.scripts.append(changes);
        (!self.app.is_poisoned()).then(|| access(&mut state.store, durable))
    }

    /// Removes some expired keys. Returns whether more work is due.
    pub fn tend(&self) -> bool {
        let mut state = self.app.lock();
        let has_more = state.store.tend(now());
        state.tell_of_changes();
        state.sample_memory();
        has_more
    }

    pub fn figures(&self) -> AppFigures {
        self.app.figures(&self.app.name)
    }
}
