//! Queues with workers, and apps with clients, in which [`decide`](super::decide) has the
//! say. The clock is a number, and chance comes from a seed: a run is the same every time.

use std::collections::VecDeque;

use rung_bundle::Instances;

use super::{Decision, Load, Memory, Seen, WINDOW_MS, decide};

mod comparison;
mod crowd;
pub mod queue;
mod replay;
mod scenarios;
mod traces;
pub mod web;

/// The clock of a simulation goes on by so much.
pub const STEP_MS: u64 = 50;
/// How often the leader looks, and how often it hears figures.
const LOOK_MS: u64 = 500;
const TELL_MS: u64 = 1_000;

/// A group of processes, and who decides on their number.
pub struct Group {
    pub bounds: Instances,
    pub target_wait_ms: Option<u64>,
    pub start_up_ms: u64,
    pub now_ms: u64,
    pub wanted: u32,
    pub memory: Memory,
    /// Figures get lost.
    pub deaf: bool,
    load: Option<Load>,
    /// Every change of the number, and when.
    pub changes: Vec<(u64, u32)>,
    pub last: Option<Decision>,
}

/// What the group's processes do at the moment.
#[derive(Clone, Copy, Default)]
pub struct Processes {
    pub starting: u32,
    pub serving: u32,
    pub failing: u32,
}

impl Group {
    pub fn new(bounds: &str, target_wait_ms: Option<u64>, start_up_ms: u64) -> Self {
        let bounds: Instances = bounds.parse().unwrap();
        Self {
            bounds,
            target_wait_ms,
            start_up_ms,
            // A clock that began long ago.
            now_ms: 1_000_000,
            wanted: bounds.min,
            memory: Memory::default(),
            deaf: false,
            load: None,
            changes: vec![(0, bounds.min)],
            last: None,
        }
    }

    /// One step of the clock. Whoever looks at this moment may change the number.
    fn step(&mut self, processes: Processes, tell: impl FnOnce(u64) -> Load) {
        self.now_ms += STEP_MS;
        if self.now_ms.is_multiple_of(TELL_MS) && !self.deaf || self.load.is_none() {
            self.load = Some(tell(self.now_ms));
        }
        if !self.now_ms.is_multiple_of(LOOK_MS) {
            return;
        }
        let seen = Seen {
            now_ms: self.now_ms,
            window_ms: WINDOW_MS,
            bounds: self.bounds,
            target_wait_ms: self.target_wait_ms,
            wanted: self.wanted,
            starting: processes.starting,
            serving: processes.serving,
            failing: processes.failing,
            start_up_ms: (processes.serving > 0).then_some(self.start_up_ms),
            load: self.load.clone().unwrap(),
        };
        let decision = decide(&seen, &mut self.memory);
        let next = decision.wanted;
        assert!(self.bounds.min <= next && next <= self.bounds.max, "{seen:?}: {decision:?}");
        let most = self.wanted.saturating_mul(2).max(self.wanted + 4).max(self.bounds.min);
        assert!(next <= most, "a step from {} to {next}", self.wanted);
        if next != self.wanted {
            self.changes.push((self.now_ms, next));
            self.wanted = next;
        }
        self.last = Some(decision);
    }

    pub fn peak(&self) -> u32 {
        self.changes.iter().map(|(_, wanted)| *wanted).max().unwrap_or(0)
    }

    /// How often the number turned round, from rising to falling or back.
    pub fn turns(&self) -> usize {
        let rises: Vec<bool> = self.changes.windows(2).map(|two| two[1].1 > two[0].1).collect();
        rises.windows(2).filter(|two| two[0] != two[1]).count()
    }

    pub fn why(&self) -> &str {
        self.last.as_ref().map_or("", |last| &last.why)
    }
}

/// One process: when it serves, and what it is to do with the rest of its life.
struct Process<W> {
    serves_ms: u64,
    drains: bool,
    work: W,
}

/// Makes as many as are wanted. Those without work go first; the others finish theirs.
fn follow<W: Default>(
    processes: &mut VecDeque<Process<W>>,
    wanted: u32,
    serves_ms: u64,
    is_idle: impl Fn(&W) -> bool,
) {
    processes.retain(|one| !one.drains || !is_idle(&one.work));
    let mut stay = processes.iter().filter(|one| !one.drains).count();
    while stay < wanted as usize {
        processes.push_back(Process { serves_ms, drains: false, work: W::default() });
        stay += 1;
    }
    for idle in [true, false] {
        for one in processes.iter_mut().filter(|one| !one.drains) {
            if stay > wanted as usize && is_idle(&one.work) == idle {
                one.drains = true;
                stay -= 1;
            }
        }
    }
}
