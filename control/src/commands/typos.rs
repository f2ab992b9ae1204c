//! Warnings about names that match nothing. They are no errors, because variables and silences may
//! precede their subject. A failed lookup causes no warning.

use rung_api::QueueList;
use rung_api::endpoints::{ListCertificates, ListCronJobs, ListQueues};
use rung_proto::Failure;

use crate::client::Client;
use crate::output::Screen;

pub async fn warn_if_not_deployed(screen: &Screen, client: &Client, app: &str) {
    let Ok(status) = client.status().await else { return };
    if !status.apps.iter().any(|it| it.name == app && it.release > 0) {
        screen.note(&format!(
            "warning: no app named {app} is deployed, so no process uses these variables\n  \
             next: if the name is mistyped, `ctl app rm {app}` discards them"
        ));
    }
}

pub async fn warn_if_unknown_subject(screen: &Screen, client: &Client, subject: &str) {
    if let Ok(false) = is_alert_subject(client, subject).await {
        screen.note(&format!(
            "warning: nothing in this cluster is named {subject}, so the silence matches no alert\n  \
             next: if the name is mistyped, `ctl alert unsilence` ends the silence"
        ));
    }
}

async fn is_alert_subject(client: &Client, subject: &str) -> Result<bool, Failure> {
    let status = client.status().await?;
    let find_app = |name: &str| status.apps.iter().find(|it| it.name == name && it.release > 0);
    let is_node = |name: &str| status.nodes.iter().any(|node| node.name == name);
    let is_dc = |name: &str| status.nodes.iter().any(|node| node.dc == name);
    if ["cluster", "node", "data-center"].contains(&subject)
        || is_node(subject)
        || rung_proto::Role::ALL.iter().any(|role| role.name() == subject)
        || status.db.iter().any(|shard| shard.database == subject)
        || find_app(subject).is_some()
        || status.alerts.iter().any(|alert| alert.subject == subject)
    {
        return Ok(true);
    }
    let Some((owner, name)) = subject.split_once('/') else {
        if !subject.contains('.') {
            return Ok(false);
        }
        let certificates = client.fetch(ListCertificates).await?;
        return Ok(certificates.domains.iter().any(|it| it.domain == subject));
    };
    let is_store = ["queue", "redis", "files"].contains(&owner) && find_app(name).is_some();
    if is_store || is_node(owner) || (is_dc(owner) && is_dc(name)) {
        return Ok(true);
    }
    let Some(app) = find_app(owner) else { return Ok(false) };
    if app.workers.iter().any(|worker| worker.name == name) {
        return Ok(true);
    }
    let jobs = client.fetch(ListCronJobs).await?;
    let QueueList { queues } = client.fetch(ListQueues).await?;
    Ok(jobs.iter().any(|job| job.app == owner && job.name == name)
        || queues.iter().any(|queue| queue.app == owner && queue.name == name))
}
