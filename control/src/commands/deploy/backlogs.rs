//! Warns after a deploy about autoscaled workers whose jobs cannot be counted.

use std::time::Duration;

use rung_api::Scaling;
use rung_api::endpoints::ListScaling;

use crate::client::Client;
use crate::output::Screen;
use crate::render::text::clean;

/// Covers the sampling interval and the timeout of a backlog query.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The deploy has succeeded, so a failure of this check is ignored.
pub async fn warn(screen: &Screen, client: &Client, app: &str) {
    let mut groups: Vec<Scaling> = Vec::new();
    let poll = async {
        while let Ok(all) = client.fetch(ListScaling).await {
            groups = all;
            groups.retain(|group| group.app == app);
            if !groups.iter().any(|group| group.awaits_sample) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(FIRST_SAMPLE_TIMEOUT, poll).await;
    for warning in groups.into_iter().filter_map(|group| group.warning) {
        screen.note(&format!("warning: {}", clean(&warning)));
    }
}
