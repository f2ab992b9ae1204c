//! The parts of alerts that need the cluster key or the leader.

use rung_api::AlertEndpoint;
use rung_control_plane::Command;
use rung_control_plane::state::command::AlertCommand;
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::alert_purpose;
use rung_proto::{Code, Failure, encoding};

use super::LeaderRequests;
use crate::cluster::control::ProposeFailure;
use crate::cluster::protocol::{AlertEndpoints, LeaderAnswer};

impl LeaderRequests {
    /// Seals the endpoint of a receiver for the log.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn seal_alert_endpoint(
        &self,
        receiver: &str,
        endpoint: &AlertEndpoint,
    ) -> Result<Sealed, Failure> {
        Ok(self.key()?.seal(&alert_purpose(receiver), &encoding::encode(endpoint)))
    }

    /// The endpoints in this node's replica of the control state.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn alert_endpoints(&self) -> Result<AlertEndpoints, Failure> {
        let (state, secrets) = self.control.published().with_secrets();
        let mut opened = AlertEndpoints::new();
        for (name, sealed) in secrets.alert_endpoints {
            let Some(record) = state.alerting.receivers.get(&name) else { continue };
            let endpoint: AlertEndpoint = self.open_encoded(&alert_purpose(&name), &sealed)?;
            opened.insert(name, (record.version, endpoint));
        }
        Ok(opened)
    }

    pub(super) async fn record_alert(
        &self,
        command: AlertCommand,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        use AlertCommand::{Fire, MarkDelivered, SetFailure};
        if !matches!(command, Fire(_) | MarkDelivered { .. } | SetFailure { .. }) {
            let failure = Failure::new(Code::Forbidden, "only an admin can change alert settings");
            return Err(ProposeFailure::Refused(failure));
        }
        self.control.propose(Command::Alert(command), "", None).await?;
        Ok(LeaderAnswer::Index(self.control.state().index))
    }
}
