//! Records the crashes of a new worker, until one of its processes has outlasted the probation.

use std::sync::Arc;
use std::time::Duration;

use rung_api::backlog::Backlog;
use rung_api::probation::ProbationReport;
use rung_api::soft::InstanceState;
use rung_runtime::Context;
use tokio::time::Instant;

use super::operation::Operation;
use super::{Instance, InstanceMessage, Outcome, off_thread};
use crate::family::Family;
use crate::lifecycle::Event;
use crate::procfs;

/// The next health check ends the probation, so it lasts at most 10 s.
const MIN_UPTIME: Duration = Duration::from_secs(9);
const SOCKET_POLL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Probation {
    pub report: ProbationReport,
    /// The start of the current process.
    launched: Option<Instant>,
}

impl Instance {
    /// Call it after the lifecycle has handled the event.
    pub(super) fn follow_probation(&mut self, event: &Event, cx: &Context<InstanceMessage>) {
        let Some(Probation { report, launched }) = &mut self.probation else { return };
        let state = self.lifecycle.state();
        if report.is_over || matches!(state, InstanceState::Draining | InstanceState::Stopped) {
            return;
        }
        report.was_healthy = self.lifecycle.was_healthy();
        match event {
            Event::Launched(Ok(())) => *launched = Some(Instant::now()),
            Event::Gone | Event::Launched(Err(_)) => {
                let problem = self.lifecycle.problem().unwrap_or_default();
                report.cause = format!("{problem}{}", self.last.text());
                (report.crashes, *launched) = (report.crashes.saturating_add(1), None);
            }
            Event::ExitedCleanly(_) => report.is_over = true,
            Event::Checked(_) if state == InstanceState::Healthy => {
                report.is_over = launched.is_some_and(|it| it.elapsed() >= MIN_UPTIME);
            }
            _ => {}
        }
        if report.is_over && report.crashes == 0 {
            self.probation = None;
        } else if report.crashes == 1 && *event == Event::Launched(Ok(())) {
            self.work = self.watch_connections(cx);
        }
    }

    /// A worker that crashes before it connects to the store of its jobs has not crashed on a job.
    fn watch_connections(&self, cx: &Context<InstanceMessage>) -> Option<Operation> {
        let variables: &[&str] = match self.spec.worker()?.backlog {
            Some(Backlog::Redis { .. }) => &["REDIS_URL"],
            Some(Backlog::Sql { .. }) => &["DATABASE_URL"],
            None => &["QUEUE_URL", "REDIS_URL", "DATABASE_URL"],
        };
        let urls = variables.iter().filter_map(|name| self.spec.env.get(*name));
        let ports = Vec::from_iter(urls.filter_map(|url| port_of(url)));
        let family = Arc::clone(&self.running.as_ref()?.family);
        let deadline = Instant::now() + MIN_UPTIME;
        Some(Operation::start(cx, async move {
            while Instant::now() < deadline {
                let (family, ports) = (Arc::clone(&family), ports.clone());
                if off_thread(move || is_connected(&family, &ports)).await {
                    return Outcome::Connected;
                }
                tokio::time::sleep(SOCKET_POLL).await;
            }
            Outcome::Done
        }))
    }
}

fn port_of(url: &str) -> Option<u16> {
    url.split(['/', '?']).nth(2)?.rsplit(':').next()?.parse().ok()
}

fn is_connected(family: &Family, ports: &[u16]) -> bool {
    let own = procfs::socket_inodes(&family.processes());
    let read = |table| std::fs::read(format!("/proc/{}/net/{table}", family.pid)).ok();
    let tables = ["tcp", "tcp6"].into_iter().filter_map(read);
    let mut sockets = tables.flat_map(|table| procfs::parse_sockets(&table));
    !own.is_empty() && sockets.any(|it| own.contains(&it.inode) && ports.contains(&it.remote_port))
}
