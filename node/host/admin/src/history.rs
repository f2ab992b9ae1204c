//! `GET /api/v1/history`: past values of metrics.

use rung_api::HistoryQuery;
use rung_api::endpoints::GetHistory;
use rung_proto::Failure;

use crate::query::Query;
use crate::respond::{self, Reply};
use crate::server::{Shared, within};

const PARAMETERS: &[&str] = &["metrics", "app", "node", "by", "last", "since", "until", "step"];

pub fn parse(query: &str) -> Result<HistoryQuery, Failure> {
    let query = Query::parse(query, PARAMETERS)?;
    let list = |name: &str| {
        let text = query.text(name).unwrap_or_default();
        text.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect()
    };
    Ok(HistoryQuery {
        metrics: list("metrics"),
        app: query.text("app"),
        node: query.text("node"),
        by: list("by"),
        last_ms: query.value("last")?,
        since_ms: query.value("since")?,
        until_ms: query.value("until")?,
        step_ms: query.value("step")?,
    })
}

pub async fn handle(shared: &Shared, query: &str) -> Result<Reply, Failure> {
    let history = shared.backend.history(parse(query)?);
    Ok(respond::to(&GetHistory, &within(shared.config.limits.read, history).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_separated_by_commas_and_times_are_numbers() {
        let expected = HistoryQuery {
            metrics: vec!["requests".to_owned(), "errors".to_owned()],
            app: Some("shop".to_owned()),
            last_ms: Some(60_000),
            ..HistoryQuery::default()
        };
        assert_eq!(parse("metrics=requests%2Cerrors&app=shop&by=&last=60000"), Ok(expected));
        for invalid in ["metric=requests", "last=1h", "since=-1", "app=a&app=b"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
