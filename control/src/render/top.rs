//! The page of `ctl top`.

use std::cmp::Reverse;

use rung_api::{NodeTop, Top};
use rung_proto::Role;

use super::overview::usage;
use super::table::{Cell, Table, Tone};
use super::text::{bytes, counted, percent};

/// Two headings, two blank lines, two notes and the shell's prompt.
const FIXED_ROWS: usize = 7;

/// Without `tree`, the page fits `rows` by omitting the nodes and instances that use the least CPU.
pub fn page(
    top: &Top,
    tree: bool,
    rows: Option<usize>,
    columns: Option<usize>,
    color: bool,
) -> String {
    let budget = rows.filter(|_| !tree).unwrap_or(usize::MAX).saturating_sub(FIXED_ROWS).max(2);
    let reported =
        top.nodes.iter().flat_map(|node| &node.instances).filter(|it| it.usage.is_some());
    let max_nodes = budget - reported.count().min(budget / 2);
    let mut shown = Vec::from_iter(&top.nodes);
    if shown.len() > max_nodes {
        shown.sort_by(|a, b| b.host.cpu.total_cmp(&a.host.cpu));
        shown.truncate(max_nodes);
    }
    let mut instances = instances(top);
    let omitted = (top.nodes.len() - shown.len(), instances.truncate(budget - shown.len()));
    let mut parts = vec![nodes(&shown).render(columns, color)];
    parts.extend((!instances.is_empty()).then(|| instances.render(columns, color)));
    let mut notes = String::new();
    if omitted != (0, 0) {
        let (nodes, instances) = (counted(omitted.0, "node"), counted(omitted.1, "instance"));
        notes += &format!("omitted {nodes} and {instances}; `ctl top -o wide` lists all\n");
    }
    let restarted = top.nodes.iter().flat_map(|node| &node.actors).filter(|it| it.restarts > 0);
    match restarted.count() {
        _ if tree => parts.push(actors(top).render(columns, color)),
        0 => {}
        count => notes += &format!("{} restarted; see `ctl top --tree`\n", counted(count, "actor")),
    }
    parts.extend((!notes.is_empty()).then_some(notes));
    parts.join("\n")
}

fn nodes(shown: &[&NodeTop]) -> Table {
    let mut nodes =
        Table::new(&["NODE", "CPU", "CORES", "MEMORY", "DISK FREE", "RECEIVED", "SENT", "RUNGD"]);
    for node in shown {
        let host = &node.host;
        let used = host.memory_total.saturating_sub(host.memory_available);
        let cpu_tone = if host.cpu > 0.9 { Tone::Bad } else { Tone::Plain };
        let disk_low = host.disk_available < host.disk_total / 10;
        let disk_tone = if disk_low { Tone::Bad } else { Tone::Plain };
        nodes.row(vec![
            node.name.as_str().into(),
            Cell::toned(percent(host.cpu), cpu_tone),
            host.cores.to_string().into(),
            format!("{} of {}", bytes(used), bytes(host.memory_total)).into(),
            Cell::toned(bytes(host.disk_available), disk_tone),
            bytes(host.network_received).into(),
            bytes(host.network_sent).into(),
            bytes(host.process_memory).into(),
        ]);
    }
    nodes
}

/// The busiest instance comes first.
fn instances(top: &Top) -> Table {
    let mut all = Vec::from_iter(top.nodes.iter().flat_map(|node| {
        node.instances.iter().map(|instance| {
            let name = match &instance.process {
                Some(worker) => format!("{}/{worker}", instance.app),
                None => instance.app.clone(),
            };
            (instance.id, name, node.name.as_str(), instance.usage)
        })
    }));
    all.sort_by_key(|(.., usage)| Reverse(usage.map(|it| (it.millicpus, it.memory_bytes))));
    usage(all.into_iter())
}

fn actors(top: &Top) -> Table {
    let mut actors =
        Table::new(&["NODE", "ACTOR", "ROLE", "WAITING", "CAPACITY", "HANDLED", "RESTARTS"]);
    for node in &top.nodes {
        for actor in &node.actors {
            // A task has no inbox, so its numbers would say nothing.
            let inbox = |count: u64| match actor.capacity {
                0 => Cell::from("-"),
                _ => count.to_string().into(),
            };
            let restarted = if actor.restarts > 0 { Tone::Warning } else { Tone::Plain };
            actors.row(vec![
                node.name.as_str().into(),
                format!("{}{}", "  ".repeat(actor.path.matches('/').count()), actor.name).into(),
                actor.role.map_or("-", Role::name).into(),
                inbox(actor.depth),
                inbox(actor.capacity),
                inbox(actor.handled),
                Cell::toned(actor.restarts.to_string(), restarted),
            ]);
        }
    }
    actors
}
