//! What apps count with queries of their own databases: `[metrics]` in `rung.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use rung_admin::prometheus::gauge;
use rung_api::{AppMetric, MetricValue};
use rung_control_plane::State;
use rung_control_plane::queries::{attachments, passwords};
use rung_host::cluster::protocol::LeaderRequest;
use rung_proto::{Failure, Role};
use rung_runtime::{Actor, ChildSpec, Context, Task, TaskResult};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

use self::schedule::{Schedule, Slowed};
use crate::{DbRole, url};

mod schedule;

/// How often they are asked for.
const EVERY: Duration = Duration::from_secs(60);
/// How long the queries of one app may take together.
const PATIENCE: Duration = Duration::from_secs(20);
/// Rows of one query; each is a series of its own for whoever stores them.
const MOST_ROWS: usize = 100;
/// Limit for the column names and values of all rows of one query.
const MAX_RESULT_BYTES: usize = 1 << 20;

/// Queries by the names of their metrics.
type Queries = BTreeMap<String, String>;

/// The last answers, by app, on the node that asks.
#[derive(Default)]
pub struct Kept(watch::Sender<BTreeMap<String, Collected>>);

#[derive(Clone, Default)]
struct Collected {
    metrics: BTreeMap<String, AppMetric>,
    /// The intervals in minutes of the queries that run less often than usual.
    slowed: Vec<(String, u32)>,
}

/// The actor that collects the metrics of all apps every minute, and when their queries change.
/// Only one node collects, so that nothing is counted twice.
pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let role = Arc::clone(role);
    ChildSpec::actor("app-metrics", move |cx| {
        cx.watch(role.host.control.watch_state(), || CollectorMessage::StateChanged);
        cx.every(EVERY, || CollectorMessage::Collect);
        Collector { role: Arc::clone(&role), apps: BTreeMap::new() }
    })
}

enum CollectorMessage {
    Collect,
    StateChanged,
}

struct Collector {
    role: Arc<DbRole>,
    /// Empty unless this node collects.
    apps: BTreeMap<String, App>,
}

#[derive(Default)]
struct App {
    queries: Queries,
    schedule: Schedule,
    collected: Collected,
}

impl App {
    async fn collect(&mut self, role: &DbRole, app: &str) {
        let mut due = self.queries.clone();
        for name in self.schedule.waiting() {
            due.remove(name);
        }
        if due.is_empty() {
            return;
        }
        for (metric, duration) in ask(role, app, &due).await {
            match metric.problem {
                None => self.schedule.record(&metric.name, duration),
                Some(_) => self.schedule.record_failure(&metric.name, duration),
            }
            self.collected.metrics.insert(metric.name.clone(), metric);
        }
        let slowed = self.schedule.intervals().filter(|(_, minutes)| *minutes > 1);
        self.collected.slowed = slowed.map(|(name, it)| (name.to_owned(), it)).collect();
        for slowed in self.schedule.take_slowed() {
            report(role, app, slowed).await;
        }
    }
}

async fn report(role: &DbRole, app: &str, Slowed { name, cost, minutes }: Slowed) {
    let message = format!(
        "the metric {name} of {app} is now collected every {minutes} min, because its query takes \
         {} ms; add an index, or query fewer rows",
        cost.as_millis()
    );
    tracing::warn!(role = "db", app, "{message}");
    let (node, app) = (role.host.name().to_owned(), app.to_owned());
    let event = LeaderRequest::RecordEvent { kind: "metric-slowed".into(), message, node, app };
    // Without a leader, the log has the message.
    drop(role.host.ask_leader(&event).await);
}

impl Actor for Collector {
    type Message = CollectorMessage;

    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        message: CollectorMessage,
        _: &Context<CollectorMessage>,
    ) -> TaskResult {
        let (host, is_tick) = (&self.role.host, matches!(message, CollectorMessage::Collect));
        let first = host.membership.view().active().map(|member| member.node).min();
        let wanted = (first == Some(host.id)).then(|| queries(&host.control.state()));
        let (wanted, known) = (wanted.unwrap_or_default(), self.apps.len());
        self.apps.retain(|name, app| wanted.get(name) == Some(&app.queries));
        if !is_tick && self.apps.len() == known && wanted.len() == known {
            return Ok(());
        }
        for (name, queries) in wanted {
            let app = self.apps.entry(name.clone()).or_default();
            app.queries = queries;
            if is_tick {
                app.schedule.tick();
            }
            app.collect(&self.role, &name).await;
        }
        let results = self.apps.iter().map(|(name, app)| (name.clone(), app.collected.clone()));
        self.role.app_metrics.0.send_replace(results.collect());
        Ok(())
    }
}

