//! Searches the logs of this node.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::{GapReason, LogMatch};
use rung_logs::{Coverage, Filter, Follower, LogFiles, Newest};
use rung_proto::Role;
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::spawn_blocking;

use super::{Item, MAX_BYTES, SCAN_TIMEOUT, Search, Sink, Stopped};
use crate::node::Node;
use crate::node::role_log::RoleLine;

const POLL: Duration = Duration::from_millis(200);

/// Limits the CPU and memory that searches take from the node's other work.
static SCANS: Semaphore = Semaphore::const_new(2);

pub(super) async fn read(node: &Node, search: &Search, sink: &Sink) -> Result<(), Stopped> {
    if let Some(role) = search.wanted.role.filter(|_| !search.wanted.requests) {
        return read_role(node, role, search, sink).await;
    }
    let logs = node.roles.iter().flat_map(|role| role.log_files(&search.wanted)).collect();
    let followers = read_files(logs, search, sink).await?;
    sink.send(Item::PastEnds).await?;
    if search.wanted.follow { follow(followers, &search.filter, sink).await } else { Ok(()) }
}

async fn read_files(
    logs: Vec<LogFiles>,
    search: &Search,
    sink: &Sink,
) -> Result<Vec<Follower>, Stopped> {
    let deadline = Instant::now() + SCAN_TIMEOUT;
    let permit = SCANS.acquire().await.map_err(|_| Stopped)?;
    let (filter, lines) = (Arc::clone(&search.filter), search.wanted.lines as usize);
    let scanning = spawn_blocking(move || {
        let (_permit, mut found) = (permit, Newest::new(lines, MAX_BYTES));
        let scan = |log| rung_logs::search(log, &filter, &mut found, deadline);
        let results: Vec<_> = logs.iter().map(scan).collect();
        (found, results)
    });
    let (found, results) = scanning.await.map_err(|_| Stopped)?;
    send_found(found, sink).await?;
    let mut followers = Vec::new();
    for result in results {
        match result {
            Ok((coverage, follower)) => {
                followers.push(follower);
                report_coverage(coverage, sink).await?;
            }
            Err(error) => report_error(&error, sink).await?,
        }
    }
    Ok(followers)
}

async fn send_found(found: Newest, sink: &Sink) -> Result<(), Stopped> {
    if let Some(dropped_ms) = found.dropped_ms() {
        sink.gap(GapReason::Limit, Some(dropped_ms.saturating_add(1)), "has more lines").await?;
    }
    sink.lines(found.into_lines()).await
}

async fn report_coverage(coverage: Coverage, sink: &Sink) -> Result<(), Stopped> {
    match coverage {
        Coverage::Complete => Ok(()),
        Coverage::RotatedBefore(ms) => {
            sink.gap(GapReason::Rotated, Some(ms), "has rotated its older log files away").await
        }
        Coverage::TimedOutBefore(ms) => {
            let what = "ran out of time while searching; specify a shorter time range";
            sink.gap(GapReason::Incomplete, Some(ms), what).await
        }
    }
}

async fn report_error(error: &io::Error, sink: &Sink) -> Result<(), Stopped> {
    sink.gap(GapReason::Incomplete, None, &format!("cannot read a log file: {error}")).await
}

async fn follow(
    mut followers: Vec<Follower>,
    filter: &Arc<Filter>,
    sink: &Sink,
) -> Result<(), Stopped> {
    loop {
        let filter = Arc::clone(filter);
        let polling = spawn_blocking(move || {
            let polled: io::Result<Vec<_>> =
                followers.iter_mut().map(|it| it.poll(&filter)).collect();
            (followers, polled)
        });
        let (returned, polled) = polling.await.map_err(|_| Stopped)?;
        followers = returned;
        let polled = match polled {
            Ok(polled) => polled,
            Err(error) => return report_error(&error, sink).await,
        };
        let is_idle = !polled.iter().any(|followed| followed.has_advanced);
        for followed in polled {
            if followed.has_skipped {
                let what = "writes faster than its log is read, so lines were skipped";
                sink.gap(GapReason::Rotated, None, what).await?;
            }
            sink.lines(followed.lines).await?;
        }
        if is_idle {
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Searches the lines of a role, which are in memory.
async fn read_role(node: &Node, role: Role, search: &Search, sink: &Sink) -> Result<(), Stopped> {
    let (log, wanted) = (&node.role_log, &search.wanted);
    let convert = |line: &Arc<RoleLine>| LogMatch {
        at_ms: line.at_ms,
        node: sink.node.clone(),
        source: role.name().to_owned(),
        instance: None,
        line: line.text.clone(),
        request: None,
    };
    let mut live = log.follow();
    let count = if search.has_conditions() { usize::MAX } else { wanted.lines as usize };
    let past = log.tail(role, count).iter().map(convert).collect();
    let mut found = Newest::new(wanted.lines as usize, MAX_BYTES);
    search.select(past).await?.into_iter().for_each(|line| found.push(line));
    send_found(found, sink).await?;
    let retained_ms = log.retained_since_ms();
    if search.has_conditions() && wanted.since_ms.unwrap_or(0) < retained_ms {
        let what = "has only recent lines of roles, in memory; older ones are in its stderr log";
        sink.gap(GapReason::Rotated, Some(retained_ms), what).await?;
    }
    sink.send(Item::PastEnds).await?;
    if !wanted.follow {
        return Ok(());
    }
    loop {
        match live.recv().await {
            Ok(line) if line.role == role => {
                sink.lines(search.select(vec![convert(&line)]).await?).await?;
            }
            Ok(_) => {}
            Err(RecvError::Lagged(count)) => {
                let what = format!("skipped up to {count} lines, because they are read too slowly");
                sink.gap(GapReason::Incomplete, None, &what).await?;
            }
            Err(RecvError::Closed) => return Ok(()),
        }
    }
}
