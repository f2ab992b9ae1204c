//! Lets a task on the primary save its in-memory state before a handover or a shutdown.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, watch};

/// Tenants share the lock. An eviction takes it exclusively, and so waits until they have saved.
#[derive(Default)]
pub(crate) struct Tenancy {
    lock: Arc<RwLock<()>>,
    evictions: watch::Sender<usize>,
}

/// Delays handovers until it is dropped.
pub struct Tenant {
    _shared: OwnedRwLockReadGuard<()>,
    evictions: watch::Receiver<usize>,
}

/// Admits no tenant until it is dropped.
pub struct Eviction {
    exclusive: Option<OwnedRwLockWriteGuard<()>>,
    evictions: watch::Sender<usize>,
    pub(crate) had_tenant: bool,
}

impl Tenancy {
    pub async fn enter(&self) -> Tenant {
        let shared = Arc::clone(&self.lock).read_owned().await;
        Tenant { _shared: shared, evictions: self.evictions.subscribe() }
    }

    pub async fn evict(&self) -> Eviction {
        let (evictions, had_tenant) = (self.evictions.clone(), self.lock.try_write().is_err());
        evictions.send_modify(|count| *count += 1);
        // It exists before the wait, so that a canceled eviction is withdrawn.
        let mut eviction = Eviction { exclusive: None, evictions, had_tenant };
        eviction.exclusive = Some(Arc::clone(&self.lock).write_owned().await);
        eviction
    }
}

impl Tenant {
    /// Returns when the tenant must save its state and leave.
    pub async fn evicted(&mut self) {
        let _ = self.evictions.wait_for(|count| *count > 0).await;
    }

    /// Lets the eviction proceed. The future completes when that has ended.
    pub fn leave(self) -> impl Future<Output = ()> {
        let mut evictions = self.evictions.clone();
        async move { drop(evictions.wait_for(|count| *count == 0).await) }
    }
}

impl Drop for Eviction {
    fn drop(&mut self) {
        self.evictions.send_modify(|count| *count -= 1);
    }
}
