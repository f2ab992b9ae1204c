//! The state of the cluster: nodes, apps, instances, machines.

use std::collections::BTreeMap;

use rung_api::soft::InstanceState;
use rung_api::{
    App, ControlRole, Event, Instance, LogLine, Node, NodeState, OperationState, RoleCount, Status,
    Workers,
};
use rung_proto::run::Usage;
use rung_proto::{InstanceId, Role};

use super::table::{Cell, Table, Tone};
use super::text::{bytes, clean, words};
use super::{databases, history, operation, time};

pub fn node_state(node: &Node) -> Cell {
    let (word, tone) = match node.state {
        NodeState::Alive => ("alive", Tone::Good),
        NodeState::Suspect => ("suspect", Tone::Warning),
        NodeState::Down => ("down", Tone::Bad),
        NodeState::Left => ("left", Tone::Soft),
    };
    match (node.draining, node.cordoned) {
        (true, _) => Cell::toned(format!("{word},draining"), Tone::Warning),
        (false, true) => Cell::toned(format!("{word},cordoned"), Tone::Warning),
        (false, false) => Cell::toned(word, tone),
    }
}

fn control_word(control: ControlRole) -> &'static str {
    match control {
        ControlRole::Leader => "leader",
        ControlRole::Voter => "voter",
        ControlRole::Follower => "follower",
    }
}

/// A node's roles, those set by hand with a star.
fn roles(node: &Node) -> String {
    let name = |role: &Role| {
        let pinned = if node.pinned.contains(role) { "*" } else { "" };
        format!("{role}{pinned}")
    };
    words(node.roles.iter().map(name))
}

/// The list of `ctl node ls`.
pub fn nodes(nodes: &[Node], wide: bool) -> Table {
    let mut headings = vec!["NODE", "DC", "STATE", "CONTROL", "ROLES", "ADDRESS"];
    if wide {
        headings.extend(["ID", "STARTS", "VERSION", "PUBLIC"]);
    }
    let mut table = Table::new(&headings);
    for node in nodes {
        let mut row: Vec<Cell> = vec![
            node.name.as_str().into(),
            node.dc.as_str().into(),
            node_state(node),
            control_word(node.control).into(),
            roles(node).into(),
            node.address.as_str().into(),
        ];
        if wide {
            row.extend([
                node.id.to_string().into(),
                node.incarnation.to_string().into(),
                node.version.as_str().into(),
                words(&node.public).into(),
            ]);
        }
        table.row(row);
    }
    table
}

fn healthy(healthy: u32, want: u32) -> Cell {
    let tone = match healthy {
        0 if want > 0 => Tone::Bad,
        healthy if healthy < want => Tone::Warning,
        _ => Tone::Good,
    };
    Cell::toned(format!("{healthy}/{want}"), tone)
}

/// The list of `ctl app ls`.
pub fn apps(apps: &[App]) -> Table {
    let have_workers = apps.iter().any(|app| !app.workers.is_empty());
    let mut headings = vec!["APP", "RELEASE", "WEB", "DOMAIN"];
    if have_workers {
        headings.insert(3, "WORKERS");
    }
    let has_traffic = apps.iter().any(history::has_traffic);
    if has_traffic {
        headings.extend(history::TRAFFIC_HEADINGS);
    }
    let has_queue_time = apps.iter().any(history::has_queue_time);
    if has_queue_time {
        headings.extend(history::QUEUE_HEADINGS);
    }
    let has_maintenance = apps.iter().any(|app| app.maintenance);
    if has_maintenance {
        headings.push("MAINTENANCE");
    }
    let has_homes = apps.iter().any(|app| app.home.is_some());
    headings.extend(has_homes.then_some("HOME"));
    let has_previews = apps.iter().any(|app| app.expires_ms.is_some());
    headings.extend(has_previews.then_some("EXPIRES"));
    let mut table = Table::new(&headings);
    for app in apps {
        let release = match app.release {
            0 => Cell::toned("not deployed", Tone::Warning),
            release => release.to_string().into(),
        };
        let count = |have, want| match (app.release, want) {
            (0, 0) => Cell::from("-"),
            _ => healthy(have, want),
        };
        let mut row = vec![app.name.as_str().into(), release, count(app.web.healthy, app.web.want)];
        if have_workers {
            let sum = |count: fn(&Workers) -> u32| app.workers.iter().map(count).sum();
            row.push(count(sum(|workers| workers.healthy), sum(|workers| workers.want)));
        }
        row.push(
            app.domain.as_deref().unwrap_or(if app.private { "(private)" } else { "-" }).into(),
        );
        if has_traffic {
            row.extend(history::traffic_cells(app.traffic.as_ref()));
        }
        if has_queue_time {
            row.extend(history::queue_cells(app.traffic.as_ref()));
        }
        if has_maintenance {
            row.push(if app.maintenance { Cell::toned("on", Tone::Warning) } else { "off".into() });
        }
        row.extend(has_homes.then(|| app.home.as_deref().unwrap_or("-").into()));
        if has_previews {
            row.push(app.expires_ms.map_or_else(|| "-".to_owned(), super::time::short).into());
        }
        table.row(row);
    }
    table
}

