//! Explains codes, operations, nodes, and the number of an app's processes.

use rung_api::endpoints::{GetOperation, ListEvents, ListScaling};
use rung_api::{Event, Node, NodeState, Operation, Scaling, Status};
use rung_proto::{Code, Failure};
use serde::Serialize;

use crate::client::Client;
use crate::codes::{self, EXPLAINED};
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::Table;
use crate::render::text::{clean, wrap};
use crate::render::{operation, overview, scaling};

#[derive(Serialize)]
struct Explained<'a> {
    code: Code,
    exit_code: u8,
    text: &'a str,
}

pub async fn run(
    screen: &Screen,
    client: impl FnOnce() -> Result<Client, Failure>,
    subject: Option<&str>,
) -> Result<Exit, Trouble> {
    let Some(subject) = subject else {
        list(screen);
        return Ok(Exit::Done);
    };
    if let Some(code) = Code::from_name(subject) {
        explain_code(screen, code);
        return Ok(Exit::Done);
    }
    let client = client()?;
    if let Ok(id) = subject.parse::<u64>() {
        let operation = client.fetch(GetOperation::new(id)).await?;
        screen.show(
            &operation,
            |operation| vec![operation.id.to_string()],
            |operation| {
                let page = operation::page(operation, screen.color);
                format!("{page}{}", what_now(operation))
            },
        );
        return Ok(Exit::Done);
    }
    let status = client.status().await?;
    let Some(node) = status.nodes.iter().find(|node| node.name == subject) else {
        return explain_numbers(screen, &client, subject, &status).await;
    };
    let events = recent_events(&client, &node.name).await?;
    let page = || node_page(&status, node, &events, screen);
    screen.show(node, |node| vec![node.name.clone()], |_| page());
    Ok(Exit::Done)
}

/// Explains why there are so many processes: `workers`, `web`, an app, or one of its kinds
/// as `photos/resize`.
async fn explain_numbers(
    screen: &Screen,
    client: &Client,
    subject: &str,
    status: &Status,
) -> Result<Exit, Trouble> {
    let is_meant = |group: &Scaling| match subject {
        "workers" => group.process.is_some(),
        "web" => group.process.is_none(),
        _ => group.app == subject || group.name() == subject,
    };
    let is_general = matches!(subject, "workers" | "web");
    if !is_general && !status.apps.iter().any(|app| subject.split('/').next() == Some(&app.name)) {
        return Err(nothing_called(subject, status).into());
    }
    let mut groups = client.fetch(ListScaling).await?;
    groups.retain(is_meant);
    if groups.is_empty() {
        let what = match subject {
            "workers" => "no app has workers".to_owned(),
            "web" => "there are no apps".to_owned(),
            _ => format!("there are no processes named {subject}"),
        };
        let next = "`ctl app ls` lists apps, and `ctl explain APP` shows an app's processes";
        return Err(Failure::new(Code::NotFound, what).next(next).into());
    }
    screen.show(
        &groups,
        |groups| groups.iter().map(Scaling::name).collect(),
        |groups| scaling::page(groups, |table| screen.table(table)),
    );
    Ok(Exit::Done)
}

fn nothing_called(subject: &str, status: &Status) -> Failure {
    let nodes: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
    Failure::new(Code::NotFound, format!("{subject:?} was not found"))
        .because(format!("it is not an error code, operation, app or one of the nodes {nodes:?}"))
        .next("`ctl explain` lists error codes, and `ctl op ls` lists operations")
}

fn list(screen: &Screen) {
    let all: Vec<Explained> = EXPLAINED
        .iter()
        .map(|(code, text)| Explained { code: *code, exit_code: code.exit_code(), text })
        .collect();
    screen.show(
        &all,
        |all| all.iter().map(|explained| explained.code.name()).collect(),
        |all| {
            let mut table = Table::new(&["CODE", "EXIT", "MEANING"]);
            for explained in all {
                let first = explained.text.split_once(". ").map_or(explained.text, |(s, _)| s);
                table.row(vec![
                    explained.code.name().into(),
                    explained.exit_code.to_string().into(),
                    first.into(),
                ]);
            }
            screen.table(&table)
        },
    );
}

fn explain_code(screen: &Screen, code: Code) {
    let explained = Explained { code, exit_code: code.exit_code(), text: codes::text(code) };
    screen.show(
        &explained,
        |explained| vec![explained.code.name()],
        |explained| {
            format!("{code} (ctl exits with {})\n\n{}", code.exit_code(), wrap(explained.text, 80))
        },
    );
}

fn what_now(operation: &Operation) -> String {
    let id = operation.id;
    match (&operation.failure, operation.state.is_finished()) {
        (_, false) => format!("It is still running. Follow it with `ctl op watch {id}`.\n"),
        (Some(failure), true) => format!("\n{}", wrap(codes::text(failure.code), 80)),
        (None, true) => String::new(),
    }
}

async fn recent_events(client: &Client, node: &str) -> Result<Vec<Event>, Failure> {
    let mut lines = client.lines(ListEvents).await?;
    let mut found = std::collections::VecDeque::new();
    while let Some(event) = lines.next().await? {
        if event.node.as_deref() == Some(node) {
            found.push_back(event);
            if found.len() > 10 {
                found.pop_front();
            }
        }
    }
    Ok(found.into())
}

fn node_page(status: &Status, node: &Node, events: &[Event], screen: &Screen) -> String {
    let mut out = screen.table(&overview::nodes(std::slice::from_ref(node), screen.is_wide()));
    out.push('\n');
    out.push_str(&wrap(&node_prose(status, node), 80));
    let instances: Vec<_> = status
        .apps
        .iter()
        .cloned()
        .map(|mut app| {
            app.web.instances.retain(|instance| instance.node == node.name);
            for workers in &mut app.workers {
                workers.instances.retain(|instance| instance.node == node.name);
            }
            app
        })
        .collect();
    let instances = overview::instances(&instances, screen.is_wide());
    if !instances.is_empty() {
        out.push_str(&format!("\n{}", screen.table(&instances)));
    }
    if !events.is_empty() {
        out.push_str("\nrecent events\n");
    }
    for event in events {
        let line = overview::event(event, screen.is_wide(), screen.color);
        out.push_str(&format!("  {line}\n"));
    }
    out
}

/// What the state of a node means.
fn node_prose(status: &Status, node: &Node) -> String {
    let (name, by) = (clean(&node.name), clean(&status.cluster.answered_by));
    let mut prose = match node.state {
        NodeState::Alive => format!("{name} is responding to the other nodes. "),
        NodeState::Suspect => format!(
            "{name} did not respond to probes from {by} and other nodes. It will be declared down \
             if it remains unresponsive. "
        ),
        NodeState::Down => format!(
            "{name} is not responding. After a grace period, its roles and instances move to \
             other nodes. It rejoins when it restarts. If it is permanently gone, run \
             `ctl node rm {name}`. "
        ),
        NodeState::Left => format!("{name} was shut down gracefully. "),
    };
    if node.draining {
        prose.push_str(
            "It is drained: its roles and instances move away, and nothing new is placed on it. ",
        );
    } else if node.cordoned {
        prose.push_str("It is cordoned: its workloads stay, but nothing new is placed on it. ");
    }
    if node.draining || node.cordoned {
        prose.push_str(&format!("`ctl node uncordon {name}` allows placement again. "));
    }
    if !node.pinned.is_empty() {
        let pinned: Vec<&str> = node.pinned.iter().map(|role| role.name()).collect();
        prose.push_str(&format!(
            "Pinned roles, which never move automatically: {}. ",
            pinned.join(", ")
        ));
    }
    prose
}
