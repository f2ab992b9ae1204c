//! The queues that are led here, and what their clients on this node did.

use rung_admin::prometheus::{counter, gauge};
use rung_amqp::Server;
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

/// How the queues are that are led here.
pub fn queues(brokers: &Brokers, out: &mut String) {
    type Figure = fn(&QueueFigures) -> u64;
    let gauges: [(&str, &str, Figure); 4] = [
        ("rung_queue_ready", "Jobs waiting for a consumer.", |it| it.ready),
        ("rung_queue_unacked", "Jobs delivered but not yet acknowledged.", |it| it.unacked),
        ("rung_queue_delayed", "Delayed jobs that are not yet due.", |it| it.delayed),
        ("rung_queue_consumers", "Consumers of the queue.", |it| it.consumers),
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
    for (name, help, figure) in gauges {
        let family = gauge(out, name, help);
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
    all().fold(oldest, |family, (app, queue)| {
        let waited = queue.oldest_ms().unwrap_or(0) as f64 / 1e3;
        family.value(&[("app", app), ("queue", &queue.name)], waited)
    });
}
