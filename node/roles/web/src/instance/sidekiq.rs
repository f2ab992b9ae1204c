//! Lets Sidekiq finish its jobs before SIGTERM, which would interrupt them after 25 s.
//!
//! SIGTSTP stops it from fetching. Its process title then shows when no thread is busy.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rung_api::backlog::Library;
use rung_runtime::Context;
use rustix::process::Signal;

use super::operation::Operation;
use super::{Instance, InstanceMessage, Outcome, off_thread};
use crate::family::{self, Family};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that Sidekiq needs after SIGTERM to requeue unfinished jobs. SIGKILL would lose them.
const REQUEUE_TIME: Duration = Duration::from_secs(30);

impl Instance {
    /// Sends SIGTERM, unless Sidekiq is busy and has time left. [`Outcome::StillBusy`] then follows.
    pub(super) async fn terminate(&mut self, is_first_try: bool, cx: &Context<InstanceMessage>) {
        let library = self.spec.worker().and_then(|worker| worker.backlog.as_ref()?.library());
        let kill_at = Duration::from_millis(self.lifecycle.deadline().unwrap_or(0));
        let may_wait = library == Some(Library::Sidekiq)
            && self.created.elapsed() + REQUEUE_TIME < kill_at
            && !self.shared.is_stopping.load(Ordering::Relaxed);
        let family = self.running.as_ref().filter(|_| may_wait).map(|it| Arc::clone(&it.family));
        let Some(family) = family else { return self.send_sigterm(cx).await };
        if off_thread(move || quiet(&family)).await {
            return self.send_sigterm(cx).await;
        }
        if is_first_try {
            self.note("SIGTERM is delayed until Sidekiq has finished its jobs".to_owned());
        }
        self.work = Some(Operation::start(cx, async {
            tokio::time::sleep(POLL_INTERVAL).await;
            Outcome::StillBusy
        }));
    }
}

/// Signals the Sidekiq processes that still fetch jobs, and returns whether all are finished.
/// A process sets its title after its signal handlers, so SIGTSTP suspends nothing.
fn quiet(family: &Family) -> bool {
    let mut is_finished = true;
    for process in family.processes() {
        let title = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        let title = String::from_utf8_lossy(&title);
        let parts = title.strip_prefix("sidekiq ").and_then(|rest| rest.split_once(" busy]"));
        let Some((threads, flags)) = parts else { continue };
        let is_quiet = flags.contains("stopping");
        if !is_quiet {
            family::send(&[process], Signal::TSTP);
        }
        is_finished &= is_quiet && threads.contains("[0 of ");
    }
    is_finished
}
