//! Counts an app's connections by client IP, for `[web] connections_per_ip`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::state::rate_limit::client_key;

const SHARDS: usize = 16;

/// Has an entry only for addresses with an open connection, which bounds its size.
#[derive(Default)]
pub(crate) struct ClientCounts {
    hasher: RandomState,
    shards: [Mutex<HashMap<IpAddr, u32>>; SHARDS],
}

/// Counts one connection until it is dropped.
pub(crate) struct ClientPermit {
    counts: Arc<ClientCounts>,
    key: IpAddr,
}

impl ClientCounts {
    /// Returns `None` if `client` already has `max` connections.
    pub fn try_take(self: &Arc<Self>, client: IpAddr, max: u32) -> Option<ClientPermit> {
        let key = client_key(client);
        let mut shard = self.shard(key);
        let open = shard.get(&key).copied().unwrap_or(0);
        (open < max).then(|| {
            shard.insert(key, open + 1);
            ClientPermit { counts: Arc::clone(self), key }
        })
    }

    fn shard(&self, key: IpAddr) -> MutexGuard<'_, HashMap<IpAddr, u32>> {
        let shard = &self.shards[self.hasher.hash_one(key) as usize % SHARDS];
        shard.lock()
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let mut shard = self.counts.shard(self.key);
        if let Some(open @ 2..) = shard.remove(&self.key) {
            shard.insert(self.key, open - 1);
        }
    }
}
