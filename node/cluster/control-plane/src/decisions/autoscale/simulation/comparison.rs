//! Rung's autoscaler beside KEDA's documented rule. `docs/design/autoscaler.md` has the results.

use std::ops::Range;

use super::replay::{Outcome, Source, keda, rung};
use super::traces::{self, TARGET_WAIT_S, Trace};

const LIST_LENGTHS: [u32; 8] = [1, 2, 3, 4, 5, 10, 20, 50];
/// Tune on the seeds below 100, and never on these.
const PUBLISHED_SEEDS: Range<u64> = 1_000..1_010;

#[derive(Clone, Copy, Debug)]
struct Score {
    p95_s: f64,
    late_percent: f64,
    worker_seconds: f64,
}

impl Score {
    fn of(Outcome { mut waits_s, worker_seconds, .. }: Outcome) -> Self {
        let (jobs, late) =
            (waits_s.len(), waits_s.iter().filter(|it| **it > TARGET_WAIT_S).count());
        let p95_s = *waits_s.select_nth_unstable_by(jobs * 95 / 100, f64::total_cmp).1;
        Self { p95_s, late_percent: 100.0 * late as f64 / jobs as f64, worker_seconds }
    }

    fn mean(all: &[Self]) -> Self {
        let mean = |field: fn(&Self) -> f64| all.iter().map(field).sum::<f64>() / all.len() as f64;
        Self {
            p95_s: mean(|it| it.p95_s),
            late_percent: mean(|it| it.late_percent),
            worker_seconds: mean(|it| it.worker_seconds),
        }
    }

    fn is_worse_in_both(self, other: Self) -> bool {
        self.p95_s > other.p95_s && self.worker_seconds > other.worker_seconds
    }

    fn print(self, title: &str, keda: Self) {
        let loss = if self.is_worse_in_both(keda) { " (**loss**)" } else { "" };
        print!("| {title}{loss} | {:.1} / {:.1} ", self.p95_s, keda.p95_s);
        print!("| {:.1} / {:.1} ", self.late_percent, keda.late_percent);
        println!("| {:.0} / {:.0} |", self.worker_seconds, keda.worker_seconds);
    }
}

/// Prints the table, and returns the scores of Rung and KEDA for each trace and source.
fn compare(seeds: Range<u64>, list_lengths: &[u32]) -> (Vec<Score>, Vec<Score>) {
    let runs: Vec<_> = seeds.map(traces::all).collect();
    let rows = || (0..runs[0].len()).flat_map(|trace| Source::ALL.map(|source| (trace, source)));
    let scores = |rule: fn(&Trace, Source, u32) -> Outcome, setting| {
        Vec::from_iter(rows().map(|(trace, source)| {
            let outcomes = runs.iter().map(|run| rule(&run[trace], source, setting));
            Score::mean(&Vec::from_iter(outcomes.map(Score::of)))
        }))
    };
    let ours = scores(rung, 1);
    let overall = Score::mean(&ours);
    let candidates = Vec::from_iter(list_lengths.iter().map(|it| (it, scores(keda, *it))));
    for (length, theirs) in &candidates {
        overall.print(&format!("mean | listLength {length}"), Score::mean(theirs));
    }
    // The cheapest that is late no more often than Rung, or else the most punctual.
    let rank = |scores: &[Score]| {
        let mean = Score::mean(scores);
        (mean.late_percent.max(overall.late_percent), mean.worker_seconds)
    };
    let best = candidates.into_iter().min_by(|a, b| rank(&a.1).partial_cmp(&rank(&b.1)).unwrap());
    let (length, theirs) = best.unwrap();
    println!("Rung / KEDA with listLength {length}: p95 wait, percent late, worker-seconds");
    for (row, (trace, source)) in rows().enumerate() {
        ours[row].print(&format!("{} | {source:?}", runs[0][trace].name), theirs[row]);
    }
    (ours, theirs)
}

/// Returns the number of rows in which Rung loses.
fn assert_rung_wins(seeds: Range<u64>, list_lengths: &[u32]) -> usize {
    let (ours, theirs) = compare(seeds, list_lengths);
    let losses = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours.is_worse_in_both(**theirs));
    let (ours, theirs) = (Score::mean(&ours), Score::mean(&theirs));
    assert!(ours.late_percent < theirs.late_percent);
    assert!(ours.worker_seconds <= 0.9 * theirs.worker_seconds);
    losses.count()
}

#[test]
fn rung_is_late_less_often_with_fewer_workers() {
    assert_rung_wins(0..1, &[1]);
}

#[test]
#[ignore = "long"]
fn published_table() {
    assert_eq!(assert_rung_wins(PUBLISHED_SEEDS, &LIST_LENGTHS), 0);
}

/// Prints the input of `scripts/bench/bench-workers.py`.
#[test]
#[ignore = "a measurement"]
fn trace_for_a_real_cluster() {
    let trace = traces::for_cluster(PUBLISHED_SEEDS.start);
    println!("\nsettings {} {} {}", trace.end_s, trace.scale_in_delay_s, trace.load_s);
    for (arrival_s, duration_s) in &trace.jobs {
        println!("job {arrival_s:.3} {duration_s:.3}");
    }
    for source in Source::ALL {
        let score = Score::of(rung(&trace, source, 1));
        println!("simulated {source:?} {:.2} {:.0}", score.p95_s, score.worker_seconds);
    }
}
