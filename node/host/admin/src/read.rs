//! The questions that the unix socket and the dashboard share.

use std::sync::Arc;

use http::Method;
use rung_api::endpoints::{GetOperation, GetStatus, GetTop, Group, ListOperations, ReadApi};
use rung_proto::{Failure, OperationId};

use crate::query::Query;
use crate::respond::{self, Reply};
use crate::server::{Shared, within};
use crate::{dashboard, follow};

/// Where a question comes from: only operators may follow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asker {
    Operator,
    Dashboard,
}

impl Asker {
    fn parameters<'a>(self, all: &'a [&'a str]) -> &'a [&'a str] {
        match self {
            Asker::Operator => all,
            // `follow` is the last one wherever there is one.
            Asker::Dashboard => &all[..all.len() - 1],
        }
    }
}

/// Responds to the endpoints of [`ReadApi`]. Returns `None` for any other request.
pub async fn answer(
    shared: &Arc<Shared>,
    asker: Asker,
    method: &Method,
    path: &[&str],
    query: &str,
) -> Option<Result<Reply, Failure>> {
    if *method != Method::GET && *method != Method::HEAD {
        return None;
    }
    Some(match ReadApi::find("GET", path)? {
        ReadApi::GetStatus(_) => status(shared, asker, query).await,
        ReadApi::GetTop(_) => top(shared, asker, query).await,
        ReadApi::ListOperations(_) => operations(shared, asker, query).await,
        ReadApi::GetOperation(it) => operation(shared, asker, &it, query).await,
        ReadApi::ListEvents(_) => events(shared, asker, query).await,
        ReadApi::GetHistory(_) => crate::history::handle(shared, query).await,
    })
}

async fn status(shared: &Shared, asker: Asker, query: &str) -> Result<Reply, Failure> {
    Query::parse(query, &[])?;
    let mut status = within(shared.config.limits.read, shared.backend.status()).await?;
    if asker == Asker::Dashboard {
        dashboard::redact_status(&mut status);
    }
    Ok(respond::to(&GetStatus, &status))
}

async fn top(shared: &Shared, asker: Asker, query: &str) -> Result<Reply, Failure> {
    Query::parse(query, &[])?;
    let mut top = within(shared.config.limits.read, shared.backend.top()).await?;
    if asker == Asker::Dashboard {
        dashboard::redact_top(&mut top);
    }
    Ok(respond::to(&GetTop, &top))
}

async fn operations(shared: &Shared, asker: Asker, query: &str) -> Result<Reply, Failure> {
    Query::parse(query, &[])?;
    let mut operations = within(shared.config.limits.read, shared.backend.operations()).await?;
    if asker == Asker::Dashboard {
        operations.iter_mut().for_each(dashboard::redact_operation);
    }
    Ok(respond::to(&ListOperations, &operations))
}

async fn operation(
    shared: &Arc<Shared>,
    asker: Asker,
    endpoint: &GetOperation,
    query: &str,
) -> Result<Reply, Failure> {
    let query = Query::parse(query, asker.parameters(&["follow"]))?;
    let id = &endpoint.id;
    let id: OperationId = id.parse().map_err(|_| {
        Failure::new(rung_proto::Code::Usage, format!("{id:?} is not an operation ID"))
    })?;
    // Subscribed before the first look, so that no change falls in between.
    let changed = shared.backend.changed();
    let deadline = shared.config.limits.read;
    let mut first = within(deadline, shared.backend.operation(id)).await?;
    if asker == Asker::Dashboard {
        dashboard::redact_operation(&mut first);
    }
    if !query.flag("follow")? {
        return Ok(respond::to(endpoint, &first));
    }
    let (writer, reply) = shared.streams.open()?;
    let backend = Arc::clone(&shared.backend);
    shared.tasks.spawn(follow::operation(backend, deadline, changed, first, writer));
    Ok(reply)
}

async fn events(shared: &Arc<Shared>, asker: Asker, query: &str) -> Result<Reply, Failure> {
    let query = Query::parse(query, asker.parameters(&["since", "follow"]))?;
    let since = query.value("since")?.unwrap_or(0);
    let deadline = shared.config.limits.read;
    if !query.flag("follow")? {
        let events = within(deadline, shared.backend.events(since)).await?;
        return Ok(respond::json_lines(&events));
    }
    let (writer, reply) = shared.streams.open()?;
    shared.tasks.spawn(follow::events(Arc::clone(&shared.backend), deadline, since, writer));
    Ok(reply)
}
