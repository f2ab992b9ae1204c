//! The masks for the output of apps, built from the secrets that a voter returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rung_logs::SecretMask;
use rung_proto::{Code, Failure};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::handle::host::Host;

/// Enough to try a second voter.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// Keeps each line of a log from waiting for unreachable voters.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_MASKS: usize = 32;

#[derive(Default)]
pub(super) struct MaskCache(Mutex<Masks>);

#[derive(Default)]
struct Masks {
    /// The generation and index of the control state for which they are valid.
    position: (u64, u64),
    by_app: BTreeMap<String, Arc<SecretMask>>,
    failed_at: Option<Instant>,
}

impl Host {
    /// The mask for the known secrets of an app.
    pub async fn secret_mask(&self, app: &str) -> Result<Arc<SecretMask>, Failure> {
        let unavailable = || {
            Failure::new(Code::Unreachable, format!("the secrets of {app} cannot be masked"))
                .because("no voter returned them")
                .next("check the control group with `ctl status`")
        };
        let mut masks = self.bindings.masks.0.lock().await;
        let state = self.control.state();
        let position = (state.generation, state.index);
        if masks.position != position || masks.by_app.len() > MAX_MASKS {
            *masks = Masks { position, ..Masks::default() };
        }
        if let Some(mask) = masks.by_app.get(app) {
            return Ok(Arc::clone(mask));
        }
        if masks.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return Err(unavailable());
        }
        let fetch = self.fetch_secrets(app, false, Some(state.index));
        let Ok(Some(secrets)) = timeout(FETCH_TIMEOUT, fetch).await else {
            masks.failed_at = Some(Instant::now());
            return Err(unavailable());
        };
        let build = spawn_blocking(move || {
            let mut mask = SecretMask::default();
            secrets
                .variables
                .values()
                .chain(secrets.passwords.values())
                .for_each(|it| mask.add(it));
            Arc::new(mask)
        });
        let mask = build.await.map_err(|error| unavailable().because(error))?;
        masks.by_app.insert(app.to_owned(), Arc::clone(&mask));
        Ok(mask)
    }
}
