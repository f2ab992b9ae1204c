//! Merges cells into the groups that a query requests.

use std::collections::BTreeMap;

use rung_api::{HistoryQuery, Series};

use crate::catalog::{self, Kind, Metric, Stored};
use crate::frame::Merge;
use crate::key;

/// Limits the memory of a query: the number of groups, and of groups times steps.
const MAX_GROUPS: usize = 5_000;
const MAX_GROUP_POINTS: usize = 180_000;

type Labels = BTreeMap<String, String>;

struct Group {
    series: &'static Stored,
    width: usize,
    /// `width` values for each step.
    values: Vec<f64>,
    /// Whether a step has any cell.
    present: Vec<bool>,
}

impl Group {
    fn merge(&self) -> Merge {
        if self.series.kind == Kind::Peak { Merge::Max } else { Merge::Add }
    }
}

pub struct Groups<'a> {
    query: &'a HistoryQuery,
    metrics: &'a [&'static Metric],
    points: usize,
    numbers: BTreeMap<(&'static str, Labels), usize>,
    groups: Vec<Group>,
    pub is_truncated: bool,
}

/// Whether a cell of `node` passes the filters of a query. A label `node` overrides the origin.
pub fn is_selected(query: &HistoryQuery, key: &str, node: &str) -> bool {
    query.app.as_deref().is_none_or(|app| key::label(key, "app") == Some(app))
        && query.node.as_deref().is_none_or(|name| key::label(key, "node").unwrap_or(node) == name)
}

impl<'a> Groups<'a> {
    pub fn new(query: &'a HistoryQuery, metrics: &'a [&'static Metric], points: usize) -> Self {
        let (numbers, groups) = (BTreeMap::new(), Vec::new());
        Self { query, metrics, points, numbers, groups, is_truncated: false }
    }

    /// The first requested metric that is computed from a stored series.
    pub fn metric_of(&self, series: &str) -> Option<&'static Metric> {
        self.metrics.iter().copied().find(|metric| metric.series == series)
    }

    /// The number of the group that a cell of `node` belongs to, if the query selects it.
    pub fn find(&mut self, key: &str, node: &str) -> Option<usize> {
        let metric = self.metric_of(key::name(key))?;
        let series =
            catalog::stored(metric.series).filter(|_| is_selected(self.query, key, node))?;
        let keeps_all = metric.formula.keeps_labels();
        let is_grouped = |name: &str| self.query.by.iter().any(|label| label == name);
        let mut labels = Labels::new();
        // Without labels, such a gauge describes its node. With labels, any node may report it.
        if if keeps_all { key == series.name } else { is_grouped("node") } {
            labels.insert("node".to_owned(), node.to_owned());
        }
        let kept = key::labels(key).filter(|(name, _)| keeps_all || is_grouped(name));
        labels.extend(kept.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let id = (series.name, labels);
        if let Some(number) = self.numbers.get(&id) {
            return Some(*number);
        }
        let (number, width, points) = (self.groups.len(), series.width(), self.points);
        if number >= MAX_GROUPS.min(MAX_GROUP_POINTS / points) {
            self.is_truncated = true;
            return None;
        }
        let (values, present) = (vec![0.0; width * points], vec![false; points]);
        self.groups.push(Group { series, width, values, present });
        self.numbers.insert(id, number);
        Some(number)
    }

    pub fn add(&mut self, number: usize, point: usize, values: &[f64]) {
        let group = &mut self.groups[number];
        group.merge().apply(&mut group.values[point * group.width..][..group.width], values);
        group.present[point] = true;
    }

    /// `seconds` is the sampled time of each step.
    pub fn finish(&self, seconds: &[f64]) -> Vec<Series> {
        let mut all = Vec::new();
        for metric in self.metrics {
            let of_metric = self.numbers.iter().filter(|((name, _), _)| *name == metric.series);
            for ((_, labels), number) in of_metric {
                let group = &self.groups[*number];
                let (mut total, mut values) = (vec![0.0; group.width], Vec::new());
                for (point, step) in group.values.chunks(group.width).enumerate() {
                    group.merge().apply(&mut total, step);
                    let value = metric.formula.evaluate(step, seconds[point]);
                    values.push(value.filter(|_| group.present[point]));
                }
                // Steps in which the series is absent do not count as zeros.
                let sampled = seconds.iter().zip(&group.present).filter(|(_, present)| **present);
                all.push(Series {
                    metric: metric.name.to_owned(),
                    unit: metric.unit.to_owned(),
                    labels: labels.clone(),
                    values,
                    overall: metric.formula.evaluate(&total, sampled.map(|(it, _)| it).sum()),
                });
            }
        }
        all
    }
}
