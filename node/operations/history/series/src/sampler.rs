//! Turns successive Prometheus pages of a node into frames.

use std::collections::HashMap;
use std::time::Duration;

use rung_api::Marker;
use rung_proto::NodeId;

use crate::catalog::{Kind, LATENCY_BOUNDS, STORED, Source, Stored};
use crate::exposition::{self, Line, Sample};
use crate::frame::{Frame, Header, Merge};
use crate::tier::{SAMPLE_MS, Tier, floor};
use crate::{key, marker};

/// A sample that is this early still belongs to the coming boundary.
const EARLY_MS: u64 = 500;
/// A late sample is spread over at most this many frames. A longer stall leaves a gap.
const MAX_FRAMES: u64 = 6;
/// How many samples a counter may be absent from without being forgotten.
const MAX_ABSENT: u32 = 30;
const MAX_MARKERS: usize = 64;

/// The time until the next multiple of [`SAMPLE_MS`]. All nodes sample at these times.
pub fn until_next_sample(now_ms: u64) -> Duration {
    Duration::from_millis(boundary(now_ms) + SAMPLE_MS - now_ms)
}

fn boundary(now_ms: u64) -> u64 {
    floor(now_ms + EARLY_MS, SAMPLE_MS)
}

/// The values of a page, by key.
type Readings = HashMap<String, (Kind, Vec<f64>)>;

struct Counter {
    values: Vec<f64>,
    absent: u32,
}

/// Remembers the previous page, to compute the increases of counters.
pub struct Sampler {
    origin: NodeId,
    node: String,
    counters: HashMap<String, Counter>,
    /// The boundary and the monotonic time of the previous page.
    previous: Option<(u64, Duration)>,
    /// Whether the previous page was the baseline, which is taken between two boundaries.
    is_first: bool,
    markers: Vec<String>,
}

impl Sampler {
    pub fn new(origin: NodeId, node: &str) -> Self {
        Self {
            origin,
            node: node.to_owned(),
            counters: HashMap::new(),
            previous: None,
            is_first: true,
            markers: Vec::new(),
        }
    }

    /// Adds a marker to the next frame.
    pub fn mark(&mut self, marker: &Marker) {
        if self.markers.len() < MAX_MARKERS {
            self.markers.push(marker::to_key(marker));
        }
    }

    /// The frames since the previous page: usually one, and none for the first page.
    ///
    /// The wall clock only positions the frames. Their number follows `uptime`, which is
    /// monotonic, so that a clock step does not change any rate.
    pub fn sample(&mut self, page: &str, now_ms: u64, uptime: Duration) -> Vec<Frame> {
        let end_ms = boundary(now_ms);
        if self.previous.is_some_and(|(previous_ms, _)| previous_ms == end_ms) {
            return Vec::new();
        }
        let mut readings = read(page);
        self.subtract_previous(&mut readings);
        let Some((previous_ms, then)) = self.previous.replace((end_ms, uptime)) else {
            return Vec::new();
        };
        let elapsed_ms = uptime.saturating_sub(then).as_millis() as u64;
        let mut count = ((elapsed_ms + SAMPLE_MS / 2) / SAMPLE_MS).max(1);
        if count > MAX_FRAMES || end_ms < count * SAMPLE_MS {
            return Vec::new();
        }
        let boundaries = end_ms.saturating_sub(previous_ms) / SAMPLE_MS;
        // Unless the clock has stepped, the frames continue exactly where the last one ended.
        if boundaries > 0 && (boundaries * SAMPLE_MS).abs_diff(elapsed_ms) < SAMPLE_MS {
            count = boundaries;
        }
        let covered_ms = match std::mem::take(&mut self.is_first) {
            true => (elapsed_ms / count).clamp(1, SAMPLE_MS),
            false => SAMPLE_MS,
        };
        let starts = (1..=count).rev().map(|back| end_ms - back * SAMPLE_MS);
        starts.map(|start_ms| self.frame(start_ms, covered_ms, &readings, count)).collect()
    }

    /// Replaces the totals of counters with their increases.
    fn subtract_previous(&mut self, readings: &mut Readings) {
        self.counters.retain(|_, counter| {
            counter.absent += 1;
            counter.absent <= MAX_ABSENT
        });
        for (key, (kind, values)) in readings {
            if !matches!(kind, Kind::Counter | Kind::Histogram) {
                continue;
            }
            let current = Counter { values: values.clone(), absent: 0 };
            // A new counter, and one that was reset, have counted from zero.
            let Some(previous) = self.counters.insert(key.clone(), current) else { continue };
            if values.iter().zip(&previous.values).all(|(now, then)| now >= then) {
                values.iter_mut().zip(&previous.values).for_each(|(now, then)| *now -= then);
            }
        }
    }

    /// One of `count` frames that share the increases equally.
    fn frame(&mut self, start_ms: u64, covered_ms: u64, readings: &Readings, count: u64) -> Frame {
        let (tier, origin, seconds) = (Tier::Hour, self.origin, covered_ms as f64 / 1e3);
        let header = Header { tier, origin, start_ms, covered_ms: covered_ms as u32 };
        let mut frame = Frame::new(header, &self.node);
        for (key, (kind, values)) in readings {
            let (merge, factor) = match kind {
                Kind::Counter | Kind::Histogram => (Merge::Add, 1.0 / count as f64),
                Kind::Gauge => (Merge::Add, seconds),
                Kind::Peak => (Merge::Max, 1.0),
            };
            frame.add(key, merge, &Vec::from_iter(values.iter().map(|value| value * factor)));
        }
        for key in self.markers.drain(..) {
            frame.add(&key, Merge::Max, &[]);
        }
        frame
    }
}

fn read(page: &str) -> Readings {
    let mut readings = Readings::new();
    for line in exposition::parse(page) {
        let Line::Sample(sample) = line else { continue };
        if !sample.value.is_finite() {
            continue;
        }
        for series in STORED {
            for source in series.sources.iter().filter(|source| source.metric == sample.name) {
                let Some(position) = position(series, source, &sample) else { continue };
                let (_, values) = readings
                    .entry(key_of(series, source, &sample))
                    .or_insert_with(|| (series.kind, vec![0.0; series.width()]));
                values[position] += sample.value;
                if series.kind == Kind::Gauge {
                    values[0] = 1.0;
                }
            }
        }
    }
    // Until a node has first read its machine's figures, it reports zeros.
    if readings.get("host").is_some_and(|(_, values)| values[1..].iter().all(|it| *it == 0.0)) {
        readings.remove("host");
        readings.remove("network");
    }
    readings
}

fn position(series: &Stored, source: &Source, sample: &Sample<'_>) -> Option<usize> {
    if series.kind == Kind::Histogram {
        let bound: f64 = sample.label("le")?.parse().ok()?;
        return LATENCY_BOUNDS.iter().position(|known| *known == bound);
    }
    let matches = source.filter.is_none_or(|(label, value)| sample.label(label) == Some(value));
    matches.then_some(source.position)
}

fn key_of(series: &Stored, source: &Source, sample: &Sample<'_>) -> String {
    let labels = sample.labels.iter().filter_map(|(name, value)| match series.labels {
        Some(stored) if !stored.contains(name) => None,
        // A database has the name of its app.
        Some(_) if *name == "database" => Some(("app", value.as_ref())),
        _ => Some((*name, value.as_ref())),
    });
    key::new(series.name, labels.chain(source.tier.map(|tier| ("tier", tier))))
}
