//! What the balancer has to do for each app, for whoever chooses how many instances it has.

use parking_lot::Mutex;
use rung_api::soft::AppLoad;
use rung_control_plane::State;
use rung_host::Host;
use rung_lb::LbMetrics;
use rung_proto::Role;

#[derive(Clone, Copy)]
pub enum Source {
    Sites,
    Edge,
    Services,
}

impl Source {
    pub fn of(role: Role) -> Self {
        if role == Role::Cdn { Self::Edge } else { Self::Sites }
    }
}

/// The latest report of each [`Source`]. The soft state has one list for all.
#[derive(Default)]
pub struct Reports(Mutex<[Vec<AppLoad>; 3]>);

impl Reports {
    pub fn publish(&self, host: &Host, source: Source, loads: Vec<AppLoad>) {
        let mut reports = self.0.lock();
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
    let load = apps.map(|app| {
        let requests = &app.requests;
        let unserved = requests.rejected + requests.abandoned;
        AppLoad {
            app: app.name.clone(),
            in_flight: requests.in_flight as u64,
            finished: requests.requests().saturating_sub(unserved),
            took_ms: requests.latency_sum_us.saturating_sub(requests.unserved_us) / 1_000,
            since_ms,
            queued: app.queued as u64,
            unserved,
        }
    });
    load.collect()
}
