//! The actor of a role: the second level of the supervision tree.
//!
//! It supervises what the role runs on every node, and starts and stops the rest as the control
//! state assigns the role to this node or takes it away.

use std::sync::Arc;
use std::time::Duration;

use rung_host::handle::host::exit_without;
use rung_host::{Host, NodeRole, Tenure};
use rung_proto::Role;
use rung_runtime::{Actor, Child, ChildSpec, Context, Exit, TaskResult, Timer};

const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const PORT_RETRY_DELAY: Duration = Duration::from_secs(15);

pub(crate) fn spec(host: &Arc<Host>, role: &Arc<dyn NodeRole>) -> ChildSpec {
    let (host, kind, role) = (Arc::clone(host), role.role(), Arc::clone(role));
    let create = move |cx: &Context<RoleMessage>| {
        cx.watch(host.control.watch_state(), || RoleMessage::StateChanged);
        cx.watch(host.storage_health.is_isolated.subscribe(), || RoleMessage::StateChanged);
        RoleActor {
            host: Arc::clone(&host),
            role: Arc::clone(&role),
            owned: None,
            retry: cx.timer(|| RoleMessage::RetryPort),
            delayed_stop: cx.timer(|| RoleMessage::StateChanged),
        }
    };
    ChildSpec::actor(name(kind), create).role(kind)
}

/// The name of a role's actor.
pub(crate) fn name(role: Role) -> String {
    format!("role:{}", role.name())
}

enum RoleMessage {
    StateChanged,
    RetryPort,
    ChildExited { name: String, breaks: Option<Role>, exit: Exit },
}

struct RoleActor {
    host: Arc<Host>,
    role: Arc<dyn NodeRole>,
    /// The children that run only while this node owns the role.
    owned: Option<Vec<Child>>,
    retry: Timer,
    delayed_stop: Timer,
}

impl Actor for RoleActor {
    type Message = RoleMessage;

    async fn started(&mut self, cx: &Context<RoleMessage>) -> TaskResult {
        // Children that an earlier life gave up start again.
        self.host.report_mended(self.role.role());
        for spec in Arc::clone(&self.role).everywhere() {
            supervise(spec, cx).keep();
        }
        self.follow_ownership(cx).await;
        Ok(())
    }

    async fn handle(&mut self, message: RoleMessage, cx: &Context<RoleMessage>) -> TaskResult {
        match message {
            RoleMessage::StateChanged => self.follow_ownership(cx).await,
            RoleMessage::RetryPort => self.restart_failed_children(cx),
            RoleMessage::ChildExited { exit: Exit::Finished, .. } => {}
            RoleMessage::ChildExited { name, breaks, exit: Exit::Failed(reason) } => match breaks {
                Some(role) => {
                    self.host.report_broken(role, reason);
                    if !self.role.closed_ports().is_empty() {
                        self.retry.set(PORT_RETRY_DELAY);
                    }
                }
                None => exit_without(&name, &reason),
            },
        }
        Ok(())
    }
}

impl RoleActor {
    /// A role that no other node has taken over must recover here once its port is free.
    fn restart_failed_children(&mut self, cx: &Context<RoleMessage>) {
        let Some(children) = &mut self.owned else { return };
        let role = self.role.role();
        self.host.report_mended(role);
        for (child, spec) in children.iter_mut().zip(Arc::clone(&self.role).tasks()) {
            if child.is_finished() {
                *child = supervise(spec.role(role), cx);
            }
        }
    }

    async fn follow_ownership(&mut self, cx: &Context<RoleMessage>) {
        let role = self.role.role();
        // Clients try another address only if this one refuses them.
        let is_closed = matches!(role, Role::Dns | Role::Lb | Role::Cdn)
            && *self.host.storage_health.is_isolated.borrow();
        let owns = self.host.control.state().owns(self.host.id, role) && !is_closed;
        let delay = self.role.announce(if owns { Tenure::Owned } else { Tenure::Released });
        if !delay.is_zero() && !is_closed {
            return self.delayed_stop.set(delay);
        }
        if owns && self.owned.is_none() {
            let specs = Arc::clone(&self.role).tasks();
            if !specs.is_empty() {
                tracing::info!(role = role.name(), "starting the role on this node");
            }
            self.owned = Some(specs.into_iter().map(|it| supervise(it.role(role), cx)).collect());
        } else if let Some(children) = self.owned.take_if(|_| !owns).filter(|it| !it.is_empty()) {
            tracing::info!(role = role.name(), "stopping the role on this node");
            for child in children {
                child.stop(STOP_TIMEOUT).await;
            }
            self.host.report_mended(role);
        }
    }
}

fn supervise(spec: ChildSpec, cx: &Context<RoleMessage>) -> Child {
    let (name, breaks) = (spec.name().to_owned(), spec.served_role());
    cx.monitored_child(spec.with_long_window(), move |exit| RoleMessage::ChildExited {
        name,
        breaks,
        exit,
    })
}
