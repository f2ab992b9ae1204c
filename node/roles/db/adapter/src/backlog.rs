//! Runs the `backlog.sql` queries of workers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use rung_api::backlog::{Backlog, Sample};
use rung_api::soft::QueueStatus;
use rung_control_plane::state::StoreKind;
use rung_host::handle::backlogs::{self, Meter};
use rung_runtime::{ChildSpec, Task};
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use crate::DbRole;
use crate::app_metrics::{MetricError, connect};

const TIMEOUT: Duration = Duration::from_secs(5);

pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let owned = Arc::clone(role);
    backlogs::spec(&role.host, move || QueryMeter { role: Arc::clone(&owned), session: None })
}

#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("the database is unavailable ({0})")]
    Unavailable(MetricError),
    #[error("the backlog query failed ({0})")]
    Failed(String),
    #[error("the backlog query took longer than {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error(
        "the backlog query must return one row with `waiting`, and optionally `running` and `oldest`"
    )]
    Shape,
    #[error("the column `{0}` of the backlog query is negative or not a number")]
    NotANumber(String),
}

impl From<tokio_postgres::Error> for QueryError {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(error) = error.as_db_error() else { return Self::Unavailable(error.into()) };
        let code = error.code().code();
        // The messages of other classes can quote the app's data.
        let is_public = ["0A", "25", "3F", "42", "57"].iter().any(|class| code.starts_with(class));
        Self::Failed(if is_public {
            error.message().to_owned()
        } else {
            format!("SQLSTATE {code}")
        })
    }
}

struct QueryMeter {
    role: Arc<DbRole>,
    /// Reused until an error occurs.
    session: Option<(Client, Task<()>)>,
}

impl Meter for QueryMeter {
    const STORE: StoreKind = StoreKind::Database;
    const INTERVAL: Duration = Duration::from_secs(2);
    type Error = QueryError;

    async fn measure(
        &mut self,
        app: &str,
        worker: &str,
        backlog: &Backlog,
    ) -> Option<Result<Sample, QueryError>> {
        let Backlog::Sql { query } = backlog else { return None };
        let row = tokio::time::timeout(TIMEOUT, self.only_row(app, query)).await;
        Some(row.unwrap_or(Err(QueryError::Timeout)).and_then(|row| sample(worker, &row)))
    }
}

impl QueryMeter {
    async fn only_row(&mut self, app: &str, query: &str) -> Result<SimpleQueryRow, QueryError> {
        let session = match self.session.take().filter(|(client, _)| !client.is_closed()) {
            Some(session) => session,
            None => connect(&self.role, app, TIMEOUT).await.map_err(QueryError::Unavailable)?,
        };
        let mut messages = Box::pin(session.0.simple_query_raw(query).await?);
        let mut first = None;
        while let Some(message) = messages.try_next().await? {
            if let SimpleQueryMessage::Row(row) = message
                && first.replace(row).is_some()
            {
                return Err(QueryError::Shape);
            }
        }
        self.session = Some(session);
        first.ok_or(QueryError::Shape)
    }
}

fn sample(worker: &str, row: &SimpleQueryRow) -> Result<Sample, QueryError> {
    let (mut waiting, mut running, mut oldest) = (None, None, None);
    for (index, column) in row.columns().iter().enumerate() {
        let value = match column.name() {
            "waiting" => &mut waiting,
            "running" => &mut running,
            "oldest" => &mut oldest,
            _ => return Err(QueryError::Shape),
        };
        let number = row.try_get(index)?.unwrap_or("0").parse::<f64>().ok().filter(|it| *it >= 0.0);
        *value = Some(number.ok_or_else(|| QueryError::NotANumber(column.name().to_owned()))?);
    }
    let queue = QueueStatus {
        name: format!("sql:{worker}"),
        ready: waiting.ok_or(QueryError::Shape)?.ceil() as u64,
        unacked: running.unwrap_or(0.0).ceil() as u64,
        oldest_ms: (oldest.unwrap_or(0.0) * 1000.0) as u64,
        ..QueueStatus::default()
    };
    Ok(Sample {
        queues: vec![queue],
        missing: Vec::new(),
        counts_running: running.is_some(),
        // A delayed row counts as waiting once it is due; no worker has to move it.
        counts_delayed: true,
        has_ages: oldest.is_some(),
        arrived: None,
    })
}
