//! The queues that are led here, and what their clients on this node did.

use rung_admin::prometheus::{counter, gauge};
use rung_amqp::Server;
use rung_api::backlog::Sample;
use rung_api::soft::QueueStatus;
use rung_control_plane::queries::backlogs;
use rung_host::Host;
use rung_queue::QueueFigures;

use crate::brokers::Brokers;

/// What this node did for the clients that are connected to it.
pub fn clients(server: &Server, out: &mut String) {
    let done = server.counters();
    gauge(out, "rung_queue_connections", "Connections of queue clients.")
        .count(&[], server.connections() as u64);
    counter(out, "rung_queue_connections_total", "Connections of queue clients.")
        .count(&[("outcome", "accepted")], done.connections)
        .count(&[("outcome", "refused")], done.connections_refused)
        .count(&[("outcome", "login-failed")], done.logins_failed);
    counter(
        out,
        "rung_queue_client_published_total",
        "Messages published by clients of this node.",
    )
    .count(&[], done.published);
    counter(out, "rung_queue_client_delivered_total", "Jobs delivered to clients of this node.")
        .count(&[], done.delivered);
    counter(out, "rung_queue_relinked_total", "Failovers of connections on this node.")
        .count(&[], done.relinked);
}

/// The queues that are led here, and the backlogs that are measured here.
pub fn queues(brokers: &Brokers, host: &Host, out: &mut String) {
    type Figure = fn(&QueueFigures) -> u64;
    type Sampled = fn(&Sample, &QueueStatus) -> Option<u64>;
    let gauges: [(&str, &str, Figure, Sampled); 4] = [
        ("rung_queue_ready", "Jobs waiting for a consumer.", |it| it.ready, |_, it| Some(it.ready)),
        (
            "rung_queue_unacked",
            "Jobs delivered but not yet acknowledged.",
            |it| it.unacked,
            |sample, it| sample.counts_running.then_some(it.unacked),
        ),
        ("rung_queue_delayed", "Delayed jobs that are not yet due.", |it| it.delayed, |_, _| None),
        (
            "rung_queue_consumers",
            "Consumers of the queue.",
            |it| it.consumers,
            |_, it| Some(it.consumers.into()),
        ),
    ];
    let counters: [(&str, &str, Figure); 2] = [
        ("rung_queue_published_total", "Jobs published since this node became the leader.", |it| {
            it.published
        }),
        ("rung_queue_finished_total", "Jobs finished since this node became the leader.", |it| {
            it.finished
        }),
    ];
    let led = brokers.led();
    let all = || {
        let of_app = |(app, status)| {
            let (app, status): (&String, &rung_queue::BrokerStatus) = (app, status);
            status.queues.iter().map(move |queue| (app.as_str(), queue))
        };
        led.iter().flat_map(of_app)
    };
    let view = host.view();
    let mut measured = backlogs::queues(&view);
    measured.retain(|(node, ..)| *node == host.id);
    for (name, help, figure, sampled) in gauges {
        let mut family = gauge(out, name, help);
        for (_, status, queue) in &measured {
            if let Some(value) = sampled(&status.sample, queue) {
                family = family.count(&[("app", &queue.app), ("queue", &queue.name)], value);
            }
        }
        all().fold(family, |family, (app, queue)| {
            family.count(&[("app", app), ("queue", &queue.name)], figure(queue))
        });
    }
    for (name, help, figure) in counters {
        let family = counter(out, name, help);
        all().fold(family, |family, (app, queue)| {
            family.count(&[("app", app), ("queue", &queue.name)], figure(queue))
        });
    }
    let oldest =
        gauge(out, "rung_queue_oldest_seconds", "Time that the first job in the queue has waited.");
    let oldest = measured.iter().fold(oldest, |family, (_, _, queue)| {
        family.value(&[("app", &queue.app), ("queue", &queue.name)], queue.oldest_ms as f64 / 1e3)
    });
    all().fold(oldest, |family, (app, queue)| {
        let waited = queue.oldest_ms().unwrap_or(0) as f64 / 1e3;
        family.value(&[("app", app), ("queue", &queue.name)], waited)
    });
}
