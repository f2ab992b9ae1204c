//! Changes the configuration of replicas, and waits for their reports.

use std::time::Duration;

use rung_postgres::{Answer, Group, Question, Report, ServerSettings};
use rung_proto::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Busy, Lab, PATIENCE};

impl Lab {
    /// Sets the stall timeout of the replicas that start from now on.
    pub fn set_stall_timeout(&self, stall_timeout: Duration) {
        *self.shared.stall_timeout.lock().unwrap() = stall_timeout;
    }

    /// The settings that one node's replica should run with.
    pub fn settings(&self, number: u64) -> watch::Sender<ServerSettings> {
        self.shared.settings.lock().unwrap().entry(NodeId(number)).or_default().clone()
    }

    pub async fn until_report(&self, number: u64, matches: impl Fn(&Report) -> bool) {
        let mut report = self.shared.copies.lock().unwrap()[&NodeId(number)].report();
        let done = timeout(PATIENCE, report.wait_for(matches));
        assert!(done.await.is_ok(), "n{number}: {:?}", report.borrow());
    }

    /// Polls a replica as a primary does to renew its lease.
    pub async fn confirms_term(&self, number: u64, term: u64) -> bool {
        let response = self.shared.ask(NodeId(number), Question::Report).await;
        matches!(response, Ok(Answer::Report(report)) if report.is_with(term))
    }

    /// Stops the process that replays WAL on a standby.
    pub async fn stop_replay(&self, number: u64) -> Busy {
        let query = "SELECT pid, 0 FROM pg_stat_activity WHERE backend_type = 'startup'";
        let process = Pid::from_raw(self.ask_server(number, query).await[0].0).unwrap();
        kill_process(process, Signal::STOP).unwrap();
        Busy(process)
    }
}
