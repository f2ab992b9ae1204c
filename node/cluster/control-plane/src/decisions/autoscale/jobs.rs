//! How many workers a queue needs: as many as begin every job within the target.
//!
//! What a worker gets done is measured, in jobs for the time that it is at work, so it
//! does not matter whether a job takes a millisecond or an hour. Jobs in hand count as
//! those that wait do, so the answer is the same before workers took them and after.
//!
//! Jobs that a worker only holds until they are due are not load. They need one worker.

use rung_proto::NodeId;

use super::depth::{Depth, Estimator, Rates};
use super::held_back::HeldBack;
use super::meter::{Meter, kept};
use super::{Need, Seen};
use crate::state::words::{count, duration, rate};

/// How long all workers of a step serve before there may be another: what they are
/// needed for is known at once.
pub const SETTLE_MS: u64 = 0;
/// Without a target a job may wait for so long.
const TARGET_WAIT_MS: u64 = 10_000;
/// Arrivals are averaged over so many seconds at least.
const ARRIVALS_S: f64 = 30.0;
/// What workers get done is averaged over so many seconds, and over so many jobs.
const WORK_S: f64 = 20.0;
const WORK_JOBS: f64 = 8.0;
/// While it is not known what a worker gets done, so many find out.
const SCOUTS: u32 = 4;
/// A masked backlog that has not shrunk for this many times the target wait has stalled.
const NOISE_TARGETS: u64 = 3;
/// A worker that holds more jobs than this keeps them from others.
const HOARD: u64 = 100;

/// A queue, as the node that leads it tells.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Jobs {
    /// When these figures were heard, on the observer's clock.
    pub at_ms: u64,
    /// Who counts, and since when.
    pub node: NodeId,
    pub since_ms: u64,
    /// Counters: jobs that came, that were finished, and that workers gave back.
    pub arrived: u64,
    pub finished: u64,
    pub returned: u64,
    /// Jobs that wait, and that workers have.
    pub ready: u64,
    pub held: u64,
    pub oldest_ms: u64,
    pub consumers: u32,
    /// Jobs that are known to be due later. They are in neither `ready` nor `held`.
    pub scheduled: u64,
    /// Whether the first waiting job is due later, so that a worker would only hold it.
    pub next_is_scheduled: bool,
    /// The sample from which this is derived, unless the queue is on AMQP.
    pub backlog: Option<Depth>,
}

impl Jobs {
    /// Whether the counters miss the jobs that arrive and finish between two samples.
    pub(super) fn is_estimate(&self) -> bool {
        self.backlog.is_some_and(|depth| depth.arrived.is_none())
    }

    pub(super) fn is_masked(&self) -> bool {
        self.backlog.is_some_and(|depth| depth.masks_throughput())
    }
}

/// What was learnt of a queue and its workers. All sums forget.
#[derive(Clone, Debug, Default)]
pub struct Work {
    estimator: Estimator,
    pub(super) held_back: HeldBack,
    meter: Meter<3>,
    /// The last figures, and how many workers there were then.
    heard: Option<(Jobs, f64)>,
    arrived: f64,
    watched_s: f64,
    /// What workers got done while jobs waited, so that nobody was idle.
    pressed: Done,
    /// The same while none waited, as far as samples tell who was at work.
    relaxed: Done,
    /// How jobs ended lately.
    done: f64,
    returned: f64,
    /// For so long workers have had jobs and none has ended.
    silent_s: f64,
    /// For how long jobs have waited while no sample showed a completion.
    unfinished_s: f64,
    /// Whether something came between the last two figures, and how many jobs more than
    /// usually do.
    comes: bool,
    lump: f64,
    /// Whether a job has finished since the workers began to hold more than one job each.
    prefetched_jobs_finish: bool,
    /// For how long a scheduled job has been first in a queue that has consumers.
    scheduled_first_s: f64,
}

/// Jobs that were finished in so many seconds of a worker's time.
#[derive(Clone, Copy, Debug, Default)]
struct Done {
    jobs: f64,
    busy_s: f64,
}

