//! A standby that sleeps although it should start a process to receive the log.
//!
//! By itself that happens when it misses a signal. Here it may start no process for a while,
//! which leaves it in the same state.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use rung_postgres::Doing;
use rung_proto::NodeId;
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process};
use tokio::time::timeout;

use super::{Lab, PATIENCE};

impl Lab {
    /// Ends the process by which a node's server receives the log, and lets it start no other.
    pub async fn stop_receiving(&self, number: u64) {
        let found = self.ask_server(number, "SELECT pid, 0 FROM pg_stat_wal_receiver").await;
        self.limit_processes(number, "0");
        kill_process(Pid::from_raw(found[0].0).unwrap(), Signal::TERM).unwrap();
        self.until(number, |doing| *doing == Doing::Changes).await;
    }

    /// The server may start processes again, and is not told.
    pub fn allow_processes(&self, number: u64) {
        let usual = getrlimit(Resource::Nproc).current;
        self.limit_processes(number, &usual.map_or("unlimited".to_owned(), |it| it.to_string()));
    }

    /// Waits until a copy takes nothing from the primary of that term.
    pub async fn until_sealed(&self, number: u64, term: u64) {
        let mut report = self.shared.copies.lock().unwrap()[&NodeId(number)].report();
        let sealed = timeout(PATIENCE, report.wait_for(|report| report.promise > Some(term)));
        assert!(sealed.await.is_ok(), "n{number}: {:?}", report.borrow());
    }

    /// As the server's own user: in a container, root may lack the right.
    fn limit_processes(&self, number: u64, most: &str) {
        let owner = self.data(number).metadata().unwrap();
        let server = self.server(number).expect("a server").as_raw_nonzero();
        let status = Command::new("setpriv")
            .args([format!("--reuid={}", owner.uid()), format!("--regid={}", owner.gid())])
            .args(["--keep-groups", "prlimit"])
            .args([format!("--pid={server}"), format!("--nproc={most}:")])
            .status();
        assert!(status.unwrap().success());
    }
}
