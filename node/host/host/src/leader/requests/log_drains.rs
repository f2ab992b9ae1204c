//! Seals and opens the settings of log drains.

use rung_api::LogDrainSettings;
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::log_drain_purpose;
use rung_proto::{Code, Failure, encoding};

use super::LeaderRequests;
use crate::cluster::protocol::LeaderAnswer;

impl LeaderRequests {
    /// Seals the settings of a drain for the control log.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn seal_log_drain(
        &self,
        name: &str,
        settings: &LogDrainSettings,
    ) -> Result<Sealed, Failure> {
        Ok(self.key()?.seal(&log_drain_purpose(name), &encoding::encode(settings)))
    }

    pub(super) fn log_drain(&self, name: &str) -> Result<LeaderAnswer, Failure> {
        let (state, secrets) = self.control.published().with_secrets();
        let known = state.log_drains.get(name).zip(secrets.log_drains.get(name));
        let (drain, sealed) = known
            .ok_or_else(|| Failure::new(Code::NotFound, format!("there is no log drain {name}")))?;
        Ok(LeaderAnswer::LogDrain(
            drain.version,
            self.open_encoded(&log_drain_purpose(name), sealed)?,
        ))
    }
}
