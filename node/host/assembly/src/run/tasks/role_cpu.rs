//! Measures the CPU use of each role, by the names of the node's threads.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

use rung_api::soft::RoleCpu;
use rung_proto::Role;

/// The time constant of the moving averages.
const WINDOW: Duration = Duration::from_secs(30);
/// The unit of times in `/proc` (`USER_HZ`).
const TICK_MS: f64 = 10.0;

/// The CPU time of a thread, or of a PostgreSQL server with all its processes.
pub(super) struct Counter {
    id: u32,
    role: Option<Role>,
    ticks: u64,
    is_thread: bool,
}

#[derive(Default)]
pub(super) struct Meter {
    sampled: Option<Instant>,
    /// The last value and the average millicpus of each counter.
    counters: BTreeMap<u32, (u64, f64)>,
    roles: BTreeMap<Option<Role>, f64>,
}

/// Reads one file for each thread and PostgreSQL process. Blocks.
pub(super) fn read() -> Vec<Counter> {
    let mut counters = Vec::new();
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let Some((id, name, [ticks, _])) = stat(&thread.path()) else { continue };
        counters.push(Counter { id, role: role_of(&name), ticks, is_thread: true });
        if name == "postgres" {
            for id in children(&thread.path()) {
                let ticks = tree_ticks(id, 2);
                counters.push(Counter { id, role: Some(Role::Db), ticks, is_thread: false });
            }
        }
    }
    counters
}

/// The ID, the name, the own ticks and those of children that have exited.
fn stat(folder: &Path) -> Option<(u32, String, [u64; 2])> {
    // One read returns these fields. `read_to_string` needs seven calls for a file without a size.
    let mut bytes = [0; 512];
    let length = fs::File::open(folder.join("stat")).ok()?.read(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes[..length]);
    let (id, rest) = text.split_once(" (")?;
    let (name, fields) = rest.rsplit_once(") ")?;
    let mut times = fields.split(' ').skip(11).map_while(|it| it.parse::<u64>().ok());
    let mut user_and_system = || Some(times.next()? + times.next()?);
    Some((id.parse().ok()?, name.to_owned(), [user_and_system()?, user_and_system()?]))
}

fn children(thread: &Path) -> Vec<u32> {
    let list = fs::read_to_string(thread.join("children")).unwrap_or_default();
    list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

fn tree_ticks(pid: u32, levels: u32) -> u64 {
    let folder = Path::new("/proc").join(format!("{pid}/task/{pid}"));
    let own = stat(&folder).map_or(0, |(.., [own, exited])| own + exited);
    let children = if levels > 1 { children(&folder) } else { Vec::new() };
    own + children.into_iter().map(|child| tree_ticks(child, levels - 1)).sum::<u64>()
}

fn role_of(thread: &str) -> Option<Role> {
    match thread.trim_start_matches("rung-").split('-').next()? {
        "postgres" => Some(Role::Db),
        "broker" => Some(Role::Queue),
        "buckets" | "fuse" => Some(Role::Files),
        name => Role::ALL.into_iter().find(|role| role.name() == name),
    }
}

impl Meter {
    /// Adds a sample, and returns the averages of the roles that are not idle.
    pub fn add(&mut self, now: Instant, counters: &[Counter]) -> Vec<RoleCpu> {
        let elapsed = now - self.sampled.replace(now).unwrap_or(now);
        let decay = (-elapsed.div_duration_f64(WINDOW)).exp();
        let per_tick = (1.0 - decay) * TICK_MS / elapsed.as_secs_f64().max(0.001);
        self.roles.values_mut().for_each(|average| *average *= decay);
        let (previous, mut busiest) = (std::mem::take(&mut self.counters), BTreeMap::new());
        for counter in counters {
            let (ticks, average) = previous.get(&counter.id).copied().unwrap_or_default();
            let added = counter.ticks.saturating_sub(ticks) as f64 * per_tick;
            let average = average * decay + added;
            // A server's sum misses a process that exits while it is read.
            self.counters.insert(counter.id, (counter.ticks.max(ticks), average));
            *self.roles.entry(counter.role).or_default() += added;
            if counter.is_thread {
                let max = busiest.entry(counter.role).or_insert(0);
                *max = (average as u32).max(*max);
            }
        }
        let report = |(role, average): (&Option<Role>, &f64)| RoleCpu {
            role: *role,
            millicpus: *average as u32,
            busiest_thread: busiest.get(role).copied().unwrap_or(0),
        };
        self.roles.iter().map(report).filter(|it| it.millicpus > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_has_the_sum_and_the_maximum_of_its_threads() {
        let (mut meter, start, mut report) = (Meter::default(), Instant::now(), Vec::new());
        for second in (0..300).step_by(5) {
            let threads =
                [(1, "rung-broker-0", 90), (2, "rung-queue-writ", 20), (3, "rung-core", 0)];
            let counters = threads.map(|(id, name, rate)| Counter {
                id,
                role: role_of(name),
                ticks: 5000 + rate * second,
                is_thread: true,
            });
            report = meter.add(start + Duration::from_secs(second), &counters);
        }
        let expected = RoleCpu { role: Some(Role::Queue), millicpus: 1099, busiest_thread: 899 };
        assert_eq!(report, [expected]);
    }
}
