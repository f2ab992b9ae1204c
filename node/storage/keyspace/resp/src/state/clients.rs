//! What CLIENT LIST and INFO report about connections and uptime.

use tokio::sync::mpsc;

use crate::state::channels::Mailbox;
use crate::state::scripts::hash;

/// What other connections know of a connection.
#[derive(Clone, Default)]
pub struct ClientInfo {
    pub address: String,
    pub local_address: String,
    pub name: String,
    pub library: String,
    pub version: String,
    pub database: u8,
    pub protocol: u8,
    /// Milliseconds since 1970.
    pub since: u64,
    /// The numbers of its channels, patterns and shard channels.
    pub subscriptions: [usize; 3],
    /// Set while it can receive messages that are not replies.
    pub mailbox: Option<Mailbox>,
    /// Closes the connection.
    pub kill: Option<mpsc::Sender<()>>,
}

pub struct Statistics {
    /// Milliseconds since 1970.
    pub started_at: u64,
    pub run_id: String,
    pub connections: u64,
    pub peak_memory: usize,
}

impl Statistics {
    pub fn since(started_at: u64) -> Self {
        let run_id = hash(&rand::random::<[u8; 16]>());
        Self { started_at, run_id, connections: 0, peak_memory: 0 }
    }
}
