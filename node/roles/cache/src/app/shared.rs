//! The apps of a server, and what else its connections share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use rung_resp::{Login, Tell, find_user};
use rung_scram::Users;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::app::App;
use crate::directory::Directories;
use crate::mux::dial::Dialed;
use crate::peers::Network;

/// How long a stream waits for an app that this node does not know yet.
const APP_WAIT: Duration = Duration::from_secs(6);
const APP_AGAIN: Duration = Duration::from_millis(10);

/// Bounds of what clients can make grow.
#[derive(Clone, Debug)]
pub struct Limits {
    pub connections: usize,
    /// For the password.
    pub login: Duration,
    /// The longest time that a client takes no byte of what it is sent.
    pub slow_client: Duration,
    /// The longest time that another node takes for a command that does not wait.
    pub peer: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            login: Duration::from_secs(10),
            slow_client: Duration::from_secs(60),
            peer: Duration::from_secs(10),
        }
    }
}

/// What all connections share.
pub struct Shared {
    pub limits: Limits,
    pub network: Arc<Network>,
    pub dialed: Dialed,
    pub directories: watch::Sender<Directories>,
    pub tell: Tell,
    pub users: ArcSwap<Users>,
    pub apps: ArcSwap<HashMap<String, Arc<App>>>,
    pub connections: Arc<AtomicUsize>,
    pub connections_refused: AtomicU64,
    /// Streams on which other nodes send commands.
    pub peer_sessions: Arc<AtomicUsize>,
    /// Streams on which other nodes pull keys. The last batch has arrived when one closes.
    pub export_streams: Arc<AtomicUsize>,
    pub last_client: AtomicU64,
}

impl Shared {
    /// The app whose password a client has sent.
    pub async fn login(&self, login: &Login) -> Option<Arc<App>> {
        self.app(&find_user(self.users.load_full(), login).await?)
    }

    pub fn next_client(&self) -> u64 {
        self.last_client.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn app(&self, name: &str) -> Option<Arc<App>> {
        self.apps.load().get(name).cloned()
    }

    /// Waits for an app that another node has learned of before this one.
    pub async fn await_app(&self, name: &str) -> Option<Arc<App>> {
        let until = Instant::now() + APP_WAIT;
        loop {
            match self.app(name) {
                None if Instant::now() < until => tokio::time::sleep(APP_AGAIN).await,
                app => return app,
            }
        }
    }
}
