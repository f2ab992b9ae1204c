//! Opens the listeners of private services to the apps on this node that name them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};

use rung_control_plane::State;
use rung_web::InstanceSpec;

use crate::WebRole;

#[derive(PartialEq, Eq)]
struct Policy {
    callers: Vec<String>,
    is_restricted: bool,
}

/// The policy that each service's listener has.
#[derive(Default)]
pub struct ServiceFilters(BTreeMap<String, (Weak<TcpListener>, Policy)>);

impl ServiceFilters {
    /// Call it before `specs` start. Returns whether all filters are current.
    pub async fn update(&mut self, role: &WebRole, state: &State, specs: &[InstanceSpec]) -> bool {
        let listeners = role.host.used_service_listeners();
        self.0.retain(|service, (old, _)| {
            listeners.get(service).is_some_and(|new| old.ptr_eq(&Arc::downgrade(new)))
        });
        if listeners.is_empty() || !role.web.isolates_ports() {
            return true;
        }
        let mut releases: BTreeSet<_> =
            specs.iter().map(|it| (it.app.clone(), it.release)).collect();
        // An instance may still drain after its record is gone.
        releases
            .extend(role.host.soft.mine().instances.iter().map(|it| (it.app.clone(), it.release)));
        let mut is_current = true;
        for (service, listener) in listeners {
            let policy = policy(&service, &releases, state);
            if self.0.get(&service).is_some_and(|(_, applied)| *applied == policy) {
                continue;
            }
            let result = role
                .web
                .admit_callers(listener.as_fd(), &policy.callers, policy.is_restricted)
                .await;
            if let Err(error) = result {
                tracing::warn!(%error, %service, "cannot open a private service to its callers");
                is_current = false;
                continue;
            }
            self.0.insert(service, (Arc::downgrade(&listener), policy));
        }
        is_current
    }
}

fn policy(service: &str, releases: &BTreeSet<(String, u32)>, state: &State) -> Policy {
    let calling = releases
        .iter()
        .filter(|(app, release)| state.services_of(app, *release).any(|it| it == service));
    let mut callers: Vec<_> = calling.map(|(app, _)| app.clone()).collect();
    callers.dedup();
    let manifest = state.apps.get(service).and_then(|app| app.manifest());
    Policy { callers, is_restricted: manifest.is_some_and(|it| it.restricts_callers()) }
}
