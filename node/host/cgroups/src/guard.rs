//! Stops the process that exhausts the memory before the machine thrashes, and reports its owner.
//!
//! The kernel kills only once it can reclaim nothing. Until then it evicts the code of every app
//! and reads it back, which can take minutes. The guard acts while some page cache is left.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rung_api::soft::LimitStatus;

use crate::budget::cache_floor;
use crate::report::Report;
use crate::victim::{self, Candidate, Victim};
use crate::{Budget, Cgroups, Limit, MIB, Member, Owner, counter, read};

/// How fast a process can fill memory. The next poll precedes the earliest possible shortage.
const BYTES_PER_MILLISECOND: u64 = 2 * MIB;
const MIN_DELAY: Duration = Duration::from_millis(20);
/// Bounds the guard's CPU use on a node with many cgroups to read.
const DELAY_PER_CGROUP: Duration = Duration::from_millis(2);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The number of samples in the moving average of memory use.
const BASELINE_SAMPLES: u64 = 15;

#[derive(Clone, Copy, Default, Debug)]
struct History {
    baseline: u64,
    reported_kills: u64,
}

/// Watches the budget of a node and the memory limits of its databases.
#[derive(Debug)]
pub struct Guard {
    cgroups: &'static Cgroups,
    budget: Budget,
    history: BTreeMap<u64, History>,
    sampled: Instant,
    victim: Option<Victim>,
    report: Report,
}

impl Guard {
    pub fn new(node: &str, budget: Budget) -> Self {
        Self {
            cgroups: Cgroups::get(),
            budget,
            history: BTreeMap::new(),
            sampled: Instant::now(),
            victim: None,
            report: Report::new(node, budget),
        }
    }

    /// What `ctl doctor` and alerts report.
    pub fn status(&self) -> Vec<LimitStatus> {
        self.report.status()
    }

    /// Returns the delay until the next call. Blocks.
    pub fn poll(&mut self) -> Duration {
        let members = self.cgroups.members.lock().clone();
        let members: Vec<&Member> = members.iter().map(|member| &**member).collect();
        if self.sampled.elapsed() >= SAMPLE_INTERVAL {
            self.sample(&members);
        }
        if let Some(victim) = self.victim.take() {
            self.victim = victim.is_exiting().then_some(victim);
            return MIN_DELAY;
        }
        let (mut headroom, mut min_delay) = (self.check_node(&members), MIN_DELAY);
        for member in members.iter().filter(|it| matches!(it.owner, Owner::Database(_))) {
            let Some(limit) = member.groups.limits().memory_bytes else { continue };
            let Some(used) = member.groups.memory_bytes() else { continue };
            let free = (limit - cache_floor(limit)).saturating_sub(used);
            if free == 0 && self.victim.is_none() {
                self.victim = Victim::stop(member, Some(Limit::MemoryBytes(limit)));
            }
            headroom = headroom.min(free);
            min_delay += DELAY_PER_CGROUP;
        }
        if headroom == 0 {
            min_delay += DELAY_PER_CGROUP * members.len() as u32;
        }
        Duration::from_millis(headroom / BYTES_PER_MILLISECOND).max(min_delay).min(SAMPLE_INTERVAL)
    }

    /// Returns how much memory is left in the budget and on the machine. If none, stops a process.
    fn check_node(&mut self, members: &[&Member]) -> u64 {
        let Some(leaf) = members.iter().find_map(|it| it.groups.cgroup("memory")) else {
            // A process that starts now has the whole budget.
            return self.budget.memory_bytes / 2;
        };
        let mut shared = leaf.clone();
        shared.dir.pop();
        let meminfo = read("/proc/meminfo");
        let bytes = |key| counter(&meminfo, key).map(|kibibytes| kibibytes << 10);
        let limit = self.budget.total_bytes().min(bytes("MemTotal:").unwrap_or(u64::MAX));
        let floor = self.budget.cache_bytes.min(cache_floor(limit));
        let swap = bytes("SwapFree:").unwrap_or(0);
        let in_budget = (limit - floor + swap).saturating_sub(shared.memory_bytes());
        // The node, other nodes and other services may use more than the reserve.
        let on_machine = (bytes("MemAvailable:").unwrap_or(limit) + swap).saturating_sub(floor / 2);
        let headroom = in_budget.min(on_machine);
        if headroom == 0 {
            let candidate = |member: &&Member| Candidate {
                bytes: member.groups.memory_bytes().unwrap_or(0),
                baseline: self.history.get(&member.id).map_or(0, |it| it.baseline),
            };
            let candidates: Vec<Candidate> = members.iter().map(candidate).collect();
            let chosen = victim::choose(&candidates, limit, in_budget == 0);
            self.victim = chosen.and_then(|index| Victim::stop(members[index], None));
        }
        headroom
    }

    fn sample(&mut self, members: &[&Member]) {
        self.sampled = Instant::now();
        self.report.expire(self.sampled);
        let mut tasks = BTreeMap::<Owner, u64>::new();
        for Member { id, owner, groups } in members.iter().copied() {
            let (is_removed, history) = (groups.is_removed(), self.history.entry(*id).or_default());
            if let Some(kills) = groups.oom_kills().filter(|it| it.count > history.reported_kills) {
                history.reported_kills = kills.count;
                self.report.killed(owner, kills.limit);
            }
            // All memory of a run counts as growth, so that it fails before a serving process.
            if !matches!(owner, Owner::Run(_)) {
                let used = groups.memory_bytes().unwrap_or(0);
                let step = used.saturating_sub(history.baseline) / BASELINE_SAMPLES;
                history.baseline = used.min(history.baseline + step);
            }
            let account = match owner {
                Owner::Run(app) => Owner::App(app.clone()),
                other => other.clone(),
            };
            let current = groups.cgroup("pids").and_then(|it| it.number("pids.current"));
            *tasks.entry(account).or_default() += current.unwrap_or(0);
            if let (Owner::Database(_), Some(warning)) = (owner, groups.unenforced().first()) {
                self.report.unenforced(owner, warning);
            }
            if is_removed {
                self.history.remove(id);
                self.cgroups.members.lock().retain(|member| member.id != *id);
            }
        }
        self.report.tasks(&tasks);
    }
}
