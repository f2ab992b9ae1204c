//! How many processes a group should have: a worker with its queue, or the web
//! processes of an app.
//!
//! [`decide`] is a pure function of what is seen and of a short [`Memory`]. How many
//! processes the load needs is worked out in `jobs` for workers and in `requests`
//! for web processes. What they share is here: how fast the number may follow.
//!
//! - Up at once, but a step at most doubles the number or adds four, and waits until the
//!   step before has taken effect. What does not start, or fails at its work, gets no
//!   company.
//! - Down to the most that was needed in the last five minutes. Who has not watched for
//!   so long, because it leads since a moment ago, takes nothing away.
//! - A step that adds no completions is undone, and tried again after a backoff.
//! - A tenth too many or too few is left as it is, unless something waits too long.
//! - Without figures the number stays.

use std::collections::VecDeque;

use rung_bundle::Instances;

mod depth;
mod discovery;
mod groups;
mod held_back;
mod jobs;
mod meter;
mod queues;
mod requests;
mod scale_in;
mod spread;

pub use depth::Depth;
pub use groups::Autoscaler;
pub use jobs::Jobs;
pub use requests::{Balancer, Requests, Sessions};

use crate::state::words::{count, duration};

/// For so long what was needed is kept, unless somebody says otherwise.
pub const WINDOW_MS: u64 = 300_000;
/// Figures that are older say nothing of now.
const STALE_MS: u64 = 15_000;
/// After a pause of this length a memory is of no use: somebody else decided meanwhile.
const FORGET_MS: u64 = 30_000;
/// How long some processes of a step may take to start before the others count as all
/// that will come.
const PATIENCE_MS: u64 = 30_000;
/// The number does not fall again sooner: what fell quickly is followed at once.
const CALM_MS: u64 = 15_000;
/// A share of the number that is too little to act on.
const DEAD_BAND: f64 = 0.1;

/// What is seen of one group of processes.
#[derive(Clone, PartialEq, Debug)]
pub struct Seen {
    /// On a clock of the observer that never goes back.
    pub now_ms: u64,
    /// For so long what was needed is kept.
    pub window_ms: u64,
    pub bounds: Instances,
    /// How long work may wait; without it, what suits the kind of work.
    pub target_wait_ms: Option<u64>,
    pub wanted: u32,
    pub starting: u32,
    pub serving: u32,
    /// Those that crashed and are not well since.
    pub failing: u32,
    /// How long a process takes from being placed until it serves, where one has.
    pub start_up_ms: Option<u64>,
    pub load: Load,
}

/// The work of a group, as far as there are figures.
#[derive(Clone, PartialEq, Debug)]
pub enum Load {
    /// Workers, with the queue that they consume from.
    Jobs(Option<Jobs>),
    /// Workers with a backlog in Redis or SQL.
    Depth(Option<Depth>),
    /// Web processes, with what the balancers tell.
    Requests(Option<Requests>),
}

/// How many there should be, and why.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    pub wanted: u32,
    /// What is seen, in a sentence or two.
    pub sees: String,
    pub why: String,
}

/// What is kept between two looks. It may be lost: then nothing is taken away before
/// five minutes were watched again.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// When the first and the last look were.
    first_ms: u64,
    last_ms: Option<u64>,
    /// What was needed and when, for as long as nothing higher came after it: the first
    /// is the highest of the window.
    needed: VecDeque<(u64, u32)>,
    /// When the number last changed, and since when all of them serve.
    changed_ms: u64,
    complete_ms: Option<u64>,
    jobs: jobs::Work,
    scale_in: Option<scale_in::Delay>,
    /// Since when no node has reported a source of a worker's jobs.
    unreported_ms: Option<u64>,
    requests: requests::Pace,
}

/// What the load asks for.
struct Need {
    /// As a fraction, so that a little is told from much.
    processes: f64,
    /// Nothing waits, is held or comes.
    idle: bool,
    /// Something has waited longer than it should: a little too few is too few.
    late: bool,
    /// Why there should be no more for now, in a sentence.
    useless: Option<String>,
    /// The number before a step that has added nothing.
    undo_to: Option<u32>,
    /// The most processes that a shared resource allows, and its description.
    ceiling: Option<(u32, String)>,
    /// What the needed number would achieve: "would ... within 2 s".
    aim: String,
    sees: String,
}

