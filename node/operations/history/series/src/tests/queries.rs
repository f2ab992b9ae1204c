use proptest::prelude::*;
use rung_api::{Gap, Incident, Marker};

use super::*;
use crate::{QueryError, metric_names, until_next_sample};

#[test]
fn a_counter_that_was_reset_counts_from_zero() {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    for (step, total) in (1..).zip([100, 300, 300, 50, 60]) {
        replica.record(&mut n1, &http(1, total, 0), step);
    }
    assert_eq!(replica.values("requests", 5), [10.0, 20.0, 0.0, 5.0, 1.0].map(Some));
}

#[test]
fn counts_from_before_the_baseline_or_a_brief_absence_cause_no_spike() {
    let (mut replica, mut n1) = (Replica::of(&[1]), Sampler::new(NodeId(1), "n1"));
    let pages = [http(1, 9000, 0), http(1, 9010, 0), String::new(), http(1, 9030, 0)];
    (0..).zip(pages).for_each(|(step, page)| replica.record(&mut n1, &page, step));
    assert_eq!(replica.values("requests", 3), [Some(1.0), None, Some(2.0)]);
}

#[test]
fn a_lost_balancer_leaves_a_reported_gap_and_no_zeros() {
    let (mut replica, mut n1, mut n2) = (Replica::of(&[1, 2]), sampler(1, 0), sampler(2, 0));
    for step in 1..=4 {
        replica.record(&mut n2, "", step);
        if step <= 2 {
            replica.record(&mut n1, &http(1, 100 * step, 0), step);
        }
    }
    let history = replica.query(&query(&["requests"], &[]), 4);
    assert_eq!(history.series[0].values, [Some(10.0), Some(10.0), None, None]);
    assert_eq!(history.series[0].overall, Some(10.0));
    let gap = Gap { node: name(1), from_ms: at(2), to_ms: at(4), missing_ms: 20_000 };
    assert_eq!(history.gaps, [gap]);

    // A removed node is not missed, and a new one is not missed before it joined.
    replica.cluster.members = [2, 3].map(|node| (NodeId(node), name(node))).into();
    let (kind, node) = ("node-joined".to_owned(), Some(name(3)));
    replica.cluster.markers.push(Marker { at_ms: at(3), kind, node, ..Marker::default() });
    let history = replica.query(&query(&["requests"], &["node"]), 4);
    assert_eq!(history.gaps, []);
    assert_eq!(history.series[0].labels["node"], "n1");
}

#[test]
fn what_moves_between_nodes_within_a_step_is_not_counted_twice() {
    let (mut replica, mut n1, mut n2) = (Replica::of(&[1, 2]), sampler(1, 0), sampler(2, 0));
    let page = |total| http(1, total, 0) + "rung_queue_ready{app=\"shop\",queue=\"mail\"} 7";
    for step in 1..=3 {
        replica.record(&mut n1, &page(100 * step), step);
        replica.record(&mut n2, "", step);
    }
    (4..=6).for_each(|step| replica.record(&mut n2, &page(100 * (step - 3)), step));
    let minute = HistoryQuery::recent(&["requests", "queue_depth"], &[], Duration::from_secs(60));
    let history = replica.query(&minute, 6);
    let values = Vec::from_iter(history.series.iter().map(|series| series.values.clone()));
    assert_eq!(values, [[Some(10.0)], [Some(7.0)]]);
    assert_eq!(history.gaps[0].missing_ms, 30_000);
}

#[test]
fn a_late_sample_is_spread_and_a_stall_is_a_gap() {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    for step in [1, 3, 13, 14] {
        replica.record(&mut n1, &http(1, 100 * step, 0), step);
    }
    let expected = (1..=14).map(|step| (step <= 3 || step == 14).then_some(10.0));
    assert_eq!(replica.values("requests", 14), Vec::from_iter(expected));
}

