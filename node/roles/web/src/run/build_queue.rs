//! Builds run one at a time, because each may use most of a node's memory. A build that has waited
//! too long takes a second slot, so that one that hangs does not block other apps.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};

#[derive(Default)]
pub(super) struct BuildQueue {
    max_wait: Duration,
    first: Mutex<()>,
    second: Mutex<()>,
    /// The builds of one app share a cache, so they never overlap.
    apps: Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
}

/// Allows a build to run until it is dropped.
pub(super) struct Permit<'a> {
    _slot: MutexGuard<'a, ()>,
    _app: OwnedMutexGuard<()>,
}

impl BuildQueue {
    pub fn new(max_wait: Duration) -> Self {
        Self { max_wait, ..Self::default() }
    }

    pub async fn acquire(&self, app: &str) -> Permit<'_> {
        let app = self.lock_of(app).await.lock_owned().await;
        let second = async {
            tokio::time::sleep(self.max_wait).await;
            self.second.lock().await
        };
        let slot = tokio::select! {
            biased;
            slot = self.first.lock() => slot,
            slot = second => slot,
        };
        Permit { _slot: slot, _app: app }
    }

    async fn lock_of(&self, app: &str) -> Arc<Mutex<()>> {
        let mut apps = self.apps.lock().await;
        apps.retain(|_, lock| lock.strong_count() > 0);
        let lock = apps.get(app).and_then(Weak::upgrade).unwrap_or_default();
        apps.insert(app.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test]
    async fn one_build_of_another_app_passes_a_build_that_hangs() {
        let max_wait = Duration::from_millis(10);
        let queue = BuildQueue::new(max_wait);
        let hanging = queue.acquire("a").await;
        assert!(timeout(max_wait * 5, queue.acquire("a")).await.is_err());
        let start = Instant::now();
        let _passing = timeout(Duration::from_secs(10), queue.acquire("b")).await.unwrap();
        assert!(start.elapsed() >= max_wait);
        assert!(timeout(max_wait * 5, queue.acquire("c")).await.is_err());
        drop(hanging);
        assert!(timeout(Duration::ZERO, queue.acquire("a")).await.is_ok());
    }
}