/// How many processes the group should have from now on.
pub fn decide(seen: &Seen, memory: &mut Memory) -> Decision {
    let Instances { min, max } = seen.bounds;
    let current = seen.wanted.clamp(min, max);
    memory.look(seen, current);
    let need = match &seen.load {
        Load::Jobs(Some(jobs)) if seen.is_fresh(jobs.at_ms) => memory.jobs.need(seen, jobs),
        Load::Depth(Some(depth)) if seen.is_fresh(depth.at_ms) => {
            memory.jobs.need_for_backlog(seen, depth)
        }
        Load::Requests(Some(requests)) if seen.is_fresh(requests.at_ms) => {
            let settled = memory.has_settled(seen, requests::SETTLE_MS);
            memory.requests.need(seen, requests, settled)
        }
        Load::Jobs(_) | Load::Depth(_) | Load::Requests(_) => {
            // What was not seen may have been much: it counts as if all were needed.
            memory.remember(seen, current);
            let what = seen.plural();
            let why = format!("Without metrics, the number of {what} stays at {current}.");
            return Decision { wanted: current, sees: seen.missing(), why };
        }
    };
    let band = if need.late { 0.0 } else { DEAD_BAND };
    let (wanted, why) = if current != seen.wanted || min == max {
        memory.remember(seen, current);
        (current, format!("The count is limited to {}.", seen.bounds))
    } else if let Some(before) = need.undo_to.map(|it| it.max(min)).filter(|it| *it < current) {
        memory.needed.clear();
        memory.remember(seen, before);
        (before, need.useless.clone().unwrap_or_default())
    } else if whole(need.processes) > current && need.processes > f64::from(current) * (1.0 + band)
    {
        up(seen, memory, &need)
    } else {
        let (wanted, why) = down(seen, memory, &need);
        (wanted, memory.requests.futility(seen.now_ms).filter(|_| wanted == current).unwrap_or(why))
    };
    if memory.delays_scale_in(seen, wanted < current) {
        let why = format!(
            "{why} The scale-in to {wanted} waits for the running jobs, because the backlog does \
             not show which workers have them."
        );
        return Decision { wanted: current, sees: need.sees, why };
    }
    if wanted != seen.wanted {
        memory.changed_ms = seen.now_ms;
        memory.complete_ms = None;
        if wanted > seen.wanted {
            memory.requests.try_more(seen);
        }
    }
    Decision { wanted, sees: need.sees, why }
}

/// More are needed.
fn up(seen: &Seen, memory: &mut Memory, need: &Need) -> (u32, String) {
    let (current, max) = (seen.wanted, seen.bounds.max);
    let enough = whole(need.processes);
    let aim = format!("{} {}", seen.count(enough), need.aim);
    let stays = |why: String| (current, format!("{aim}, but {why}"));
    let (next, why) = if seen.failing.saturating_mul(2) > current {
        (current, format!("{} of {current} are failing; see `ctl logs`.", seen.failing))
    } else if let Some(why) = &need.useless {
        (current, why.clone())
    } else if current == max {
        stays(format!("{max} is the maximum."))
    } else if let Some((_, why)) = need.ceiling.as_ref().filter(|(most, _)| *most <= current) {
        stays(why.clone())
    } else if let Some(why) = memory.unfinished(seen) {
        stays(why)
    } else {
        let step = current.saturating_mul(2).max(current.saturating_add(4));
        let next = enough.min(step).min(max).min(need.ceiling.as_ref().map_or(max, |it| it.0));
        let limit = match next {
            _ if next == enough => ".".to_owned(),
            _ if next == max => format!("; {max} is the maximum."),
            _ => format!("; this step is limited to {next}."),
        };
        (next, format!("{aim}{limit}"))
    };
    memory.remember(seen, next);
    (next, why)
}

/// There are enough, or too many.
fn down(seen: &Seen, memory: &mut Memory, need: &Need) -> (u32, String) {
    let (now_ms, current, min) = (seen.now_ms, seen.wanted, seen.bounds.min);
    let enough = if need.idle { 0 } else { whole(need.processes).max(1) };
    let enough = enough.max(min);
    memory.remember(seen, enough.min(current));
    let highest = memory.highest().clamp(min, current);
    let too_many = f64::from(current - highest) >= (f64::from(current) * DEAD_BAND).max(1.0);
    let window = duration(seen.window_ms);
    let (one, many) = (seen.singular(), seen.plural());
    let would_do = match enough {
        _ if enough >= current => {
            let why = match current {
                0 => "There is no load.".to_owned(),
                1 => format!("1 {one} is enough."),
                _ => format!("{current} {many} are enough."),
            };
            return (current, why);
        }
        0 => format!("No {one} is needed"),
        1 => format!("1 {one} would suffice"),
        _ => format!("{enough} {many} would suffice"),
    };
    let watched_ms = now_ms.saturating_sub(memory.first_ms);
    if too_many && now_ms.saturating_sub(memory.changed_ms) >= CALM_MS {
        let most = match highest {
            0 => "none was".to_owned(),
            _ => format!("at most {highest} {}", if highest == 1 { "was" } else { "were" }),
        };
        return (highest, format!("{would_do}, and {most} needed for {window}."));
    }
    let why = match watched_ms {
        _ if watched_ms < seen.window_ms => {
            format!("Scale-in needs {window} of observation; {} have passed.", duration(watched_ms))
        }
        _ if too_many => "The count changed too recently.".to_owned(),
        _ => format!(
            "Demand peaked at {highest} within the last {window}, so the count stays at {current}."
        ),
    };
    (current, format!("{would_do}. {why}"))
}

