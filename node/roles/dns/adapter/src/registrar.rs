//! What `ctl doctor` reports when the name servers differ from those at the registrars.

use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::is_public;
use rung_control_plane::state::name_servers;
use rung_host::finding;

use crate::zones;

const MAX_LISTED_DOMAINS: usize = 5;

/// A warning for each change that no operator has confirmed.
pub fn findings(state: &State) -> Vec<Finding> {
    let changes = name_servers::unconfirmed(state);
    let domains: Vec<String> =
        zones::domains(state).into_keys().filter(|domain| is_public(domain)).collect();
    if domains.is_empty() {
        return Vec::new();
    }
    let mut listed = domains[..domains.len().min(MAX_LISTED_DOMAINS)].join(", ");
    if domains.len() > MAX_LISTED_DOMAINS {
        listed.push_str(" and the other domains in `ctl dns ls`");
    }
    let next = "make the change for each domain that is delegated to this cluster, then run \
                `ctl dns confirm`";
    let warn = |change| {
        let message = format!("at the registrar of {listed}: {change}");
        finding(Severity::Warning, "name-servers", message, next)
    };
    changes.iter().map(warn).collect()
}