impl Done {
    /// Takes in what so many workers did.
    fn add(&mut self, jobs: f64, workers: f64, passed_s: f64) {
        if self.jobs > WORK_JOBS {
            let keep = kept(passed_s, WORK_S);
            self.jobs *= keep;
            self.busy_s *= keep;
        }
        self.jobs += jobs;
        self.busy_s += workers * passed_s;
    }

    /// Jobs that one worker finishes in a second.
    fn speed(&self) -> Option<f64> {
        // Samples miss short jobs: nobody is believed to be faster than this.
        const FASTEST: f64 = 10_000.0;
        (self.jobs >= 1.0).then(|| (self.jobs / self.busy_s).min(FASTEST))
    }
}

impl Work {
    pub(super) fn need_for_backlog(&mut self, seen: &Seen, depth: &Depth) -> Need {
        let rates =
            Rates { arrivals: self.arrived / self.watched_s.max(1.0), speed: self.pressed.speed() };
        let jobs = self.estimator.jobs(seen, depth, rates);
        let mut need = Need { sees: depth.describe(), ..self.need(seen, &jobs) };
        if need.idle && self.estimator.may_miss_jobs(seen) {
            need.idle = false;
            need.sees.push_str(" Its recent jobs were too short to appear in samples.");
        }
        need
    }

    /// The jobs that a worker runs at once. On AMQP, further ones may only be prefetched.
    fn slots(&self, jobs: &Jobs) -> f64 {
        jobs.backlog.map_or(1.0, |_| self.estimator.concurrency())
    }

    pub(super) fn need(&mut self, seen: &Seen, jobs: &Jobs) -> Need {
        let active = active(seen, jobs);
        self.learn(seen, jobs, active);
        let there = jobs.ready.saturating_add(jobs.held) as f64;
        let speed = self.speed(jobs, active);
        let (processes, aim) = match speed {
            Some(speed) => self.enough(seen, jobs, speed),
            // The next sample measures the speed.
            None if jobs.backlog.is_some() => {
                let workers = (there / self.slots(jobs)).min(f64::from(seen.wanted.max(1)));
                (workers, "would run the jobs".to_owned())
            }
            // Some find out before there are many.
            None if seen.wanted < SCOUTS => {
                let aim = "would show how long a job takes".to_owned();
                (there.min(f64::from(SCOUTS)), aim)
            }
            None => (there, String::new()),
        };
        let useless = if self.returned >= 3.0 && self.returned > self.done {
            Some("Most jobs are requeued unfinished; see `ctl logs`.".to_owned())
        } else if speed.is_none() && seen.wanted >= SCOUTS {
            Some("The job duration is not known yet.".to_owned())
        } else {
            None
        };
        let processes = match self.may_all_be_scheduled(seen, jobs) {
            true => processes.min(f64::from(seen.wanted.max(1))),
            false => processes,
        };
        // A short job needs so small a part of a worker that it would be rounded to none.
        let needs_one = there > 0.0 || jobs.scheduled > 0;
        let processes = if needs_one { processes.max(1.0) } else { processes };
        let idle = there == 0.0 && !self.comes && jobs.scheduled == 0;
        let sees = describe(seen, jobs, speed.filter(|_| active > 0.0));
        let late = jobs.oldest_ms > target_ms(seen);
        let processes = if idle { 0.0 } else { processes };
        let mut need =
            Need { processes, idle, late, useless, undo_to: None, ceiling: None, aim, sees };
        self.held_back.apply(seen, jobs, &mut need);
        need
    }

    /// Whether nothing shows that more workers would have work: the workers hold a stock of
    /// jobs and finish none, or the waiting jobs begin with one that they would only hold.
    fn may_all_be_scheduled(&self, seen: &Seen, jobs: &Jobs) -> bool {
        match jobs.ready {
            0 => jobs.held > u64::from(seen.serving) && !self.prefetched_jobs_finish,
            _ => {
                jobs.next_is_scheduled && self.scheduled_first_s * 1_000.0 < target_ms(seen) as f64
            }
        }
    }