/// The next whole number, where next to nothing above one is no reason for another.
fn whole(processes: f64) -> u32 {
    (processes - 0.01).ceil().clamp(0.0, f64::from(u32::MAX)) as u32
}

impl Seen {
    fn is_fresh(&self, at_ms: u64) -> bool {
        self.now_ms.saturating_sub(at_ms) <= STALE_MS
    }

    fn singular(&self) -> &'static str {
        match self.load {
            Load::Jobs(_) | Load::Depth(_) => "worker",
            Load::Requests(_) => "instance",
        }
    }

    fn plural(&self) -> &'static str {
        match self.load {
            Load::Jobs(_) | Load::Depth(_) => "workers",
            Load::Requests(_) => "instances",
        }
    }

    fn count(&self, number: u32) -> String {
        count(u64::from(number), self.singular())
    }

    fn missing(&self) -> String {
        match self.load {
            Load::Jobs(_) => "There are no metrics for the queue.".to_owned(),
            Load::Depth(_) => "The backlog is unknown.".to_owned(),
            Load::Requests(_) => "There are no metrics from the load balancers.".to_owned(),
        }
    }

    /// All serve, or as good as all.
    fn is_complete(&self) -> bool {
        f64::from(self.serving) >= f64::from(self.wanted) * (1.0 - DEAD_BAND)
    }
}

impl Memory {
    fn look(&mut self, seen: &Seen, current: u32) {
        let now = seen.now_ms;
        if self.last_ms.is_none_or(|last| now.saturating_sub(last) > FORGET_MS) {
            *self = Memory { first_ms: now, changed_ms: now, ..Memory::default() };
            self.remember(seen, current);
        }
        self.last_ms = Some(now);
        self.complete_ms = match self.complete_ms {
            _ if !seen.is_complete() => None,
            None => Some(now),
            since => since,
        };
    }

    fn remember(&mut self, seen: &Seen, number: u32) {
        let now_ms = seen.now_ms;
        while self.needed.back().is_some_and(|(_, lower)| *lower <= number) {
            self.needed.pop_back();
        }
        self.needed.push_back((now_ms, number));
        let is_over = |at: u64| now_ms.saturating_sub(at) > seen.window_ms;
        while self.needed.front().is_some_and(|(at, _)| is_over(*at)) {
            self.needed.pop_front();
        }
    }

    /// Whether a scale-in that is due must wait for running jobs.
    fn delays_scale_in(&mut self, seen: &Seen, is_due: bool) -> bool {
        self.scale_in = match seen.load {
            Load::Depth(Some(Depth { running: Some(running), .. }))
                if is_due && !self.jobs.held_back.has_short_jobs() =>
            {
                let delay = self.scale_in.unwrap_or(scale_in::Delay::new(seen.now_ms, running));
                delay.observe(seen.now_ms, running)
            }
            _ => None,
        };
        self.scale_in.is_some()
    }

    /// The most that was needed within the window.
    fn highest(&self) -> u32 {
        self.needed.front().map_or(0, |(_, number)| *number)
    }

    /// Whether all that are wanted have served for a time.
    fn has_settled(&self, seen: &Seen, time_ms: u64) -> bool {
        self.complete_ms.is_some_and(|since| seen.now_ms.saturating_sub(since) >= time_ms)
    }

    /// Why the last step cannot be judged yet, if it cannot.
    fn unfinished(&self, seen: &Seen) -> Option<String> {
        if seen.wanted == 0 {
            return None;
        }
        let settle = match seen.load {
            Load::Jobs(_) | Load::Depth(_) => jobs::SETTLE_MS,
            Load::Requests(_) => requests::SETTLE_MS,
        };
        if self.has_settled(seen, settle) {
            return None;
        }
        if seen.is_complete() {
            return Some("the newest ones have only just become ready.".to_owned());
        }
        let patience = seen.start_up_ms.unwrap_or(0).saturating_mul(3).max(PATIENCE_MS);
        let waited = seen.now_ms.saturating_sub(self.changed_ms);
        let half = seen.serving.saturating_mul(2) >= seen.wanted;
        let missing = seen.wanted.saturating_sub(seen.serving);
        (waited < patience || !half)
            .then(|| format!("{missing} of {} are not ready yet.", seen.wanted))
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
