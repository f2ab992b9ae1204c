//! The actor that owns the store. It also maintains it, and publishes the [`Report`].

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rung_host::machine::clock::now_ms;
use rung_proto::Role;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_series::{SETTLE_MS, Store, until_next_sample};
use tokio::task::{JoinError, spawn_blocking};

use crate::report::Report;
use crate::{DIRECTORY, Recorder, markers};

const MAX_DISK_BYTES: u64 = 512 << 20;
const TICKS_PER_MAINTENANCE: u64 = 6;
/// Incidents are also searched in the first ticks, while the node catches up, and during errors.
const TICKS_PER_SEARCH: u64 = 30;
const FIRST_TICKS: u64 = 3;
/// How long the clock must have run without a step before it may expire files.
const STEADY_AFTER: Duration = Duration::from_secs(3600);
const MAX_DRIFT_MS: u64 = 60_000;

pub enum StoreMessage {
    Run(Box<dyn FnOnce(&mut Store) + Send>),
    /// The samples of all nodes should have arrived.
    Tick,
}

pub fn spec(recorder: &Recorder) -> ChildSpec {
    let (inbox, recorder) = (&recorder.store, recorder.clone());
    ChildSpec::actor_with_inbox("history-store", inbox, move |cx| {
        cx.notify(StoreMessage::Tick);
        StoreActor {
            recorder: recorder.clone(),
            store: None,
            timer: cx.timer(|| StoreMessage::Tick),
            ticks: 0,
            steady_since: (Instant::now(), now_ms()),
        }
    })
}

struct StoreActor {
    recorder: Recorder,
    /// Absent before its first use, and while a blocking thread has it.
    store: Option<Store>,
    timer: Timer,
    ticks: u64,
    /// Both clocks at the last step of the wall clock.
    steady_since: (Instant, u64),
}

impl Actor for StoreActor {
    type Message = StoreMessage;

    async fn handle(&mut self, message: StoreMessage, _: &Context<StoreMessage>) -> TaskResult {
        match message {
            StoreMessage::Run(work) => self.run(work).await?,
            StoreMessage::Tick => {
                // The margin covers a timer that fires early by the wall clock.
                self.timer.set(until_next_sample(now_ms().saturating_sub(SETTLE_MS + 50)));
                self.tick().await?;
            }
        }
        Ok(())
    }
}

impl StoreActor {
    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let (store, directory) = (self.store.take(), self.recorder.host.data.join(DIRECTORY));
        let (store, result) = spawn_blocking(move || {
            let mut store = store.unwrap_or_else(|| Store::open(&directory, MAX_DISK_BYTES));
            let result = work(&mut store);
            (store, result)
        })
        .await?;
        self.store = Some(store);
        Ok(result)
    }

    async fn tick(&mut self) -> Result<(), JoinError> {
        let state = self.recorder.host.control.state();
        let balancers = state
            .nodes
            .values()
            .filter(|node| [Role::Lb, Role::Cdn].into_iter().any(|role| state.owns(node.id, role)));
        let balancers: BTreeSet<String> = balancers.map(|node| node.name.clone()).collect();
        let (cluster, is_clock_steady) = (markers::cluster(&state), self.is_clock_steady());
        let maintains = self.ticks.is_multiple_of(TICKS_PER_MAINTENANCE);
        let searches = self.ticks < FIRST_TICKS || self.ticks.is_multiple_of(TICKS_PER_SEARCH);
        self.ticks += 1;
        let mut report: Report = self.recorder.report.borrow().clone();
        let update = move |store: &mut Store| {
            if maintains {
                store.maintain(now_ms(), is_clock_steady);
            }
            report.update(store, &cluster, &balancers, searches, now_ms());
            report
        };
        let report = self.run(update).await?;
        self.recorder.report.send_replace(report);
        Ok(())
    }

    fn is_clock_steady(&mut self) -> bool {
        let (instant, wall_ms) = self.steady_since;
        let elapsed = instant.elapsed();
        if (wall_ms + elapsed.as_millis() as u64).abs_diff(now_ms()) > MAX_DRIFT_MS {
            self.steady_since = (Instant::now(), now_ms());
            return false;
        }
        elapsed >= STEADY_AFTER
    }
}