#[test]
fn a_clock_step_changes_no_rate_and_recording_continues() {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    // The clock jumps forward by three steps, and then back by six.
    for (tick, (step, total)) in (1..).zip([(1, 10), (2, 20), (6, 30), (1, 60)]) {
        let uptime = Duration::from_millis(tick * SAMPLE_MS);
        for frame in n1.sample(&http(1, total, 0), at(step), uptime) {
            assert_eq!(replica.store.insert(&frame.encode(), at(step)), Ok(true));
        }
    }
    assert_eq!(replica.values("requests", 6), [Some(3.0), Some(1.0), None, None, None, Some(1.0)]);
    let delays = [at(1) - 1, at(1), at(1) + 3_000].map(|now| until_next_sample(now).as_millis());
    assert_eq!(delays, [10_001, 10_000, 7_000]);
}

#[test]
fn an_incident_names_its_start_and_release_in_the_hour_and_on_the_next_day() {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    let (kind, app) = ("deploy".to_owned(), Some("shop".to_owned()));
    let deploy = Marker { at_ms: at(12), kind, app, node: None, message: "release 2".to_owned() };
    let incident = |to_ms, ongoing, errors| Incident {
        app: "shop".to_owned(),
        from_ms: at(12),
        to_ms,
        ongoing,
        releases: vec![2],
        requests: errors,
        errors,
    };
    let errors = query(&["errors"], &[]);
    for step in 1..=30_u64 {
        if step == 13 {
            n1.mark(&deploy);
        }
        let failed = step.clamp(12, 18) - 12;
        // The single error of release 1 is not an incident.
        let page = http(1, 100 * (step - failed), 1) + &http(2, 0, 100 * failed);
        replica.record(&mut n1, &page, step);
        if step == 15 {
            assert_eq!(replica.query(&errors, 15).incidents, [incident(at(15), true, 300)]);
        }
    }
    for step in [30, 8_000] {
        replica.store.maintain(at(step), true);
        let history = replica.query(&errors, step);
        assert_eq!(history.incidents, [incident(at(18), false, 600)]);
        assert_eq!(history.markers, std::slice::from_ref(&deploy));
    }
    let other = replica.query(&HistoryQuery { app: Some("blog".to_owned()), ..errors }, 30);
    assert_eq!((other.series, other.incidents, other.markers), (vec![], vec![], vec![]));
}

#[test]
fn gauges_are_summed_averaged_or_maximized_as_their_meaning_requires() {
    let mut replica = Replica::of(&[1, 2]);
    for node in [1, 2] {
        let page = format!(
            "rung_web_instance_memory_bytes{{app=\"shop\",instance=\"{node}\"}} 100\n\
             rung_files_bytes{{app=\"shop\"}} 500\n\
             rung_db_copy_lag_seconds{{database=\"shop\",shard=\"0\"}} {node}\n\
             rung_app_metric{{app=\"shop\",metric=\"balance\",plan=\"pro\"}} -2.5\n\
             rung_host_disk_bytes{{state=\"total\"}} 4\n\
             rung_host_disk_bytes{{state=\"available\"}} {node}\n"
        );
        let mut sampler = sampler(node, 0);
        (1..=2).for_each(|step| replica.record(&mut sampler, &page, step));
    }
    let metrics = query(&Vec::from_iter(metric_names()), &["app"]);
    let history = replica.query(&metrics, 2);
    let nonzero = history.series.iter().filter_map(|it| {
        let value = it.overall.filter(|value| *value != 0.0)?;
        Some(format!("{} {:?} {value}", it.metric, Vec::from_iter(it.labels.values())))
    });
    let expected = [
        r#"instances ["shop"] 2"#,
        r#"instance_memory ["shop"] 200"#,
        r#"replication_lag ["shop"] 2"#,
        r#"bucket_bytes ["shop"] 500"#,
        r#"disk_used ["n1"] 0.75"#,
        r#"disk_used ["n2"] 0.5"#,
        r#"disk_free ["n1"] 1"#,
        r#"disk_free ["n2"] 2"#,
        r#"app_metric ["shop", "balance", "pro"] -2.5"#,
    ];
    assert_eq!(Vec::from_iter(nonzero), expected);
}

