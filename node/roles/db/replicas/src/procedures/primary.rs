//! Runs a job on a store's primary, and again after a failover.

use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::queries::databases::postgres::upgrade;
use rung_postgres::upgrade::{Source, UpgradeError};
use rung_postgres::{Home, Problem};
use rung_proto::{Failure, GroupId, NodeId};
use tokio::time::sleep;

use crate::member::handle::Replicas;
use crate::member::peers::WalSource;
use crate::member::thread::on_own_thread;

/// Longer than a failover takes to begin.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Attempts during which no primary changed.
pub const MAX_ATTEMPTS: u32 = 4;

/// The primary of a store in one term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Primary {
    pub group: GroupId,
    pub node: NodeId,
    pub term: u64,
}

/// The servers that a job works with. They are the same unless it copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Servers {
    pub source: Primary,
    pub target: Primary,
}

/// Runs a job until it succeeds or fails for a reason other than a failover. The timeout of its
/// step bounds the time. The outer error is a panic.
pub async fn on_primary<F: Future<Output = Result<(), UpgradeError>> + Send + 'static>(
    replicas: &Replicas,
    (source, target): (&str, &str),
    max_attempts: u32,
    attempt: impl Fn(Servers) -> F,
) -> Result<Result<(), UpgradeError>, Failure> {
    let servers = || {
        let (state, view) = (replicas.host.control.state(), replicas.host.view());
        let primary = |store: &str| {
            let group = upgrade::group(store, &state)?;
            view.primary(group).map(|(node, status)| Primary { group, node, term: status.epoch })
        };
        Some(Servers { source: primary(source)?, target: primary(target)? })
    };
    let mut attempts = 0;
    loop {
        let Some(used) = servers() else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        // A connection to a primary that has vanished may not fail for minutes.
        let replaced = async {
            while servers().is_none_or(|current| current == used) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let work = Box::pin(attempt(used));
        let error = tokio::select! {
            result = on_own_thread(async { Ok(work.await) }) => match result? {
                Ok(()) => return Ok(Ok(())),
                Err(error) => error,
            },
            () = replaced => continue,
        };
        tracing::warn!(role = "db", %error, "a job on a database's primary failed");
        if matches!(error, UpgradeError::Server(_)) {
            sleep(RETRY_DELAY).await;
            attempts += u32::from(servers() == Some(used));
            if attempts < max_attempts {
                continue;
            }
        }
        return Ok(Err(error));
    }
}

pub fn connect(replicas: &Replicas, primary: Primary, scratch: &Home) -> Result<Source, Problem> {
    let Primary { group, node, term } = primary;
    if node == replicas.host.id {
        return Ok(Source::local(&replicas.home(group)));
    }
    let mesh = Arc::new(WalSource { host: Arc::clone(&replicas.host), group });
    Source::remote(scratch, mesh, node, term)
}
