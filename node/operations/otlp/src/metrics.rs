//! Converts a page in the Prometheus text format to OTLP metrics with the same names.

use rung_series::exposition::{self, Line, Sample};

use crate::protobuf::{Message, Value};

const CUMULATIVE: u64 = 2;

/// The interval that counters and histograms cover, in nanoseconds since 1970.
#[derive(Clone, Copy)]
pub(crate) struct Interval {
    pub start: u64,
    pub end: u64,
}

struct Family<'a> {
    name: &'a str,
    kind: &'a str,
    help: &'a str,
    samples: Vec<Sample<'a>>,
}

/// Encodes an `opentelemetry.proto.metrics.v1.Metric` for each family that has samples.
pub(crate) fn encode(page: &str, interval: Interval) -> Vec<Vec<u8>> {
    let (mut families, mut help) = (Vec::<Family<'_>>::new(), "");
    for line in exposition::parse(page) {
        match line {
            Line::Help { text, .. } => help = text,
            Line::Type { name, kind } => {
                let help = std::mem::take(&mut help);
                families.push(Family { name, kind, help, samples: Vec::new() });
            }
            Line::Sample(sample) => {
                if let Some(family) = families.last_mut() {
                    family.samples.push(sample);
                }
            }
        }
    }
    families.retain(|family| !family.samples.is_empty());
    families.iter().map(|family| encode_family(family, interval)).collect()
}

fn encode_family(family: &Family<'_>, interval: Interval) -> Vec<u8> {
    let mut metric = Message::default();
    metric.string(1, family.name);
    metric.string(2, family.help);
    match family.kind {
        "counter" => metric.message(7, |sum| {
            number_points(sum, &family.samples, Some(interval.start), interval.end);
            sum.integer(2, CUMULATIVE);
            sum.integer(3, u64::from(true)); // is_monotonic
        }),
        "histogram" => metric.message(9, |histogram| {
            // The samples of each series are its buckets, its sum and its count, in this order.
            let is_count = |it: &Sample<'_>| it.name.strip_prefix(family.name) == Some("_count");
            for series in family.samples.split_inclusive(is_count) {
                if let [buckets @ .., sum, count] = series {
                    histogram.message(1, |it| histogram_point(it, buckets, sum, count, interval));
                }
            }
            histogram.integer(2, CUMULATIVE);
        }),
        _ => metric.message(5, |gauge| number_points(gauge, &family.samples, None, interval.end)),
    }
    metric.0
}

fn number_points(data: &mut Message, samples: &[Sample<'_>], start: Option<u64>, end: u64) {
    for sample in samples {
        data.message(1, |point| {
            if let Some(start) = start {
                point.fixed64(2, start);
            }
            point.fixed64(3, end);
            point.fixed64(4, sample.value.to_bits());
            labels(point, 7, sample);
        });
    }
}

fn histogram_point(
    point: &mut Message,
    buckets: &[Sample<'_>],
    sum: &Sample<'_>,
    count: &Sample<'_>,
    interval: Interval,
) {
    point.fixed64(2, interval.start);
    point.fixed64(3, interval.end);
    point.fixed64(4, count.value as u64);
    point.fixed64(5, sum.value.to_bits());
    // Prometheus buckets include all lower ones; those of OTLP do not.
    let mut below = 0;
    let totals = buckets.iter().map(|bucket| bucket.value as u64);
    point.packed(6, totals.map(|total| total.saturating_sub(std::mem::replace(&mut below, total))));
    let bounds = buckets.iter().filter_map(|bucket| bucket.label("le")?.parse::<f64>().ok());
    point.packed(7, bounds.filter(|bound| bound.is_finite()).map(f64::to_bits));
    labels(point, 9, count);
}

fn labels(point: &mut Message, field: u64, sample: &Sample<'_>) {
    for (name, value) in &sample.labels {
        point.attribute(field, name, Value::String(value));
    }
}