#[test]
fn too_many_series_are_reported_and_displace_no_request_counts() {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    let row = |row| format!("rung_app_metric{{app=\"a\",metric=\"m\",user=\"{row}\"}} 1\n");
    replica.record(&mut n1, &(String::from_iter((0..4000).map(row)) + &http(1, 10, 0)), 1);
    assert!(replica.query(&query(&["app_metric"], &[]), 1).truncated);
    assert!(!replica.query(&query(&["requests"], &[]), 1).truncated);
    assert_eq!(replica.values("requests", 1), [Some(1.0)]);
}

#[test]
fn invalid_queries_are_refused() {
    let mut replica = Replica::of(&[]);
    let mut error = |query| replica.store.query(&query, &Cluster::default(), at(1)).unwrap_err();
    assert_eq!(error(query(&[], &[])), QueryError::NoMetric);
    assert_eq!(error(query(&["rps"], &[])), QueryError::UnknownMetric("rps".to_owned()));
    assert_eq!(error(query(&["errors"], &["dc"])), QueryError::UnknownLabel("dc".to_owned()));
    let errors = query(&["errors"], &[]);
    let future = HistoryQuery { since_ms: Some(at(2)), ..errors.clone() };
    assert_eq!(error(future), QueryError::EmptyRange);
    let ancient = HistoryQuery { since_ms: None, until_ms: Some(5), ..errors };
    assert_eq!(error(ancient), QueryError::Expired);
}

#[test]
fn the_manual_lists_every_metric() {
    let manual = include_str!("../../../../../../docs/reference/history.md");
    for metric in metric_names() {
        assert!(manual.contains(&format!("`{metric}`")), "{metric}");
    }
}

fn any_time() -> impl Strategy<Value = Option<u64>> {
    let recent = (0..40 * DAY_MS).prop_map(|ago| at(9) - ago);
    prop::option::of(prop_oneof![any::<u64>(), Just(0), Just(u64::MAX), 0..40 * DAY_MS, recent])
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn a_percentile_of_several_balancers_is_in_the_bucket_of_the_exact_one(
        nodes in prop::collection::vec(prop::collection::vec(-12.0..4.9_f64, 1..60), 1..4),
    ) {
        let (mut replica, mut all) = (Replica::of(&[]), Vec::new());
        for (node, exponents) in (1..).zip(nodes) {
            let seconds = Vec::from_iter(exponents.into_iter().map(f64::exp2));
            replica.record(&mut sampler(node, 0), &latencies(&seconds), 1);
            all.extend(seconds);
        }
        all.sort_by(f64::total_cmp);
        let bucket = |seconds: f64| LATENCY_BOUNDS.partition_point(|bound| *bound < seconds);
        for (metric, quantile) in [("latency_p50", 0.5), ("latency_p99", 0.99)] {
            let exact = all[(quantile * all.len() as f64).ceil() as usize - 1];
            let estimate = replica.values(metric, 1)[0].unwrap();
            prop_assert_eq!(bucket(estimate * (1.0 - 1e-12)), bucket(exact));
        }
    }

    #[test]
    fn any_range_is_refused_or_has_a_bounded_number_of_steps(
        (last_ms, since_ms, until_ms, step_ms) in (any_time(), any_time(), any_time(), any_time()),
        now_ms in prop_oneof![Just(0), Just(at(9))],
    ) {
        let query = HistoryQuery { last_ms, since_ms, until_ms, step_ms, ..query(&["errors"], &[]) };
        let mut replica = Replica::of(&[1]);
        if let Ok(history) = replica.store.query(&query, &replica.cluster, now_ms) {
            let length_ms = history.end_ms - history.start_ms;
            prop_assert!((1..=1500).contains(&length_ms.div_ceil(history.step_ms)));
            prop_assert_eq!(history.gaps[0].missing_ms, length_ms);
        }
    }
}
