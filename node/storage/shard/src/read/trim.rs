//! Frees the connections and page caches that a replica needed only while it was busy.

use std::sync::Weak;
use std::time::Duration;

use crate::core::Core;

/// Frees what has not been used for a whole `period`, until the replica is dropped.
pub(crate) async fn run(core: Weak<Core>, period: Duration) {
    let mut previous = None;
    loop {
        tokio::time::sleep(period).await;
        let Some(core) = core.upgrade() else { return };
        let position = *core.settled.borrow();
        if previous.replace(position) == Some(position) {
            core.store_at_once().iter().for_each(|store| store.release_cache());
            core.desk().writer.iter().for_each(|writer| writer.release_cache());
        }
        for connection in core.readers.take_unused() {
            core.readers.forget(connection);
            tokio::task::yield_now().await;
        }
    }
}
