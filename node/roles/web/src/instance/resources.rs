//! An instance's resource usage, and the warnings about its limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_cgroups::{Limit, OomKills};
use rung_proto::run::Usage;
use rung_runtime::Context;

use super::operation::Operation;
use super::{Instance, InstanceMessage, Outcome, off_thread};
use crate::family::Family;
use crate::launch::Running;
use crate::usage::{Meter, Sample};
use crate::warnings;

/// How long a limit that was reached stays in the instance's `problem`. A restart takes only
/// moments, so nobody would see it otherwise.
const WARNING_LIFETIME: Duration = Duration::from_secs(3600);

/// The limits that the processes of one start have reached.
#[derive(Clone, Copy, Default)]
pub(super) struct LimitEvents {
    oom_kills: Option<OomKills>,
    process_limit: Option<Limit>,
}

impl LimitEvents {
    /// Blocks.
    pub fn read(family: &Family) -> Self {
        let groups = family.groups();
        Self { oom_kills: groups.oom_kills(), process_limit: groups.reached_process_limit() }
    }
}

#[derive(Default)]
pub(super) struct Resources {
    /// Set while there is a process.
    meter: Option<Meter>,
    /// Those of the current start that are in the log already.
    logged: LimitEvents,
    unenforced: Vec<String>,
    /// The latest limit that was reached, and when.
    reached: Option<(String, Instant)>,
}

impl Resources {
    pub fn usage(&self) -> Option<Usage> {
        self.meter.as_ref()?.usage()
    }

    pub fn average_usage(&self) -> Option<Usage> {
        self.meter.as_ref()?.average()
    }

    /// Adds the warnings to the lifecycle's problem, each on a line of its own.
    pub fn with_warnings(&self, problem: Option<String>) -> Option<String> {
        let reached = self.reached.iter().filter(|(_, at)| at.elapsed() < WARNING_LIFETIME);
        let warnings = reached.map(|(text, _)| text).chain(&self.unenforced);
        let is_new =
            |text: &&String| !problem.as_ref().is_some_and(|it| it.starts_with(text.as_str()));
        let lines = problem.iter().chain(warnings.filter(is_new));
        Some(lines.map(String::as_str).collect::<Vec<_>>().join("\n")).filter(|it| !it.is_empty())
    }
}

impl Instance {
    pub(super) fn start_sampling(&mut self, running: &Running, cx: &Context<InstanceMessage>) {
        self.resources.meter = Some(Meter::new(Instant::now()));
        self.resources.logged = LimitEvents::default();
        self.resources.unenforced = running.family.groups().unenforced();
        self.sample = Some(self.next_sample(Arc::clone(&running.family), cx));
    }

    fn next_sample(&self, family: Arc<Family>, cx: &Context<InstanceMessage>) -> Operation {
        let interval = self.shared.config.policy.usage_interval;
        Operation::start(cx, async move {
            rung_sched::tick(interval).await;
            let read = move || (Some(Sample::take(&family)), LimitEvents::read(&family));
            let (sample, events) = off_thread(read).await;
            Outcome::Sampled(sample, events)
        })
    }

    pub(super) fn on_sample(
        &mut self,
        sample: Option<Sample>,
        events: LimitEvents,
        cx: &Context<InstanceMessage>,
    ) {
        if let (Some(meter), Some(sample)) = (&mut self.resources.meter, sample) {
            meter.add(sample);
        }
        if let Some(warning) = self.record(events) {
            self.note(warning);
        }
        let family = self.running.as_ref().map(|running| Arc::clone(&running.family));
        self.sample = family.map(|family| self.next_sample(family, cx));
        self.report();
    }

    /// The first process has exited. Returns `how`, after the limit that is the likely cause.
    pub(super) fn stop_sampling(&mut self, how: String, events: LimitEvents) -> String {
        (self.sample, self.resources.meter) = (None, None);
        match self.record(events) {
            Some(warning) => [warning, how].join(warnings::BEFORE_EXIT),
            None => how,
        }
    }

    /// Returns a warning if a limit was reached since the previous call.
    fn record(&mut self, events: LimitEvents) -> Option<String> {
        let logged = &mut self.resources.logged;
        let warning = match (events.oom_kills, events.process_limit) {
            (Some(kills), _) if events.oom_kills != logged.oom_kills => {
                let before = logged.oom_kills.replace(kills).map_or(0, |before| before.count);
                warnings::out_of_memory(kills.limit, kills.count.saturating_sub(before))
            }
            (_, Some(limit)) if logged.process_limit.is_none() => {
                logged.process_limit = Some(limit);
                warnings::process_limit(limit)
            }
            _ => return None,
        };
        self.resources.reached = Some((warning.clone(), Instant::now()));
        Some(warning)
    }
}
