//! The page of `ctl top --routes`.

use rung_api::TrafficTop;

use super::history::microseconds;
use super::table::{Cell, Table, Tone};
use super::text::{clean, counted};
use super::time;

/// On a terminal. A pipe and `-o wide` get all that the node returns.
const MAX_ROUTES: usize = 15;

pub fn page(top: &TrafficTop, columns: Option<usize>, color: bool) -> String {
    let label = Tone::Warning.paint("warning:", color);
    let warnings =
        String::from_iter(top.warnings.iter().map(|it| format!("{label} {}\n", clean(it))));
    if top.requests == 0 {
        return format!("No requests in this period.\n{warnings}");
    }
    let mut routes = Table::new(&["APP", "REQUESTS", "TIME", "P95", "QUEUE", "ERRORS", "ROUTE"]);
    for route in top.routes.iter().take(columns.map_or(usize::MAX, |_| MAX_ROUTES)) {
        let tone = if route.errors > 0 { Tone::Bad } else { Tone::Plain };
        routes.row(vec![
            route.app.as_str().into(),
            route.requests.to_string().into(),
            microseconds(Some(route.total_us)).into(),
            microseconds(Some(route.p95_us)).into(),
            microseconds(Some(route.queue_us)).into(),
            Cell::toned(route.errors.to_string(), tone),
            format!("{} {}", route.method, route.route).into(),
        ]);
    }
    let mut clients = Table::new(&["APP", "REQUESTS", "TIME", "CLIENT", "USER AGENT"]);
    for client in &top.clients {
        clients.row(vec![
            client.app.as_str().into(),
            client.requests.to_string().into(),
            microseconds(Some(client.total_us)).into(),
            client.address.as_str().into(),
            client.user_agent.as_str().into(),
        ]);
    }
    let (count, from, to) =
        (counted(top.requests, "request"), time::short(top.from_ms), time::short(top.to_ms));
    let [routes, clients] = [routes, clients].map(|table| table.render(columns, color));
    format!("{count} from {from} to {to} UTC\n\n{routes}\n{clients}{warnings}")
}