    fn learn(&mut self, seen: &Seen, jobs: &Jobs, active: f64) {
        let before = self.heard;
        if before.is_some_and(|(before, _)| before.at_ms >= jobs.at_ms) {
            return;
        }
        self.heard = Some((*jobs, active));
        let counters = [jobs.arrived, jobs.finished, jobs.returned];
        let added = self.meter.added([((jobs.node, jobs.since_ms), counters)].into_iter());
        let Some((before, were_active)) = before else { return };
        let passed_s = (jobs.at_ms - before.at_ms) as f64 / 1_000.0;
        let [arrived, finished, returned] = added.map(|count| count as f64);
        self.comes = arrived > 0.0;
        self.prefetched_jobs_finish = before.held.min(jobs.held) > u64::from(seen.serving)
            && (self.prefetched_jobs_finish || finished > 0.0);
        let is_blocked = |jobs: &Jobs| jobs.next_is_scheduled && jobs.consumers > 0;
        let stays_blocked = is_blocked(&before) && is_blocked(jobs);
        self.scheduled_first_s =
            if stays_blocked { self.scheduled_first_s + passed_s } else { 0.0 };
        let scheduled = jobs.scheduled.saturating_sub(before.scheduled) as f64;
        self.lump = arrived - scheduled - self.arrived / self.watched_s.max(ARRIVALS_S) * passed_s;
        let keep = kept(passed_s, averaged_s(seen));
        self.arrived = self.arrived * keep + arrived;
        self.watched_s = self.watched_s * keep + passed_s;
        let keep = kept(passed_s, ARRIVALS_S);
        self.done = self.done * keep + finished;
        self.returned = self.returned * keep + returned;
        // Workers that poll a backlog can be overloaded although no sample shows a running job.
        let is_behind =
            jobs.backlog.is_some() && before.ready > 0 && jobs.oldest_ms > target_ms(seen);
        self.unfinished_s =
            if finished > 0.0 || jobs.ready == 0 { 0.0 } else { self.unfinished_s + passed_s };
        // Without a counter, arrivals mask the jobs that have finished.
        let keeps_speed = arrived > 0.0 && self.is_noise(seen, jobs);
        if jobs.is_estimate()
            && jobs.ready >= before.ready.max(1)
            && finished == 0.0
            && (keeps_speed || jobs.oldest_ms < target_ms(seen) / 2)
        {
            return;
        }
        let hides_running = jobs.backlog.is_some_and(|depth| depth.running.is_none());
        let is_busy = |jobs: &Jobs| jobs.held > 0 && (jobs.ready > 0 || !hides_running);
        let same =
            finished == 0.0 && returned == 0.0 && (is_behind || is_busy(&before) && is_busy(jobs));
        self.silent_s = if same { self.silent_s + passed_s } else { 0.0 };
        // What is given back tells nothing of how long a job takes.
        if returned > finished || active == 0.0 {
            return;
        }
        match (before.ready, jobs.ready) {
            (0, 0) if !hides_running && !jobs.is_estimate() => {
                self.relaxed.add(
                    finished,
                    active.min(jobs.held as f64 / self.slots(jobs)),
                    passed_s,
                );
            }
            // Even if workers were idle in between, they are at least this fast.
            (1.., 0)
                if self.pressed.speed().is_some_and(|it| finished > it * active * passed_s)
                    && jobs.backlog.is_some() =>
            {
                self.pressed.add(finished, active.max(were_active), passed_s);
            }
            // Nobody knows for how long there was enough to do.
            (0, _) | (_, 0) => {}
            // Processes that have only just started have nothing to show.
            _ if jobs.held == 0 && finished == 0.0 && !is_behind => {}
            _ => self.pressed.add(finished, active.midpoint(were_active), passed_s),
        }
    }

    /// Whether chance explains that a masked backlog has not shrunk, although jobs finish.
    fn is_noise(&self, seen: &Seen, jobs: &Jobs) -> bool {
        jobs.is_masked()
            && self.pressed.speed().is_some()
            && self.unfinished_s * 1e3 <= target_ms(seen).saturating_mul(NOISE_TARGETS) as f64
    }

