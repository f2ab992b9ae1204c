//! A role's server for the apps of this node, as the rest of the role sees it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rung_proto::Role;
use rung_proto::api::{Finding, Severity};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long [`Port::take`] waits for requests that still use the server.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Has the server while it runs, and otherwise the reason why it does not.
pub struct Port<S> {
    role: Role,
    /// Whom nobody can reach without it.
    missed: &'static str,
    server: watch::Sender<Option<Arc<S>>>,
    problem: Mutex<Option<String>>,
}

impl<S> Port<S> {
    /// `missed` as in "apps here cannot reach their queues".
    pub fn new(role: Role, missed: &'static str) -> Self {
        Self { role, missed, server: watch::Sender::new(None), problem: Mutex::default() }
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
        self.problem.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The problem as a result of [`NodeRole::closed_ports`](crate::NodeRole::closed_ports).
    pub fn findings(&self) -> Vec<Finding> {
        let next = "stop the program that listens there; the node retries automatically";
        let check = match self.role {
            Role::Db => "databases",
            Role::Queue => "queues",
            Role::Cache | Role::Redis | Role::Files => self.role.name(),
            _ => "ports",
        };
        let finding = |why| crate::doctor::finding(Severity::Problem, check, why, next);
        Vec::from_iter(self.problem().map(finding))
    }

    /// Gives back the server that was there.
    pub fn keep(&self, server: Option<Arc<S>>) -> Option<Arc<S>> {
        *self.problem.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.server.send_replace(server)
    }

    /// Withdraws the server. The problem remains, so that it outlives an actor that it crashed.
    pub fn withdraw(&self) -> Option<Arc<S>> {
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

    /// Says why there is no server, if that is news.
    pub fn complain(&self, why: String) {
        let mut problem = self.problem.lock().unwrap_or_else(PoisonError::into_inner);
        if problem.as_ref() != Some(&why) {
            tracing::error!(
                role = %self.role,
                why,
                "apps on this node cannot reach their {}",
                self.missed
            );
            *problem = Some(why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_port_is_reported_under_the_check_that_earlier_releases_used() {
        let roles = [Role::Db, Role::Queue, Role::Cache, Role::Redis, Role::Files, Role::Lb];
        let checks = roles.map(|role| {
            let port = Port::<()>::new(role, "");
            port.complain("in use".to_owned());
            port.findings().remove(0).check
        });
        assert_eq!(checks, ["databases", "queues", "cache", "redis", "files", "ports"]);
    }

    #[tokio::test]
    async fn who_comes_before_the_server_waits_for_it_for_a_while() {
        let port = Port::new(Role::Cache, "cache");
        assert_eq!(port.coming(Duration::from_millis(1)).await, None);
        let starts = async {
            tokio::task::yield_now().await;
            port.keep(Some(Arc::new(7)))
        };
        let (there, before) = tokio::join!(port.coming(Duration::from_secs(60)), starts);
        assert_eq!((there.as_deref(), before), (Some(&7), None));
    }
}
