//! What the balancer has to do for each app, for whoever chooses how many instances it has.

use std::sync::{Mutex, PoisonError};

use rung_control_plane::State;
use rung_host::Host;
use rung_lb::LbMetrics;
use rung_proto::soft::AppLoad;

#[derive(Clone, Copy)]
pub enum Source {
    Sites,
    Services,
}

/// The latest report of each [`Source`]. The soft state has one list for both.
#[derive(Default)]
pub struct Reports(Mutex<[Vec<AppLoad>; 2]>);

impl Reports {
    pub fn publish(&self, host: &Host, source: Source, loads: Vec<AppLoad>) {
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reports[source as usize] = loads;
        host.soft.update(|mine| mine.loads = reports.concat());
    }
}

/// Whether the cluster chooses the number of instances of any app.
pub fn is_asked_for(state: &State) -> bool {
    state.apps.values().any(|app| app.scale(None).is_some())
}

/// That of the apps whose instances the cluster numbers; nobody asks for the others.
pub fn loads(metrics: &LbMetrics, since_ms: u64, state: &State) -> Vec<AppLoad> {
    let is_numbered = |app: &str| state.apps.get(app).is_some_and(|app| app.scale(None).is_some());
    let apps = metrics.apps.iter().filter(|app| is_numbered(&app.name));
    let load = apps.map(|app| AppLoad {
        app: app.name.clone(),
        in_flight: app.requests.in_flight as u64,
        finished: app.requests.requests(),
        took_ms: app.requests.latency_sum_us / 1_000,
        since_ms,
    });
    load.collect()
}
