//! Looking: status, top, doctor, audit, the dashboard.

use rung_api::endpoints::{
    CreateSession, Endpoint, GetStatus, GetTop, GetTraffic, ListAudit, ListFindings,
};
use rung_api::{Severity, Status, Top, TrafficTop, store_owner};
use rung_proto::{Code, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::AGAIN;
use crate::args::TopArguments;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::table::{Cell, Table};
use crate::render::{doctor, overview, time};
use crate::wire::encode;

pub async fn status(
    screen: &Screen,
    client: &Client,
    watch: bool,
    app: Option<String>,
) -> Result<Exit, Trouble> {
    let names = |status: &Status| status.nodes.iter().map(|node| node.name.clone()).collect();
    let people =
        |status: &Status| overview::status(status, screen.columns(), screen.color, now_ms());
    let select = |status| match &app {
        Some(app) => only_app(status, app),
        None => Ok(status),
    };
    look(screen, client, GetStatus, watch, select, names, people).await
}

/// Retains the app and its stores, the nodes, and the failures and alerts that belong to no app.
fn only_app(mut status: Status, app: &str) -> Result<Status, Failure> {
    status.apps.retain(|it| it.name == app);
    status.db.retain(|it| store_owner(&it.database) == app);
    if status.apps.is_empty() && status.db.is_empty() {
        return Err(Failure::new(Code::NotFound, format!("there is no app {app}"))
            .next("`ctl app ls` lists them"));
    }
    status.failures.retain(|it| it.app.as_ref().is_none_or(|it| it == app));
    status.alerts.retain(|it| it.app.as_ref().is_none_or(|it| it == app));
    // Operations and warnings name their app only in their text.
    let names_app = |text: &str| {
        text.split(|it: char| !it.is_alphanumeric() && !"-_".contains(it)).any(|word| word == app)
    };
    status.operations.retain(|it| names_app(&it.summary));
    status.warnings.retain(|it| names_app(it));
    Ok(status)
}

pub async fn top(
    screen: &Screen,
    client: &Client,
    arguments: &TopArguments,
) -> Result<Exit, Trouble> {
    let TopArguments { watch, tree, .. } = *arguments;
    if arguments.routes {
        return routes(screen, client, arguments).await;
    }
    let names = |top: &Top| top.nodes.iter().map(|node| node.name.clone()).collect();
    let people = |top: &Top| {
        crate::render::top::page(top, tree, screen.rows(), screen.columns(), screen.color)
    };
    look(screen, client, GetTop, watch, Ok, names, people).await
}

async fn routes(
    screen: &Screen,
    client: &Client,
    arguments: &TopArguments,
) -> Result<Exit, Trouble> {
    let since = arguments.since.map(|since| since.to_string());
    let parameters = [("app", &arguments.app), ("since", &since), ("sort", &arguments.sort)];
    let pairs = parameters
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", encode(value.as_ref()?))));
    let endpoint = GetTraffic.with_query(Vec::from_iter(pairs).join("&"));
    let names = |top: &TrafficTop| top.routes.iter().map(|it| it.route.clone()).collect();
    let people =
        |top: &TrafficTop| crate::render::routes::page(top, screen.columns(), screen.color);
    look(screen, client, endpoint, arguments.watch, Ok, names, people).await
}

/// Shows an answer once, or again whenever it changes.
async fn look<T: Serialize + DeserializeOwned + PartialEq>(
    screen: &Screen,
    client: &Client,
    endpoint: impl Endpoint<Request = (), Response = T> + Clone,
    watch: bool,
    select: impl Fn(T) -> Result<T, Failure>,
    names: impl Fn(&T) -> Vec<String>,
    people: impl Fn(&T) -> String,
) -> Result<Exit, Trouble> {
    let mut last: Option<T> = None;
    loop {
        let now = select(client.fetch(endpoint.clone()).await?)?;
        if last.as_ref() != Some(&now) {
            if watch && screen.is_json() {
                screen.json_line(&now);
            } else {
                if watch && screen.terminal {
                    screen.clear();
                }
                screen.show(&now, &names, &people);
            }
        }
        if !watch {
            return Ok(Exit::Done);
        }
        last = Some(now);
        tokio::time::sleep(AGAIN).await;
    }
}

pub async fn doctor(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let findings = client.fetch(ListFindings).await?;
    screen.show(
        &findings,
        |findings| findings.iter().map(|finding| finding.check.clone()).collect(),
        |findings| doctor::report(findings, screen.is_wide(), screen.color),
    );
    Ok(Exit::failed_if(findings.iter().any(|finding| finding.severity == Severity::Problem)))
}

pub async fn audit(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let entries = client.fetch(ListAudit).await?;
    let wide = screen.is_wide();
    screen.show(
        &entries,
        |entries| entries.iter().map(|entry| entry.index.to_string()).collect(),
        |entries| {
            let mut table = Table::new(&["INDEX", "TIME", "BY", "ACTION"]);
            for entry in entries {
                let at = if wide { time::long(entry.at_ms) } else { time::short(entry.at_ms) };
                let row: Vec<Cell> = vec![
                    entry.index.to_string().into(),
                    at.into(),
                    entry.by.as_str().into(),
                    entry.action.as_str().into(),
                ];
                table.row(row);
            }
            screen.table(&table)
        },
    );
    Ok(Exit::Done)
}

pub async fn ui(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let link = client.call(CreateSession, &()).await?;
    screen.show(&link, |link| vec![link.url.clone()], |link| format!("{}\n", link.url));
    if screen.terminal {
        let left = time::until(link.expires_ms, now_ms());
        screen.note(&format!(
            "The link can be used once and expires in {left}. The session lasts 15 minutes."
        ));
    }
    Ok(Exit::Done)
}
