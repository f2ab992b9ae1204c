use super::*;

const START_MS: u64 = 1_790_000_000_000;

fn history() -> History {
    let series = |metric: &str, unit: &str, values: [Option<f64>; 4], overall| Series {
        metric: metric.to_owned(),
        unit: unit.to_owned(),
        labels: [("release".to_owned(), "4".to_owned())].into(),
        values: values.into(),
        overall: Some(overall),
    };
    History {
        start_ms: START_MS,
        end_ms: START_MS + 40_000,
        step_ms: 10_000,
        series: vec![
            series("requests", "per_second", [Some(20.0), Some(10.0), None, Some(0.0)], 10.0),
            series("error_ratio", "ratio", [Some(0.0), Some(0.98), None, None], 0.3267),
        ],
        gaps: vec![Gap {
            node: "n2".to_owned(),
            from_ms: START_MS + 20_000,
            to_ms: START_MS + 30_000,
            missing_ms: 10_000,
        }],
        markers: vec![Marker {
            at_ms: START_MS + 9_000,
            kind: "deploy".to_owned(),
            message: "shop is at release 4".to_owned(),
            ..Marker::default()
        }],
        incidents: vec![Incident {
            app: "shop".to_owned(),
            from_ms: START_MS + 10_000,
            to_ms: START_MS + 20_000,
            ongoing: false,
            releases: vec![4],
            requests: 100,
            errors: 98,
        }],
        truncated: false,
    }
}

#[test]
fn the_page_shows_when_errors_began_and_which_release_served_them() {
    assert_eq!(
        page(&history(), Layout::Sparklines, Some(80), false),
        "\
09-21 14:13:20 to 09-21 14:14:00 UTC, in steps of 10s

METRIC       OF         OVERALL  MAX   TREND
requests     release=4  10/s     20/s  █▅·▁
error_ratio  release=4  32.7%    98%   ▁█··

errors: shop release 4 failed from 09-21 14:13:30 to 09-21 14:13:40
        98 of 100 requests (98%) got a 5xx

09-21 14:13:29  deploy        shop is at release 4

warning: no samples of n2 from 09-21 14:13:40 to 09-21 14:13:50
"
    );
}

#[test]
fn a_table_of_steps_distinguishes_zero_from_no_data() {
    assert_eq!(
        steps(&history(), false),
        "\
release=4
TIME             REQUESTS  ERROR_RATIO
09-21 14:13:20       20/s           0%
09-21 14:13:30       10/s          98%
09-21 14:13:40          -            -
09-21 14:13:50        0/s            -
"
    );
}

#[test]
fn a_spike_of_one_step_survives_in_a_narrow_sparkline() {
    for spike in 0..361 {
        let mut values = vec![Some(0.0); 361];
        values[spike] = Some(5.0);
        let line = sparkline(&values, 30);
        assert_eq!((line.chars().count(), line.matches('█').count()), (30, 1), "{spike}");
    }
    assert_eq!(sparkline(&[], 30), "");
}

#[test]
fn values_have_three_significant_digits_and_their_unit() {
    let shown = [
        (1234.6, "per_second"),
        (100.0, "count"),
        (0.0167, "per_second"),
        (0.00425, "seconds"),
        (2.5, "seconds"),
        (31e6, "bytes"),
        (-1.5, "number"),
    ];
    let shown = shown.map(|(number, unit)| value(Some(number), unit));
    assert_eq!(shown, ["1235/s", "100", "0.017/s", "4.25 ms", "2.5 s", "30 MB", "-1.5"]);
}
