//! Restores the receivers and rules of alerts, and log drains.

use rung_control_plane::Command;
use rung_control_plane::state::command::AlertCommand;
use rung_host::Host;
use rung_proto::Failure;

use crate::Catalog;

pub(super) fn commands(host: &Host, catalog: &Catalog) -> Result<Vec<Command>, Failure> {
    let mut commands = Vec::new();
    for (rule, settings) in catalog.alert_rules.clone() {
        commands.push(Command::Alert(AlertCommand::SetRule { rule, settings }));
    }
    for (name, endpoint) in &catalog.secrets.alert_receivers {
        let kind = endpoint.kind();
        let endpoint = host.leader_requests.seal_alert_endpoint(name, endpoint)?;
        let put = AlertCommand::PutReceiver { name: name.clone(), kind, endpoint };
        commands.push(Command::Alert(put));
    }
    for (name, drain) in catalog.secrets.log_drains.clone() {
        let settings = host.leader_requests.seal_log_drain(&name, &drain)?;
        let (apps, no_requests) = (drain.apps, drain.no_requests);
        commands.push(Command::PutLogDrain { name, apps, no_requests, settings });
    }
    Ok(commands)
}
