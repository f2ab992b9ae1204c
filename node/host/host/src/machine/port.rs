//! A role's server for the apps of this node, as the rest of the role sees it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_api::{Finding, Severity};
use rung_proto::Role;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::machine::port_owner::PortOwner;

/// How long [`Port::take`] waits for requests that still use the server.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between calls of [`Port::is_released`].
pub const PORT_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Whether a server runs, and the addresses that it could not open.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PortState {
    pub(crate) is_open: bool,
    closed: Vec<(SocketAddr, Cause)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Cause {
    InUse(PortOwner),
    /// The owner was gone at the last poll.
    Released,
    Error(String),
}

impl PortState {
    pub(crate) fn problem(&self) -> Option<String> {
        self.closed.first().map(describe)
    }
}

/// `ctl deploy` looks for "cannot listen on", and `rung-setup` for "is in use by".
fn describe((address, cause): &(SocketAddr, Cause)) -> String {
    let why = match cause {
        Cause::InUse(owner) => format!("the port is in use by {owner}"),
        Cause::Released => "the port was in use until a moment ago".to_owned(),
        Cause::Error(error) => error.clone(),
    };
    format!("cannot listen on {address}: {why}")
}

/// Has the server while it runs, and otherwise the reason why it does not.
pub struct Port<S> {
    pub(crate) role: Role,
    server: watch::Sender<Option<Arc<S>>>,
    pub(crate) state: watch::Sender<PortState>,
}

impl<S> Port<S> {
    pub fn new(role: Role) -> Self {
        Self { role, server: watch::Sender::new(None), state: watch::Sender::default() }
    }

    /// The server, while it runs.
    pub fn server(&self) -> Option<Arc<S>> {
        self.server.borrow().clone()
    }

    /// The server of a node that may have just started, unless that takes too long.
    pub async fn coming(&self, patience: Duration) -> Option<Arc<S>> {
        let mut server = self.server.subscribe();
        let there = timeout(patience, server.wait_for(Option::is_some)).await.ok()?;
        there.ok()?.clone()
    }

    /// Why clients here cannot connect, if there is a reason.
    pub fn problem(&self) -> Option<String> {
        self.state.borrow().problem()
    }

    /// The problem as a result of [`NodeRole::closed_ports`](crate::NodeRole::closed_ports).
    pub fn findings(&self) -> Vec<Finding> {
        let check = match self.role {
            Role::Db => "databases",
            Role::Queue => "queues",
            Role::Cache | Role::Redis | Role::Files => self.role.name(),
            _ => "ports",
        };
        let finding = |closed: &(SocketAddr, Cause)| {
            let next = match closed.1 {
                Cause::Error(_) => "check the address and the node's permissions, then restart it",
                _ => "stop the program that listens there; the node retries automatically",
            };
            crate::machine::findings::finding(Severity::Problem, check, describe(closed), next)
        };
        self.state.borrow().closed.iter().map(finding).collect()
    }

    /// Gives back the server that was there.
    pub fn keep(&self, server: Option<Arc<S>>) -> Option<Arc<S>> {
        let state = PortState { is_open: server.is_some(), closed: Vec::new() };
        let previous = self.server.send_replace(server);
        self.state.send_if_modified(|it| std::mem::replace(it, state) != *it);
        previous
    }

    /// Withdraws the server. The problem remains, so that it outlives an actor that it crashed.
    pub fn withdraw(&self) -> Option<Arc<S>> {
        self.state.send_if_modified(|it| std::mem::take(&mut it.is_open));
        self.server.send_replace(None)
    }

    /// Withdraws the server and returns it, so that the caller can stop it. `None` if there is
    /// none, or if a request still holds it after a timeout; then it stops when that ends.
    pub async fn take(&self) -> Option<S> {
        let server = self.withdraw()?;
        let released = async {
            while Arc::strong_count(&server) > 1 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = timeout(RELEASE_TIMEOUT, released).await;
        Arc::into_inner(server)
    }

    /// Records that `address` could not be opened, and which process has it. A running server can
    /// lack several additional addresses.
    pub async fn report_closed(&self, address: SocketAddr, error: String) {
        let cause = self.owner(address).await.map_or(Cause::Error(error), Cause::InUse);
        self.set_cause(address, cause);
    }

    /// Whether an additional address has become free, so that the server should restart. That takes
    /// two polls, so a neighbor that merely restarts keeps its port.
    pub async fn is_released(&self) -> bool {
        let mut closed = self.state.borrow().closed.clone();
        closed.retain(|(_, cause)| !matches!(cause, Cause::Error(_)));
        for (address, cause) in closed {
            match self.owner(address).await {
                None if cause == Cause::Released => return true,
                owner => self.set_cause(address, owner.map_or(Cause::Released, Cause::InUse)),
            }
        }
        false
    }

    async fn owner(&self, address: SocketAddr) -> Option<PortOwner> {
        let known = self.state.borrow().closed.iter().find_map(|closed| match closed {
            (at, Cause::InUse(owner)) if *at == address => Some(owner.clone()),
            _ => None,
        });
        let role = self.role;
        tokio::task::spawn_blocking(move || PortOwner::find(role, address, known)).await.ok()?
    }

    fn set_cause(&self, address: SocketAddr, cause: Cause) {
        let new = (address, cause);
        if self.state.borrow().closed.contains(&new) {
            return;
        }
        if new.1 != Cause::Released {
            tracing::error!(role = %self.role, "{}", describe(&new));
        }
        self.state.send_modify(|PortState { is_open, closed }| {
            closed.retain(|(other, _)| *is_open && *other != address);
            closed.push(new);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_port_is_reported_under_the_check_that_earlier_releases_used() {
        let roles = [Role::Db, Role::Queue, Role::Cache, Role::Redis, Role::Files, Role::Lb];
        let checks = roles.map(|role| {
            let port = Port::<()>::new(role);
            port.set_cause(([127, 0, 0, 1], 1).into(), Cause::Released);
            port.findings().remove(0).check
        });
        assert_eq!(checks, ["databases", "queues", "cache", "redis", "files", "ports"]);
    }

    #[tokio::test]
    async fn who_comes_before_the_server_waits_for_it_for_a_while() {
        let port = Port::new(Role::Cache);
        assert_eq!(port.coming(Duration::from_millis(1)).await, None);
        let starts = async {
            tokio::task::yield_now().await;
            port.keep(Some(Arc::new(7)))
        };
        let (there, before) = tokio::join!(port.coming(Duration::from_secs(60)), starts);
        assert_eq!((there.as_deref(), before), (Some(&7), None));
    }
}