fn queries(state: &State) -> BTreeMap<String, Queries> {
    let of_app =
        |name: &String| Some((name.clone(), state.apps.get(name)?.manifest()?.metrics.clone()));
    state.apps.keys().filter_map(of_app).filter(|(_, queries)| !queries.is_empty()).collect()
}

/// What an app's metrics are now.
pub async fn now(role: &DbRole, app: &str) -> Vec<AppMetric> {
    match queries(&role.host.control.state()).get(app) {
        Some(queries) => ask(role, app, queries).await.into_iter().map(|it| it.0).collect(),
        None => Vec::new(),
    }
}

/// Returns each result with the duration of its query.
async fn ask(role: &DbRole, app: &str, queries: &Queries) -> Vec<(AppMetric, Duration)> {
    let until = Instant::now() + PATIENCE;
    let late = || MetricError::Timeout { app: app.to_owned() };
    let client =
        timeout_at(until, connect(role, app, PATIENCE)).await.unwrap_or_else(|_| Err(late()));
    let mut metrics = Vec::new();
    for (name, query) in queries {
        let began = Instant::now();
        let answer = match &client {
            Ok((client, _connection)) => timeout_at(until, values(client, query))
                .await
                .unwrap_or_else(|_| Err(late()))
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let (values, problem) = match answer {
            Ok(values) => (values, None),
            Err(why) => {
                tracing::debug!(role = "db", app, metric = name, why, "a metric has no value");
                (Vec::new(), Some(why))
            }
        };
        metrics.push((AppMetric { name: name.clone(), values, problem }, began.elapsed()));
    }
    metrics
}

/// Why a query of an app has no result.
#[derive(Debug, thiserror::Error)]
pub enum MetricError {
    #[error("{}", .0.what)]
    Cluster(#[from] Failure),
    #[error("its login does not exist yet")]
    NoLogin,
    #[error("{}", .0.as_db_error().map_or_else(|| .0.to_string(), |it| it.message().to_owned()))]
    Query(#[from] tokio_postgres::Error),
    #[error("the metric queries of {app} exceeded their total timeout of {} s", PATIENCE.as_secs())]
    Timeout { app: String },
    #[error("its result is larger than 1 MiB; select shorter labels")]
    TooLarge,
    #[error("the query returns more than {MOST_ROWS} rows; group them, or use LIMIT")]
    TooManyRows,
    #[error("two rows have the same labels (all columns except the last)")]
    SameLabels,
    #[error("its last column, {column}, is {value:?}, which is not a number")]
    NotANumber { column: String, value: String },
}

/// A session like those of the app that only read. It ends when its task is dropped.
pub async fn connect(
    role: &DbRole,
    app: &str,
    statement_timeout: Duration,
) -> Result<(Client, Task<()>), MetricError> {
    let state = role.host.control.state();
    let linked = state
        .apps
        .get(app)
        .and_then(|it| it.manifest()?.linked_stores().find(|it| it.section == "db"));
    let credential = match &linked {
        Some(linked) => attachments::credential(app, linked, &state)?,
        None => Some(passwords::current_name(&state, Role::Db, app)),
    };
    let credential = credential.ok_or(MetricError::NoLogin)?;
    let password = role.host.named_password(credential).await?;
    let database = linked.as_ref().map_or(app, |it| &it.owner);
    let user = linked.as_ref().and_then(|it| it.link.login.as_deref()).unwrap_or(database);
    let address = role.host.offers.client_ports.address(Role::Db).await?;
    let (_, url) = url::urls(database, (user, &password), address);
    let mut config: tokio_postgres::Config = url.parse()?;
    config.application_name("rung metrics");
    let (client, connection) = config.connect(NoTls).await?;
    // The next query reports a failed connection.
    let connection = rung_runtime::spawn(async move { drop(connection.await) });
    // What nobody waits for any more should not go on.
    let limit = format!("SET statement_timeout = {}", statement_timeout.as_millis());
    client.simple_query(&limit).await?;
    Ok((client, connection))
}

async fn values(client: &Client, query: &str) -> Result<Vec<MetricValue>, MetricError> {
    let messages = client.simple_query_raw(query).await?;
    let mut messages = std::pin::pin!(messages);
    let (mut values, mut rows, mut bytes) = (Vec::new(), 0, 0);
    while let Some(message) = messages.try_next().await? {
        // Excess rows are discarded as they arrive.
        if let SimpleQueryMessage::Row(row) = message
            && rows <= MOST_ROWS
        {
            rows += 1;
            bytes += size(&row);
            if bytes > MAX_RESULT_BYTES {
                return Err(MetricError::TooLarge);
            }
            values.extend(value(&row)?);
        }
    }
    let series: BTreeSet<_> = values.iter().map(|value| &value.labels).collect();
    if values.len() > MOST_ROWS {
        return Err(MetricError::TooManyRows);
    }
    match series.len() == values.len() {
        true => Ok(values),
        false => Err(MetricError::SameLabels),
    }
}

fn size(row: &SimpleQueryRow) -> usize {
    let columns = row.columns().iter().enumerate();
    columns.map(|(at, column)| column.name().len() + row.get(at).map_or(0, str::len)).sum()
}

/// The last column is the number, those before it say what it is about. Where the number is
/// null there is none.
fn value(row: &SimpleQueryRow) -> Result<Option<MetricValue>, MetricError> {
    let names = row.columns().iter().map(|column| label(column.name()));
    let mut labels: Vec<(String, &str)> =
        names.enumerate().map(|(at, name)| (name, row.get(at).unwrap_or_default())).collect();
    let number = row.len().checked_sub(1).and_then(|last| row.get(last));
    let (Some((column, _)), Some(number)) = (labels.pop(), number) else { return Ok(None) };
    let value = number.parse::<f64>().map_err(|_| MetricError::NotANumber {
        column,
        value: number.chars().take(40).collect(),
    })?;
    let labels = labels.into_iter().map(|(name, text)| (name, text.to_owned())).collect();
    Ok(Some(MetricValue { labels, value }))
}

/// The name of a column as Prometheus takes it. Two names are taken already.
fn label(column: &str) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    let name: String = column.chars().map(plain).collect();
    match name.as_str() {
        "app" | "metric" | "" => format!("exported_{name}"),
        _ if name.starts_with(|first: char| first.is_ascii_digit()) => format!("_{name}"),
        _ => name,
    }
}

/// Appends what the app's queries gave last, if this node asks them.
pub fn write(kept: &Kept, out: &mut String) {
    let kept = kept.0.borrow();
    if kept.is_empty() {
        return;
    }
    let mut family =
        gauge(out, "rung_app_metric", "Results of the queries in [metrics] of rung.toml.");
    let all = kept.iter().flat_map(|(app, all)| all.metrics.values().map(move |one| (app, one)));
    for (app, metric) in all {
        for one in &metric.values {
            let mut labels = vec![("app", app.as_str()), ("metric", metric.name.as_str())];
            labels.extend(one.labels.iter().map(|(name, text)| (name.as_str(), text.as_str())));
            family = family.value(&labels, one.value);
        }
    }
    let mut family = gauge(out, "rung_app_metrics_failed", "Queries in [metrics] that failed.");
    for (app, collected) in kept.iter() {
        let failed = collected.metrics.values().filter(|metric| metric.problem.is_some()).count();
        family = family.count(&[("app", app)], failed as u64);
    }
    let help = "Intervals of the queries in [metrics] that are too slow to run every minute.";
    let mut family = gauge(out, "rung_app_metric_interval_seconds", help);
    for (app, collected) in kept.iter() {
        for (name, minutes) in &collected.slowed {
            family = family.count(&[("app", app), ("metric", name)], 60 * u64::from(*minutes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_become_labels_that_prometheus_takes() {
        let labels = ["plan", "Größe (cm)", "app", "2nd", "?column?"].map(label);
        assert_eq!(labels, ["plan", "Gr__e__cm_", "exported_app", "_2nd", "_column_"]);
    }

    #[test]
    fn what_an_app_counts_is_written_with_its_labels() {
        let value = |plan: &str, value| MetricValue {
            labels: BTreeMap::from([("plan".to_owned(), plan.to_owned())]),
            value,
        };
        let metric =
            |name: &str, values, problem| AppMetric { name: name.to_owned(), values, problem };
        let metrics = [
            metric("revenue", vec![value("pro", 12.5), value("\"free\"\n", 0.0)], None),
            metric("users", Vec::new(), Some("no such table".to_owned())),
        ];
        let metrics = metrics.into_iter().map(|it| (it.name.clone(), it)).collect();
        let collected = Collected { metrics, slowed: vec![("revenue".to_owned(), 5)] };
        let kept = Kept(watch::Sender::new(BTreeMap::from([("shop".to_owned(), collected)])));
        let mut out = String::new();
        write(&kept, &mut out);
        let lines: Vec<&str> = out.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            lines,
            [
                r#"rung_app_metric{app="shop",metric="revenue",plan="pro"} 12.5"#,
                r#"rung_app_metric{app="shop",metric="revenue",plan="\"free\"\n"} 0"#,
                r#"rung_app_metrics_failed{app="shop"} 1"#,
                r#"rung_app_metric_interval_seconds{app="shop",metric="revenue"} 300"#,
            ]
        );
    }
}
