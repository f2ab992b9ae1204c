//! Sends the output of apps and the access logs of this node to the cluster's log drains.
//!
//! The log files are the queue: a sender follows them, and stores its position after the receiver
//! has accepted a batch. Writers never wait for it, and a line is sent at least once.

mod reader;
mod records;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::endpoints::LogDrainApi;
use rung_api::{DrainProblem, Finding, ListedLogDrain, LogDrain, Severity};
use rung_control_plane::{State, View};
use rung_host::handle::role::respond;
use rung_host::{Host, NodeRole, Subsystem, finding};
use rung_proto::Role;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};

pub struct LogDrains {
    host: Arc<Host>,
    roles: Vec<Arc<dyn NodeRole>>,
}

impl LogDrains {
    pub fn new(host: &Arc<Host>, roles: &[Arc<dyn NodeRole>]) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host), roles: roles.to_vec() })
    }

    fn list(&self, state: &State) -> Vec<ListedLogDrain> {
        let soft = self.host.soft.all();
        let describe = |(name, drain): (&String, &LogDrain)| {
            let mut problems = Vec::new();
            for (id, node) in &state.nodes {
                let reported = soft.get(id).into_iter().flat_map(|it| &it.drain_problems);
                problems.extend(
                    reported
                        .filter(|it| it.drain == *name)
                        .map(|it| (node.name.clone(), it.clone())),
                );
            }
            ListedLogDrain { name: name.clone(), drain: drain.clone(), problems }
        };
        state.log_drains.iter().map(describe).collect()
    }
}

impl Subsystem for LogDrains {
    fn actors(self: Arc<Self>) -> Vec<ChildSpec> {
        let spec = ChildSpec::actor("log-drains", move |cx| {
            cx.watch(self.host.control.watch_state(), || Reconcile);
            cx.notify(Reconcile);
            Manager { drains: Arc::clone(&self), senders: BTreeMap::new() }
        });
        vec![spec.never_give_up()]
    }

    fn request(&self, request: &RoleRequest) -> Option<Answer<'_, Bytes>> {
        let LogDrainApi::ListLogDrains(it) = request.find(Role::Control)?;
        Some(Box::pin(std::future::ready(respond(&it, &self.list(&self.host.control.state())))))
    }

    fn findings(&self, state: &State, _view: &View) -> Vec<Finding> {
        let describe = |(node, DrainProblem { drain, is_loss, error, .. })| {
            let effect = if is_loss { "has lost lines of" } else { "cannot send the lines of" };
            let message = format!("the log drain {drain} {effect} {node}: {error}");
            let next = "check the receiver, or change the drain with `ctl log-drain add --replace`";
            finding(Severity::Warning, "log-drains", message, next)
        };
        self.list(state).into_iter().flat_map(|it| it.problems).map(describe).collect()
    }
}

/// The control state has changed.
struct Reconcile;

/// Runs one sender for each drain, and restarts it when its settings change.
struct Manager {
    drains: Arc<LogDrains>,
    senders: BTreeMap<String, (u64, Child)>,
}

impl Actor for Manager {
    type Message = Reconcile;

    async fn handle(&mut self, Reconcile: Reconcile, cx: &Context<Reconcile>) -> TaskResult {
        let wanted = &self.drains.host.control.state().log_drains;
        self.senders
            .retain(|name, (version, _)| wanted.get(name).is_some_and(|it| it.version == *version));
        for (name, drain) in wanted {
            let start = || (drain.version, cx.child(sender::spec(&self.drains, name, drain)));
            self.senders.entry(name.clone()).or_insert_with(start);
        }
        Ok(())
    }
}