fn instance_state(state: InstanceState) -> Cell {
    match state {
        InstanceState::Starting => Cell::toned("starting", Tone::Warning),
        InstanceState::Healthy => Cell::toned("healthy", Tone::Good),
        InstanceState::Draining => Cell::toned("draining", Tone::Soft),
        InstanceState::Failed => Cell::toned("failed", Tone::Bad),
        InstanceState::Stopped => Cell::toned("stopped", Tone::Soft),
    }
}

/// The CPU is a number of CPUs, like the limit in `rung.toml`.
fn usage_cells(usage: Usage) -> [Cell; 3] {
    let cpus = format!("{:.2}", f64::from(usage.millicpus) / 1000.0);
    [bytes(usage.memory_bytes).into(), cpus.into(), usage.processes.to_string().into()]
}

/// One row for each instance that has reported its usage.
pub fn usage<'a>(
    instances: impl Iterator<Item = (InstanceId, String, &'a str, Option<Usage>)>,
) -> Table {
    let mut table = Table::new(&["INSTANCE", "APP", "NODE", "MEMORY", "CPU", "PROCESSES"]);
    for (id, name, node, usage) in instances {
        let Some(usage) = usage else { continue };
        let names = [id.to_string().into(), name.into(), node.into()];
        table.row(names.into_iter().chain(usage_cells(usage)).collect());
    }
    table
}

/// The web instances and workers of an app, each with the name `APP` or `APP/WORKER`.
fn named_instances(app: &App) -> impl Iterator<Item = (String, &Instance)> {
    let workers = app.workers.iter().flat_map(|workers| {
        let name = format!("{}/{}", app.name, workers.name);
        workers.instances.iter().map(move |instance| (name.clone(), instance))
    });
    app.web.instances.iter().map(|instance| (app.name.clone(), instance)).chain(workers)
}

/// The instances of apps.
pub fn instances<'a>(apps: impl IntoIterator<Item = &'a App>, wide: bool) -> Table {
    let mut headings = vec!["INSTANCE", "APP", "NODE", "STATE", "RELEASE", "RESTARTS"];
    if wide {
        headings.extend(["PID", "PORT"]);
    }
    headings.push("PROBLEM");
    let mut table = Table::new(&headings);
    let number = |n: Option<String>| n.unwrap_or_else(|| "-".to_owned());
    for (name, instance) in apps.into_iter().flat_map(named_instances) {
        let mut row: Vec<Cell> = vec![
            instance.id.to_string().into(),
            name.into(),
            instance.node.as_str().into(),
            instance_state(instance.state),
            instance.release.to_string().into(),
            instance.restarts.to_string().into(),
        ];
        if wide {
            row.push(number(instance.pid.map(|pid| pid.to_string())).into());
            row.push(number(instance.port.map(|port| port.to_string())).into());
        }
        row.push(instance.problem.as_deref().unwrap_or("").into());
        table.row(row);
    }
    table
}

/// How many nodes have each role, on as many lines as that takes.
fn role_counts(roles: &BTreeMap<Role, RoleCount>, columns: Option<usize>, color: bool) -> String {
    const LABEL: &str = "roles";
    let mut out = LABEL.to_owned();
    let mut width = LABEL.len();
    for (role, count) in roles {
        let text = format!("{role} {}/{}", count.have, count.want);
        if columns.is_some_and(|columns| width + 2 + text.len() > columns) {
            out.push_str(&format!("\n{:width$}", "", width = LABEL.len()));
            width = LABEL.len();
        }
        let gap = if width == LABEL.len() { " " } else { "  " };
        let tone = if count.have < count.want { Tone::Warning } else { Tone::Plain };
        out.push_str(gap);
        out.push_str(&tone.paint(&text, color));
        width += gap.len() + text.len();
    }
    out.push('\n');
    out
}

/// The control voters that are up, and all of them. Without a leader, a suspected one is not up.
fn voters(status: &Status) -> (usize, usize) {
    let voters = status.nodes.iter().filter(|it| it.control != ControlRole::Follower);
    let is_up = |node: &&Node| {
        node.state == NodeState::Alive
            || (node.state == NodeState::Suspect && status.cluster.leader.is_some())
    };
    (voters.clone().filter(is_up).count(), voters.count())
}

