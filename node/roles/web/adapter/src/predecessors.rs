//! Describes the rest of its app to a starting instance, and requests pages on any node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use rung_api::page::PageResult;
use rung_control_plane::State;
use rung_control_plane::decisions::instances::is_judged;
use rung_control_plane::decisions::rollout::page::{self, Consequence};
use rung_control_plane::queries::own_files;
use rung_control_plane::state::InstanceRecord;
use rung_host::cluster::protocol::service;
use rung_proto::{Failure, InstanceId, NodeId, encoding};
use rung_transport::IncomingCall;
use rung_web::retained::handover::{Inheritance, OnConflict};
use rung_web::{Predecessors, StartContext};

use crate::WebRole;

const MAX_COMPARED: usize = 2;

pub fn serve(role: &Arc<WebRole>) -> Result<(), Failure> {
    let weak = Arc::downgrade(role);
    role.web.connect_predecessors(move |id, was_healthy| context(weak.upgrade()?, id, was_healthy));
    let here = Arc::clone(role);
    let handler = rung_runtime::service(move |call: IncomingCall| {
        let role = Arc::clone(&here);
        async move {
            let result = match encoding::decode(&call.body) {
                Ok(id) => request_page(&role, role.host.id, id).await,
                Err(_) => None,
            };
            Ok(Bytes::from(encoding::encode(&result)))
        }
    });
    role.host.serve_calls(service::INSTANCE_PAGE, "instance-page", handler)
}

fn context(role: Arc<WebRole>, id: InstanceId, was_healthy: bool) -> Option<StartContext> {
    let state = role.host.control.state();
    let instance = state.instances.get(&id)?;
    let is_new = !was_healthy && is_judged(instance, &state);
    Some(StartContext {
        stored_page: state.apps.get(&instance.app)?.page.filter(|_| instance.process.is_none()),
        is_urgent: !is_new && healthy_peers(&role, instance, &state).is_empty(),
        predecessors: page::consequence(instance, &state).filter(|_| is_new).map(|it| {
            Predecessors {
                page: old_page(role, id).boxed(),
                may_reject: it == Consequence::RollBack,
            }
        }),
    })
}

/// Whose data files each lone instance on a node gets.
pub fn inheritances(state: &State, node: NodeId) -> BTreeMap<InstanceId, Inheritance> {
    let here = state.instances.values().filter(|record| record.node == node);
    BTreeMap::from_iter(here.filter_map(|record| {
        let (app, process) = (state.apps.get(&record.app)?, record.process.as_deref());
        let since = own_files::oldest_owner(app, process, node, state)?;
        // A rollback can lead to a higher number too.
        let on_conflict = match state.running_deploy_accepts_loss(&app.name) {
            Some(true) if app.current < Some(record.release) => OnConflict::UseRelease,
            Some(false) if app.current < Some(record.release) => OnConflict::Fail,
            _ => OnConflict::KeepData,
        };
        let has_successor = state.processes_of(&app.name, process).any(|it| it.id > record.id);
        Some((record.id, Inheritance { since, on_conflict, has_successor }))
    }))
}

fn healthy_peers<'a>(
    role: &WebRole,
    of: &'a InstanceRecord,
    state: &'a State,
) -> Vec<&'a InstanceRecord> {
    let (view, all) = (role.host.view(), state.processes_of(&of.app, of.process.as_deref()));
    all.filter(|it| it.id != of.id && !it.drain && view.is_healthy(it.node, it.id)).collect()
}

/// The best result among the instances that this one replaces.
async fn old_page(role: Arc<WebRole>, id: InstanceId) -> Option<PageResult> {
    let state = role.host.control.state();
    let new = state.instances.get(&id)?;
    let mut old = healthy_peers(&role, new, &state);
    old.retain(|it| (it.release, it.env_version) != (new.release, new.env_version));
    let requests =
        Vec::from_iter(old.iter().take(MAX_COMPARED).map(|it| request_page(&role, it.node, it.id)));
    join_all(requests).await.into_iter().flatten().max_by_key(|it| is_served(*it))
}

fn is_served(result: PageResult) -> bool {
    matches!(result, PageResult::Status(..=499) | PageResult::LocalRedirect)
}

/// `None` if the instance or its node is gone.
async fn request_page(role: &WebRole, node: NodeId, id: InstanceId) -> Option<PageResult> {
    if node != role.host.id {
        return role
            .host
            .ask(node, service::INSTANCE_PAGE, &id, rung_web::health::TIMEOUT * 2)
            .await
            .ok()?;
    }
    let state = role.host.control.state();
    let instance = state.instances.get(&id)?;
    let release = state.apps.get(&instance.app)?.releases.get(&instance.release)?;
    role.web.page_result(id, &release.manifest).await
}
