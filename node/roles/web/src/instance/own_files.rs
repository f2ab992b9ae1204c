//! Finds out whether a lone instance has data files. The leader then keeps it on this node, and
//! stops it before its successor starts.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{InstanceSpec, off_thread};
use crate::retained::handover::{Inheritance, Lineage};
use crate::role::Shared;

const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between searches is this many times as long as a search.
const PAUSE_FACTOR: u32 = 100;
const STOP_POLL: Duration = Duration::from_millis(50);

/// `None` unless the instance is lone.
fn inheritance(shared: &Shared, spec: &InstanceSpec) -> Option<Inheritance> {
    shared.inheritances.borrow().get(&spec.id).copied()
}

/// Runs blocking work on the starts that share their data with an instance, if it is lone.
pub(crate) async fn with_lineage<T: Send + 'static>(
    shared: &Shared,
    spec: &Arc<InstanceSpec>,
    work: impl FnOnce(&Lineage) -> T + Send + 'static,
) -> Option<T> {
    let (inheritance, base) = (inheritance(shared, spec)?, shared.config.data_dir.clone());
    let spec = Arc::clone(spec);
    off_thread(move || Some(work(&Lineage { base: &base, spec: &spec, inheritance }))).await
}

pub(super) async fn has_data(shared: &Shared, spec: &Arc<InstanceSpec>) -> Option<bool> {
    with_lineage(shared, spec, |it| it.has_data()).await?.ok()
}

pub(super) async fn has_missed_data(shared: &Shared, spec: &Arc<InstanceSpec>) -> bool {
    let private = shared.private_dir(spec.id);
    matches!(
        with_lineage(shared, spec, move |it| it.has_missed_data(&private)).await,
        Some(Ok(true))
    )
}

/// Searches periodically, and returns the first result that differs from `known`.
pub(super) async fn watch(shared: &Shared, spec: &Arc<InstanceSpec>, known: Option<bool>) -> bool {
    let mut changes = shared.inheritances.subscribe();
    loop {
        let (seen, started) = (inheritance(shared, spec), Instant::now());
        if let Some(found) = has_data(shared, spec).await.filter(|it| Some(*it) != known) {
            return found;
        }
        let pause = match seen {
            Some(_) => (started.elapsed() * PAUSE_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL),
            None => MAX_INTERVAL,
        };
        let _ = timeout(pause, changes.wait_for(|all| all.get(&spec.id) != seen.as_ref())).await;
    }
}

/// Waits until no other instance uses the data files.
pub(crate) async fn await_predecessor(shared: &Shared, spec: &Arc<InstanceSpec>) {
    while let Some(Ok(true)) = with_lineage(shared, spec, |it| it.is_in_use()).await {
        sleep(STOP_POLL).await;
    }
}
