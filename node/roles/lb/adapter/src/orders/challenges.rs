//! Publishes an order's challenges and account through the control state.

use std::time::{Duration, Instant};

use rung_acme::{Cause, Hooks, Proof};
use rung_control_plane::decisions::certificates::ManagedNames;
use rung_host::Host;
use rung_proto::Role;
use tokio::time::sleep;

/// How long nodes may take to start serving a challenge.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
enum ChallengeError {
    #[error("no node has the role {0}")]
    NoServer(Role),
    #[error("{0} did not load it in time")]
    Late(String),
}

pub struct ClusterHooks<'a> {
    pub host: &'a Host,
    /// The order's domain. Its result removes the challenges that were published under it.
    pub domain: &'a str,
}

impl Hooks for ClusterHooks<'_> {
    async fn prove(&self, Proof { name, token, answer }: Proof) -> Result<(), Cause> {
        let state = self.host.control.state();
        let role = match name.starts_with("*.") {
            true => Role::Dns,
            false if ManagedNames::of(&state).is_edge(&name) => Role::Cdn,
            false => Role::Lb,
        };
        if state.role(role).owners.is_empty() {
            return Err(ChallengeError::NoServer(role).into());
        }
        self.host.prove(self.domain.to_owned(), token.clone(), answer).await?;
        let deadline = Instant::now() + PUBLISH_TIMEOUT;
        loop {
            let late = late_nodes(self.host, role, &token);
            if late.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(ChallengeError::Late(late.join(", ")).into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn store_account(&self, credentials: String) -> Result<(), Cause> {
        let mut account = self.host.acme_account()?;
        account.credentials = Some(credentials);
        Ok(self.host.keep_acme_account(&account).await?)
    }
}

/// The running nodes with `role` that do not serve the challenge yet.
fn late_nodes(host: &Host, role: Role, token: &str) -> Vec<String> {
    let (state, view) = (host.control.state(), host.view());
    let Some(index) = state.proofs.get(token).map(|proof| proof.index) else {
        return vec![host.name().to_owned()];
    };
    let owners = state.role(role).owners.into_keys().filter(|node| view.is_up(*node));
    let late = owners.filter(|node| {
        let served = view.soft.get(node).map(|soft| match role {
            Role::Dns => soft.proves_names,
            _ => soft.proves,
        });
        served.is_none_or(|served| served < index)
    });
    late.map(|node| state.node_name(node)).collect()
}
