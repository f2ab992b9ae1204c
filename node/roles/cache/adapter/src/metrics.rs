//! What apps have in the cache here, and what was done for their clients.

use rung_admin::prometheus::{counter, gauge};
use rung_cache_server::{AppFigures, Server};

type Figure = fn(&AppFigures) -> u64;

const GAUGES: [(&str, &str, Figure); 4] = [
    ("rung_cache_keys", "Keys of an app on this node.", |it| it.keys as u64),
    ("rung_cache_bytes", "Bytes used by an app's keys.", |it| it.bytes as u64),
    ("rung_cache_limit_bytes", "Memory limit for an app's keys, in bytes.", |it| it.limit as u64),
    ("rung_cache_clients", "Client connections of an app.", |it| it.clients as u64),
];

const COUNTERS: [(&str, &str, Figure); 5] = [
    ("rung_cache_commands_total", "Commands executed on this node.", |it| it.commands),
    ("rung_cache_hits_total", "Key lookups that were hits.", |it| it.store.hits),
    ("rung_cache_misses_total", "Key lookups that were misses.", |it| it.store.misses),
    ("rung_cache_evicted_total", "Keys that were evicted.", |it| it.store.evicted),
    ("rung_cache_expired_total", "Keys that expired.", |it| it.store.expired),
];

pub fn write(server: &Server, out: &mut String) {
    let apps = server.figures();
    for (name, help, figure) in GAUGES {
        let family = gauge(out, name, help);
        apps.iter().fold(family, |family, app| family.count(&[("app", &app.app)], figure(app)));
    }
    for (name, help, figure) in COUNTERS {
        let family = counter(out, name, help);
        apps.iter().fold(family, |family, app| family.count(&[("app", &app.app)], figure(app)));
    }
    gauge(out, "rung_cache_connections", "Connections to the cache port.")
        .count(&[], server.connections() as u64);
}