    /// Jobs that one worker finishes in a second, as far as anybody can know.
    fn speed(&self, jobs: &Jobs, active: f64) -> Option<f64> {
        let measured = match (self.pressed.speed(), self.relaxed.speed()) {
            (Some(pressed), Some(relaxed)) => Some(pressed.min(relaxed)),
            (pressed, relaxed) => pressed.or(relaxed),
        };
        // Nobody who has a job has ended one for a time: they take at least that long.
        let silent = self.silent_s;
        let at_most = (jobs.held as f64 / active.max(1.0)).max(1.0) / silent;
        match measured {
            Some(speed) if silent * speed * active.max(1.0) > 5.0 => Some(speed.min(at_most)),
            None if silent >= 1.0 => Some(at_most),
            measured => measured,
        }
    }

    /// Workers that begin all jobs within the target, and what that is called.
    fn enough(&self, seen: &Seen, jobs: &Jobs, speed: f64) -> (f64, String) {
        let target_ms = target_ms(seen);
        let target_s = target_ms as f64 / 1_000.0;
        // Many that came together may be done already: the next ones want to be as well.
        let there = (jobs.ready.saturating_add(jobs.held) as f64).max(self.lump);
        // What came and still waits is not counted twice.
        let waits = jobs.ready as f64;
        let comes = (self.arrived - waits).max(0.0) / self.watched_s.max(ARRIVALS_S / 3.0);
        // Late jobs cannot rely on workers that have finished none for so long.
        let is_stuck = jobs.oldest_ms > target_ms
            && self.silent_s > target_s / 2.0
            && !self.is_noise(seen, jobs);
        let speed = if is_stuck { 0.0 } else { speed };
        // Each has one job in hand and begins others for as long as one may wait.
        let needed = (there + comes * target_s) / (self.slots(jobs) + speed * target_s);
        let aim = match jobs.ready {
            0 => "would keep up with incoming jobs".to_owned(),
            _ => format!("would start all waiting jobs within {}", duration(target_ms)),
        };
        let have = f64::from(seen.serving.saturating_add(seen.starting).min(seen.wanted));
        if needed <= have {
            return (needed, aim);
        }
        // New ones have less time, since they start first.
        let start_up_s = seen.start_up_ms.unwrap_or(0) as f64 / 1_000.0;
        let left_s = (target_s - start_up_s).max(target_s / 2.0);
        let needed = have + (needed - have) * target_s / left_s;
        // Nobody waits for more than one worker for each job.
        (needed.min((there / self.slots(jobs)).max(1.0)), aim)
    }
}

/// Workers that take jobs. One may serve and not have connected yet; those that ask for
/// jobs one by one are no consumers.
fn active(seen: &Seen, jobs: &Jobs) -> f64 {
    match jobs.consumers {
        0 => f64::from(seen.serving),
        consumers => f64::from(seen.serving.min(consumers)),
    }
}

pub(super) fn target_ms(seen: &Seen) -> u64 {
    seen.target_wait_ms.unwrap_or(TARGET_WAIT_MS).max(1)
}

fn averaged_s(seen: &Seen) -> f64 {
    (target_ms(seen) as f64 / 1_000.0).clamp(ARRIVALS_S, 600.0)
}

fn describe(seen: &Seen, jobs: &Jobs, speed: Option<f64>) -> String {
    let waits = match jobs.ready {
        0 => "No jobs are waiting".to_owned(),
        1 => format!("1 job has been waiting for {}", duration(jobs.oldest_ms)),
        ready => format!("{ready} jobs are waiting, the oldest for {}", duration(jobs.oldest_ms)),
    };
    let held = match jobs.held {
        0 => "none is in progress".to_owned(),
        1 => "1 is in progress".to_owned(),
        held => format!("{held} are in progress"),
    };
    let serves = if seen.serving == 1 { "is ready" } else { "are ready" };
    let mut text = format!("{waits}, and {held}. {} {serves}", seen.count(seen.serving));
    match speed {
        Some(speed) => text.push_str(&format!("; each finishes {}.", rate(speed))),
        None => text.push('.'),
    }
    if jobs.scheduled > 0 {
        text.push_str(&format!(" Scheduled for later: {}.", count(jobs.scheduled, "job")));
    }
    if jobs.ready == 0 && jobs.held > HOARD.saturating_mul(u64::from(seen.serving.max(1))) {
        let all = count(jobs.held, "job");
        text.push_str(&format!(
            " The workers have prefetched all {all}, so new workers get none. Lower their \
             prefetch count."
        ));
    }
    text
}
