//! What works on the embedded engine, and may fail after `ctl db move-engine`.

use std::time::Duration;

use rung_api::{Finding, Severity};
use rung_host::finding;
use rung_proto::{Code, Failure};

use crate::pooling::DEFAULT_MAX_CONNECTIONS;
use crate::{DbRole, shards, top};

/// PostgreSQL reserves three connections for superusers.
const MAX_CLIENTS: usize = DEFAULT_MAX_CONNECTIONS - 3;
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn findings(role: &DbRole, database: &str) -> Result<Vec<Finding>, Failure> {
    let mut operator = shards::operator(role, database)?;
    let Ok(Ok(catalog)) = tokio::time::timeout(CATALOG_TIMEOUT, operator.catalog()).await else {
        let what = format!("the schema of {database} cannot be read");
        return Err(Failure::new(Code::Unreachable, what).next("see `ctl doctor`"));
    };
    let indexes = catalog.size_limited_indexes();
    let clients = top::gather(role, 0).await.clients.get(database).copied().unwrap_or(0);
    Ok(index_sizes(&indexes).into_iter().chain(connections(database, clients)).collect())
}

fn index_sizes(indexes: &[String]) -> Option<Finding> {
    let message = format!(
        "these indexes move as B-trees, for which PostgreSQL rejects values over about 2.7 kB: {}",
        indexes.join(", ")
    );
    let next = "Rung 0.7 and older did not record index methods; drop each one that should be a \
                GIN, GiST or hash index, and create it again with USING, before or after the move";
    (!indexes.is_empty()).then(|| finding(Severity::Warning, "indexes", message, next))
}

fn connections(database: &str, clients: usize) -> Option<Finding> {
    let (severity, risk) = match clients {
        _ if clients > MAX_CLIENTS => (Severity::Problem, ""),
        _ if clients * 2 > MAX_CLIENTS => (Severity::Warning, ", which a deploy may exceed"),
        _ => return None,
    };
    let message =
        format!("{database} has {clients} connections, and PostgreSQL accepts {MAX_CLIENTS}{risk}");
    let next = format!(
        "reduce the app's pools or instances; after the move, you can run `ctl db set {database} \
         max_connections=N`, or set pool = \"transaction\" under [db]"
    );
    Some(finding(severity, "connections", message, &next))
}
