//! How long `ctl` waits for a change.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::args::Patience;

#[derive(Clone, Copy)]
pub struct Deadline {
    started: Instant,
    pub timeout: Duration,
    /// Whether the user specified `--timeout`.
    is_explicit: bool,
}

impl Deadline {
    pub fn start(patience: Patience) -> Self {
        let is_explicit = patience.timeout.is_some();
        Self { started: Instant::now(), timeout: patience.timeout(), is_explicit }
    }

    fn remaining(self) -> Duration {
        self.timeout.saturating_sub(self.started.elapsed())
    }

    pub async fn reached(self) {
        sleep(self.remaining()).await;
    }

    /// Like [`Deadline::reached`], but the default timeout is paused while `in_run` is true. Runs
    /// have timeouts of their own, and a first build often takes longer than the default.
    pub async fn reached_outside_runs(self, mut in_run: watch::Receiver<bool>) {
        let mut remaining = self.remaining();
        loop {
            let resumed = Instant::now();
            let run_starts = async { in_run.wait_for(|it| *it).await.is_ok() };
            tokio::select! {
                () = sleep(remaining) => return,
                true = run_starts, if !self.is_explicit => {}
            }
            remaining = remaining.saturating_sub(resumed.elapsed());
            if in_run.wait_for(|it| !*it).await.is_err() {
                return sleep(remaining).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn only_the_default_timeout_is_paused_during_a_run() {
        let (short, long) = (Duration::from_millis(200), Duration::from_secs(30));
        let in_run = watch::Sender::new(true);
        let reached = |is_explicit| {
            Deadline { started: Instant::now(), timeout: short, is_explicit }
                .reached_outside_runs(in_run.subscribe())
        };
        timeout(long, reached(true)).await.unwrap();
        let mut paused = std::pin::pin!(reached(false));
        timeout(short * 2, &mut paused).await.unwrap_err();
        in_run.send_replace(false);
        timeout(long, paused).await.unwrap();
    }
}
