//! The warning before a command discards files that an app has written.

use rung_proto::api::Finding;

use crate::client::Client;
use crate::output::Screen;
use crate::render::text::clean;
use crate::wire::encode;

/// Never fails: older nodes lack the endpoint, and the change itself reports any other error.
pub async fn warn(screen: &Screen, client: &Client, app: &str) {
    let path = format!("/api/v1/roles/web/unsaved/{}", encode(app));
    for finding in client.get::<Vec<Finding>>(&path).await.unwrap_or_default() {
        screen.note(&format!("warning: {}", clean(&finding.message)));
        screen.note(&format!("  fix: {}", clean(&finding.next)));
    }
}
