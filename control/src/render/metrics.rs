//! What apps count.

use rung_api::{AppMetric, MetricValue};

use super::table::{Cell, Table, Tone};
use super::text::words;

/// A row for each number, and for each query that gave none.
pub fn table(metrics: &[AppMetric]) -> Table {
    let has_labels =
        metrics.iter().flat_map(|metric| &metric.values).any(|one| !one.labels.is_empty());
    let mut table = match has_labels {
        true => Table::new(&["METRIC", "OF", "VALUE"]),
        false => Table::new(&["METRIC", "VALUE"]),
    };
    let mut row = |metric: &AppMetric, about: String, value: Cell| {
        let mut cells = vec![metric.name.as_str().into(), about.into(), value];
        if !has_labels {
            cells.remove(1);
        }
        table.row(cells);
    };
    for metric in metrics {
        if metric.values.is_empty() {
            let value = match &metric.problem {
                Some(_) => Cell::toned("failed", Tone::Bad),
                None => "-".into(),
            };
            row(metric, "-".to_owned(), value);
        }
        for value in &metric.values {
            row(metric, about(value), value.value.to_string().into());
        }
    }
    table
}

fn about(value: &MetricValue) -> String {
    words(value.labels.iter().map(|(name, text)| format!("{name}={text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stand_beside_what_they_are_about() {
        let value = |plan: Option<&str>, value| MetricValue {
            labels: plan.map(|plan| ("plan".to_owned(), plan.to_owned())).into_iter().collect(),
            value,
        };
        let metric = |name: &str, values, problem: Option<&str>| AppMetric {
            name: name.to_owned(),
            values,
            problem: problem.map(str::to_owned),
        };
        let users = metric("daily_users", vec![value(None, 1204.0)], None);
        let shown = |metrics: &[AppMetric]| table(metrics).render(Some(80), false);
        assert_eq!(shown(std::slice::from_ref(&users)), "METRIC       VALUE\ndaily_users  1204\n");
        let revenue =
            metric("revenue", vec![value(Some("pro"), 12.5), value(Some("team"), 99.0)], None);
        let wrong = metric("wrong", Vec::new(), Some("no such table: x"));
        assert_eq!(
            shown(&[users, revenue, wrong]),
            "METRIC       OF         VALUE\n\
             daily_users  -          1204\n\
             revenue      plan=pro   12.5\n\
             revenue      plan=team  99\n\
             wrong        -          failed\n"
        );
    }
}