/// The page of `ctl status`.
pub fn status(status: &Status, columns: Option<usize>, color: bool, now_ms: u64) -> String {
    let wide = columns.is_none();
    let cluster = &status.cluster;
    let leader = match &cluster.leader {
        Some(leader) => clean(leader),
        None => Tone::Bad.paint("unknown", color),
    };
    let (mut out, mut roles, (up, all)) = (String::new(), cluster.roles.clone(), voters(status));
    if up < all {
        roles.entry(Role::Control).and_modify(|count| count.have = up as u32);
    }
    if up < all && up * 2 <= all {
        let label = Tone::Bad.paint("no quorum:", color);
        out += &format!(
            "{label} {up} of {all} control voters up; nothing can be changed; see `ctl doctor`\n"
        );
    }
    out += &format!(
        "cluster {}  leader {leader}  index {}  seen from {}\n",
        clean(&cluster.name),
        cluster.index,
        clean(&cluster.answered_by)
    );
    if !cluster.roles.is_empty() {
        out.push_str(&role_counts(&roles, columns, color));
    }
    for it in cluster.round_trips.iter().filter(|it| it.distant) {
        let (one, other) = (clean(&it.between.0), clean(&it.between.1));
        out.push_str(&format!("{one} and {other} are {} ms apart\n", it.micros / 1000));
    }
    let running: Vec<_> = status
        .operations
        .iter()
        .filter(|operation| wide || operation.state == OperationState::Running)
        .cloned()
        .collect();
    let tables = [
        nodes(&status.nodes, wide),
        apps(&status.apps),
        instances(&status.apps, wide),
        databases::list(&status.db),
        operation::table(&running, wide, now_ms),
    ];
    for table in tables.iter().filter(|table| !table.is_empty()) {
        out.push('\n');
        out.push_str(&table.render(columns, color));
    }
    let mut all = [history::traffic_warnings(&status.apps), status.warnings.clone()].concat();
    all.retain(|warning| status.failures.iter().all(|it| it.message != *warning));
    out += &warnings(&all, color);
    out += &failures(status, color);
    out + &super::alerts::status_lines(&status.alerts, color, now_ms)
}

/// The present failures, except those that an alert reports in the same words.
fn failures(status: &Status, color: bool) -> String {
    let mut failures = status.failures.clone();
    failures.retain(|it| status.alerts.iter().all(|alert| alert.summary != it.message));
    let label = Tone::Bad.paint("failing:", color);
    let lines =
        String::from_iter(failures.iter().map(|it| format!("{label} {}\n", clean(&it.message))));
    if lines.is_empty() {
        lines
    } else {
        format!("\n{lines}next: `ctl doctor` lists the remedies\n")
    }
}

fn warnings(warnings: &[String], color: bool) -> String {
    let label = Tone::Warning.paint("warning:", color);
    let lines = warnings.iter().map(|warning| format!("{label} {}\n", clean(warning)));
    if warnings.is_empty() { String::new() } else { format!("\n{}", String::from_iter(lines)) }
}

/// The page of `ctl app show`.
pub fn app(app: &App, columns: Option<usize>, color: bool) -> String {
    let mut out = apps(std::slice::from_ref(app)).render(columns, color);
    let usage = usage(named_instances(app).map(|(name, it)| (it.id, name, &*it.node, it.usage)));
    for table in [instances([app], columns.is_none()), usage].iter().filter(|it| !it.is_empty()) {
        out.push('\n');
        out.push_str(&table.render(columns, color));
    }
    if !app.blocked.is_empty() {
        out.push_str(&format!("\nblocked: {}\n", words(&app.blocked)));
    }
    out + &warnings(&history::traffic_warnings(std::slice::from_ref(app)), color)
}

/// One event on a line.
pub fn event(event: &Event, wide: bool, color: bool) -> String {
    let at = if wide { time::long(event.at_ms) } else { time::short(event.at_ms) };
    let tone = if event.kind.contains("down") || event.kind.contains("fail") {
        Tone::Bad
    } else {
        Tone::Plain
    };
    let kind = tone.paint(&format!("{:<18}", clean(&event.kind)), color);
    let index = if wide { format!("  {:>6}", event.index) } else { String::new() };
    format!("{at}{index}  {kind}  {}", clean(&event.message.replace('\n', " ")))
}

/// One log line. A terminal must not obey what an app printed; a file gets it as
/// it is.
pub fn log_line(line: &LogLine, wide: bool, color: bool, terminal: bool) -> String {
    let at = if wide { time::long(line.at_ms) } else { time::short(line.at_ms) };
    let instance = line.instance.map_or_else(String::new, |id| format!("#{id}"));
    let from = format!("{}/{}{instance}", clean(&line.node), clean(&line.source));
    let text = if terminal { clean(&line.line) } else { line.line.clone() };
    format!("{at}  {}  {text}", Tone::Soft.paint(&from, color))
}

#[cfg(test)]
mod tests;
