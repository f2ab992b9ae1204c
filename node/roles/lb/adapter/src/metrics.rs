//! What the balancer did, as `/metrics` tells it.

use rung_admin::prometheus::{Buckets, counter, gauge, histogram};
use rung_control_plane::State;
use rung_lb::{AppMetrics, LATENCY_BOUNDS_US, LbMetrics};

const STATUS_CLASSES: [&str; 6] = ["other", "1xx", "2xx", "3xx", "4xx", "5xx"];

pub fn render(metrics: &LbMetrics, state: &State, out: &mut String) {
    gauge(out, "rung_lb_connections", "Open client connections.")
        .count(&[], metrics.connections as u64);
    counter(out, "rung_lb_connections_total", "Client connections.")
        .count(&[("outcome", "accepted")], metrics.connections_accepted)
        .count(&[("outcome", "refused")], metrics.connections_refused);
    counter(out, "rung_lb_rejected_total", "Requests that reached no app.")
        .count(&[("reason", "bad-request")], metrics.bad_requests)
        .count(&[("reason", "bad-proxy-header")], metrics.bad_proxy_headers)
        .count(&[("reason", "unrouted")], metrics.unrouted)
        .count(&[("reason", "rate-limited")], metrics.rate_limited);
    counter(out, "rung_lb_log_lines_dropped_total", "Access log lines that were not written.")
        .count(&[], metrics.log_lines_dropped);
    let mut requests = counter(out, "rung_lb_requests_total", "Requests of an app, by status.");
    for app in &metrics.apps {
        for (class, count) in STATUS_CLASSES.iter().zip(app.requests.by_status) {
            requests = requests.count(&[("app", &app.name), ("status", class)], count);
        }
    }
    let bounds: Vec<f64> = LATENCY_BOUNDS_US.iter().map(|micros| *micros as f64 / 1e6).collect();
    let mut latency = histogram(
        out,
        "rung_lb_request_seconds",
        "Time from the request to the last response byte.",
    );
    for app in &metrics.apps {
        let buckets = Buckets {
            bounds: &bounds,
            counts: &app.requests.latency,
            sum: app.requests.latency_sum_us as f64 / 1e6,
        };
        latency = latency.buckets(&[("app", &app.name)], buckets);
    }
    releases_and_instances("rung_lb", metrics, state, out);
    let mut retries = counter(out, "rung_lb_retries_total", "Requests that were retried.");
    for app in &metrics.apps {
        retries = retries.count(&[("app", &app.name)], app.requests.retries);
    }
    let mut shed = counter(out, "rung_lb_shed_total", "Requests refused under load.");
    for app in &metrics.apps {
        shed = shed.count(&[("app", &app.name)], app.requests.shed);
    }
}

/// The metrics that both the load balancer and the edge export, each with its own prefix.
pub fn releases_and_instances(prefix: &str, metrics: &LbMetrics, state: &State, out: &mut String) {
    let releases = || metrics.releases.iter().map(|it| (it, it.release.to_string()));
    let name = format!("{prefix}_release_requests_total");
    let mut requests = counter(out, &name, "Requests of a release, by status.");
    for (of, release) in releases() {
        for (class, count) in STATUS_CLASSES.iter().zip(of.requests.by_status) {
            let labels = [("app", of.app.as_str()), ("release", &release), ("status", class)];
            requests = requests.count(&labels, count);
        }
    }
    let bounds = LATENCY_BOUNDS_US.map(|micros| micros as f64 / 1e6);
    let name = format!("{prefix}_release_request_seconds");
    let mut latency =
        histogram(out, &name, "Time from the request to the last response byte, by release.");
    for (of, release) in releases() {
        let sum = of.requests.latency_sum_us as f64 / 1e6;
        let buckets = Buckets { bounds: &bounds, counts: &of.requests.latency, sum };
        latency = latency.buckets(&[("app", &of.app), ("release", &release)], buckets);
    }
    let name = format!("{prefix}_instance_requests_total");
    let mut per_instance = counter(out, &name, "Requests sent to an instance.");
    for instance in &metrics.instances {
        let id = instance.id.to_string();
        let on = state.node_name(instance.node);
        let labels = [("app", instance.app.as_str()), ("instance", &id), ("node", &on)];
        per_instance = per_instance.count(&labels, instance.requests.requests());
    }
    overload(prefix, metrics, out);
}

fn overload(prefix: &str, metrics: &LbMetrics, out: &mut String) {
    let mut total = |name: &str, help: &str, value: fn(&AppMetrics) -> f64| {
        let name = format!("{prefix}_{name}_total");
        let apps = metrics.apps.iter();
        apps.fold(counter(out, &name, help), |it, app| it.value(&[("app", &app.name)], value(app)));
    };
    total("served", "Requests that reached an instance.", |app| app.requests.served as f64);
    total("queue_seconds", "Time that served requests were queued.", |app| {
        app.requests.queue_us as f64 / 1e6
    });
    total("service_seconds", "Latency of served requests without their queue time.", |app| {
        app.requests.service_us as f64 / 1e6
    });
    total("overload_rejected", "Requests that got 503 from the queue or `in_flight`.", |app| {
        (app.requests.rejected + app.requests.shed) as f64
    });
    total("abandoned", "Requests whose client left while they were queued or late.", |app| {
        app.requests.abandoned as f64
    });
    let name = format!("{prefix}_queued_requests");
    let mut queued = gauge(out, &name, "Requests that wait for an instance with a free slot.");
    for app in &metrics.apps {
        queued = queued.count(&[("app", &app.name)], app.queued as u64);
    }
    let name = format!("{prefix}_instance_limit");
    let mut limits = gauge(out, &name, "Concurrency limit of an instance that is congested.");
    for instance in &metrics.instances {
        if let Some(limit) = instance.limit {
            let labels = [("app", instance.app.as_str()), ("instance", &instance.id.to_string())];
            limits = limits.count(&labels, limit as u64);
        }
    }
}
