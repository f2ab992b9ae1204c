//! The log searches of the fake cluster.

use rung_api::{LogMatch, LogRecord, LogSearch};
use rung_proto::{Failure, InstanceId};
use tokio::sync::mpsc;

use super::{NOW_MS, State};

/// Records a search, and responds with two lines and the scripted gaps.
pub fn search(state: &mut State, search: LogSearch) -> Result<mpsc::Receiver<LogRecord>, Failure> {
    let line = |number| LogMatch {
        at_ms: NOW_MS + number,
        node: "n1".to_owned(),
        source: search.app.clone().unwrap_or_else(|| "lb".to_owned()),
        instance: search.app.is_some().then_some(InstanceId(11)),
        line: format!("line {number} \u{1b}[31mred\u{1b}[0m"),
        request: None,
    };
    let (sender, receiver) = mpsc::channel(16);
    let gaps = state.log_gaps.iter().cloned().map(LogRecord::Gap);
    for record in (1..=2).map(line).map(LogRecord::Line).chain(gaps) {
        sender.try_send(record).unwrap();
    }
    state.log_searches.push(search);
    Ok(receiver)
}
