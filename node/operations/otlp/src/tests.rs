//! Exports to a collector that uses OpenTelemetry's own protobuf definitions.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use rung_test_support::otlp::Collector;
use serde_json::json;
use tracing_subscriber::layer::SubscriberExt;

use super::*;

fn exporter(url: &str, variables: &[(&str, &str)]) -> Exporter {
    let lookup = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    let config = Config::read(Some(url), &lookup).unwrap().unwrap();
    Exporter::new(config, &[("service.name", "rung"), ("rung.dc", "east")]).unwrap()
}

fn last_request(collector: &Collector) -> serde_json::Value {
    serde_json::from_str(&collector.requests().pop().expect("a request")).unwrap()
}

fn span() -> Span<'static> {
    Span::operation("work", UNIX_EPOCH + Duration::from_secs(2), Duration::from_millis(5))
}

#[tokio::test]
async fn spans_arrive_with_their_fields_resource_and_headers() {
    let dir = tempfile::tempdir().unwrap();
    let Some(collector) = Collector::start(dir.path()) else { return };
    let variables = [
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20x"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=ignored, team=a%2Cb"),
        ("OTEL_SERVICE_NAME", "edge"),
    ];
    let (exporter, long) = (exporter(&collector.url, &variables), "€".repeat(1000));
    exporter.record(&Span {
        trace_id: 0xab,
        span_id: 0xcd,
        parent_id: Some(0xef),
        kind: SpanKind::Server,
        attributes: &[("long", Value::String(&long)), ("code", Value::Integer(502))],
        error: Some("refused"),
        ..span()
    });
    assert!(exporter.export_spans().await && !exporter.export_spans().await);
    let expected = json!({
        "authorization": "Bearer x",
        "resource": {"service.name": "edge", "rung.dc": "east", "team": "a,b"},
        "spans": [{
            "traceId": format!("{:032x}", 0xab),
            "spanId": "00000000000000cd",
            "parentSpanId": "00000000000000ef",
            "name": "work",
            "kind": "SPAN_KIND_SERVER",
            "startTimeUnixNano": "2000000000",
            "endTimeUnixNano": "2005000000",
            "attributes": {"long": "€".repeat(341), "code": "502"},
            "status": {"code": "STATUS_CODE_ERROR", "message": "refused"},
        }],
    });
    assert_eq!(last_request(&collector), expected);
    assert_eq!(exporter.report(), Report { spans_exported: 1, ..Report::default() });
}

#[tokio::test]
async fn counters_gauges_and_histograms_keep_their_meaning() {
    let dir = tempfile::tempdir().unwrap();
    let Some(collector) = Collector::start(dir.path()) else { return };
    let mut page = "# HELP a_total As.\n# TYPE a_total counter\na_total{app=\"x\\\"y\"} 7\n\
                    # HELP empty None.\n# TYPE empty gauge\n\
                    # HELP b Bs.\n# TYPE b gauge\nb 0.5\n# TYPE c histogram\n"
        .to_owned();
    for app in ["p", "q"] {
        for (bound, total) in [("0.1", 3), ("1", 5), ("+Inf", 6)] {
            page += &format!("c_bucket{{app=\"{app}\",le=\"{bound}\"}} {total}\n");
        }
        page += &format!("c_sum{{app=\"{app}\"}} 4.25\nc_count{{app=\"{app}\"}} 6\n");
    }
    exporter(&collector.url, &[]).export_metrics(page).await;
    let metrics = last_request(&collector)["metrics"].take();
    let first = &metrics[0]["sum"]["dataPoints"][0];
    let (start, end) = (&first["startTimeUnixNano"], &first["timeUnixNano"]);
    assert!(start.is_string() && start.as_str() <= end.as_str());
    let cumulative = "AGGREGATION_TEMPORALITY_CUMULATIVE";
    let sum = json!({
        "startTimeUnixNano": start, "timeUnixNano": end, "asDouble": 7.0,
        "attributes": {"app": "x\"y"},
    });
    let histogram = |app| {
        json!({
            "startTimeUnixNano": start, "timeUnixNano": end, "count": "6", "sum": 4.25,
            "bucketCounts": ["3", "2", "1"], "explicitBounds": [0.1, 1.0],
            "attributes": {"app": app},
        })
    };
    let expected = json!([
        {"name": "a_total", "description": "As.", "sum":
            {"dataPoints": [sum], "aggregationTemporality": cumulative, "isMonotonic": true}},
        {"name": "b", "description": "Bs.", "gauge":
            {"dataPoints": [{"timeUnixNano": end, "asDouble": 0.5}]}},
        {"name": "c", "histogram":
            {"dataPoints": [histogram("p"), histogram("q")], "aggregationTemporality": cumulative}},
    ]);
    assert_eq!(metrics, expected);
}

#[tokio::test]
async fn every_span_is_counted_as_exported_dropped_or_failed() {
    let dir = tempfile::tempdir().unwrap();
    let Some(collector) = Collector::start(dir.path()) else { return };
    for (mode, timeout, exported, error) in [
        ("busy", "20000", 3, ""),
        ("partial", "20000", 2, "rejected 1"),
        ("denied", "20000", 0, "401"),
        ("silent", "100", 0, "in time"),
    ] {
        let variables = [("OTEL_BSP_MAX_QUEUE_SIZE", "3"), ("OTEL_EXPORTER_OTLP_TIMEOUT", timeout)];
        let exporter = exporter(&format!("{}/{mode}", collector.url), &variables);
        (0..5).for_each(|_| exporter.record(&span()));
        exporter.batch_due().await;
        exporter.export_spans().await;
        let Report { spans_exported, spans_dropped, spans_failed, errors, .. } = exporter.report();
        assert_eq!((spans_exported, spans_dropped, spans_failed), (exported, 2, 3 - exported));
        assert!(
            errors.get("traces").map_or(error.is_empty(), |it| it.contains(error)),
            "{errors:?}"
        );
    }
    assert_eq!(collector.requests().len(), 2);
}

#[tokio::test]
async fn only_the_listed_tracing_spans_are_exported() {
    static EXPORTER: OnceLock<Arc<Exporter>> = OnceLock::new();
    let dir = tempfile::tempdir().unwrap();
    let Some(collector) = Collector::start(dir.path()) else { return };
    let exporter = EXPORTER.get_or_init(|| Arc::new(exporter(&collector.url, &[])));
    let names = &[("rung_otlp", "back_up", "backup")];
    let subscriber = tracing_subscriber::registry().with(layer(names, &EXPORTER));
    tracing::subscriber::with_default(subscriber, || {
        let _other = tracing::info_span!("other").entered();
        let _foreign = tracing::info_span!(target: "elsewhere", "back_up").entered();
        let _listed = tracing::info_span!("back_up", database = "shop", shard = 2).entered();
    });
    exporter.export_spans().await;
    let spans = last_request(&collector)["spans"].take();
    assert_eq!((spans.as_array().unwrap().len(), &spans[0]["name"]), (1, &json!("backup")));
    assert_eq!(spans[0]["attributes"], json!({"rung.database": "shop", "rung.shard": "2"}));
}
