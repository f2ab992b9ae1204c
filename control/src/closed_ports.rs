//! The warnings of a deploy about ports that nodes cannot open, and settings without effect.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::output::Screen;
use crate::render::text::clean;

const POLL_INTERVAL: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Distinguishes them from the other warnings of the status.
const MARKER: &str = ": cannot listen on ";
const NO_EFFECT: &str = " has no effect, ";

/// Warns during and after `deploy`, because a node opens a port only when an app first needs it.
pub async fn warn_during<T>(
    screen: &Screen,
    client: &Client,
    deploy: impl Future<Output = T>,
) -> T {
    let mut shown = BTreeSet::new();
    let poll = async {
        loop {
            sleep(POLL_INTERVAL).await;
            warn(screen, client, &mut shown).await;
        }
    };
    let result = tokio::select! {
        result = deploy => result,
        never = poll => never,
    };
    warn(screen, client, &mut shown).await;
    if shown.iter().any(|warning| warning.contains(MARKER)) {
        screen.note("  fix: clients cannot connect until these ports are free; see `ctl doctor`");
    }
    result
}

/// Never fails: the deploy itself reports an unreachable node.
async fn warn(screen: &Screen, client: &Client, shown: &mut BTreeSet<String>) {
    let status = timeout(TIMEOUT, client.status()).await;
    let Ok(Ok(status)) = status else { return };
    for warning in status.warnings {
        if (warning.contains(MARKER) || warning.contains(NO_EFFECT))
            && shown.insert(warning.clone())
        {
            screen.note(&format!("warning: {}", clean(&warning)));
        }
    }
}
