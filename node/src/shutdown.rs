//! Waits for a request to stop, and then for the running jobs.

use std::io;
use std::pin::pin;
use std::time::Duration;

use rung_assembly::Node;
use rung_launcher::Process;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How often a node that waits for jobs postpones its SIGKILL.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(1);

/// SIGTERM and SIGINT.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub fn install() -> io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        Ok(Self { terminate, interrupt: signal(SignalKind::interrupt())? })
    }

    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Waits for a signal or for an upgrade's `restart`, and then until the jobs have finished or
    /// SIGINT arrives. Returns whether the node is to restart.
    pub async fn await_stop(
        &mut self,
        restart: impl Future<Output = ()>,
        node: &Node,
        process: &Process,
    ) -> bool {
        let mut is_restart = tokio::select! {
            () = restart => true,
            () = self.recv() => false,
        };
        tracing::info!(node = node.host.name(), "stopping");
        let mut jobs = pin!(node.finish_jobs());
        loop {
            // SIGKILL would also cost the handover of primaries and cache keys.
            if !is_restart && !process.extend_stop_timeout() {
                tracing::warn!("cannot extend the stop timeout, so jobs get only 15 s to finish");
                return false;
            }
            tokio::select! {
                () = &mut jobs => return is_restart,
                _ = self.interrupt.recv() => return false,
                _ = self.terminate.recv() => is_restart = false,
                () = tokio::time::sleep(EXTENSION_INTERVAL) => {}
            }
        }
    }
}
