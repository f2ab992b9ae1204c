//! The findings of `ctl dns check` and `ctl doctor` about the records of domains.

use std::net::SocketAddr;
use std::time::Duration;

use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::is_public;
use rung_dns::{Zone, ZoneCheck, configured_resolvers, has_ds_record};
use rung_host::Host;
use rung_proto::{Code, Failure};

use crate::{requests, zones};

/// For each of up to three resolvers, within the 10 s that the admin API allows for a query.
pub const RESOLVER_TIMEOUT: Duration = Duration::from_millis(2500);
const REMOVE_DS: &str = "remove the DS record (turn off DNSSEC) at the registrar, and wait for its \
    TTL before you change the name servers";

/// The findings of `ctl doctor`.
pub fn of_cluster(host: &Host, state: &State) -> Vec<Finding> {
    if state.domains.is_empty() {
        return Vec::new();
    }
    let zones = served(host, state);
    zones.iter().flat_map(|zone| check(&zones, state).current(zone)).collect()
}

/// The findings for the domain that `name` is in, and for the zones of apps below it.
///
/// # Errors
/// If the cluster has no such domain.
pub fn of_domain(host: &Host, name: &str) -> Result<Vec<Finding>, Failure> {
    let state = host.control.state();
    let (domain, _) = requests::place(&state, name)?;
    let zones = served(host, &state);
    let suffix = format!(".{domain}");
    let within = zones.iter().filter(|zone| zone.apex == domain || zone.apex.ends_with(&suffix));
    Ok(within.flat_map(|zone| check(&zones, &state).all(zone)).collect())
}

pub fn served(host: &Host, state: &State) -> Vec<Zone> {
    zones::zones(host.id, state, &host.membership.view()).zones
}

fn check<'a>(zones: &'a [Zone], state: &'a State) -> ZoneCheck<'a> {
    let directory = state.authority.as_ref().map(|authority| authority.directory.as_str());
    ZoneCheck { zones, stored: &state.domains, directory }
}

/// Looks for a DS record of the outermost domain that `name` is in, through `resolver` or the
/// node's own resolvers.
///
/// # Errors
/// If the cluster has no such domain. A lookup that fails is a finding.
pub async fn ds_record(
    host: &Host,
    name: &str,
    resolver: Option<&str>,
) -> Result<Finding, Failure> {
    let Some((domain, _)) = requests::places(&host.control.state(), name)?.pop() else {
        return Err(Failure::new(Code::NotFound, format!("there is no domain {name}")));
    };
    let finding = |severity, message, next: &str| Finding::new(severity, "dnssec", message, next);
    let Some(resolvers) = resolvers(&domain, resolver).await? else {
        let message = format!("{domain} is not a public name, so no DS record was looked up");
        return Ok(finding(Severity::Ok, message, ""));
    };
    Ok(match has_ds_record(&resolvers, &domain, RESOLVER_TIMEOUT).await {
        Ok(false) => finding(Severity::Ok, format!("{domain} has no DS record at its parent"), ""),
        Ok(true) => {
            let message = format!(
                "{domain} has a DS record at its parent. Rung does not sign zones, so resolvers \
                 that validate DNSSEC will reject its responses"
            );
            finding(Severity::Problem, message, REMOVE_DS)
        }
        Err(error) => {
            let message = format!("the DS record of {domain} could not be looked up: {error}");
            let next = "try --resolver ADDRESS, or confirm at the registrar that DNSSEC is off";
            finding(Severity::Warning, message, next)
        }
    })
}

/// The specified resolver, or the node's own ones if the domain is public.
pub async fn resolvers(
    domain: &str,
    specified: Option<&str>,
) -> Result<Option<Vec<SocketAddr>>, Failure> {
    Ok(match specified {
        Some(text) => Some(vec![text.parse::<SocketAddr>().map_err(|error| {
            Failure::new(Code::Usage, format!("{text} is not an address with a port"))
                .because(error)
        })?]),
        None if is_public(domain) => {
            let text = tokio::fs::read_to_string("/etc/resolv.conf").await;
            Some(configured_resolvers(&text.unwrap_or_default()))
        }
        None => None,
    })
}
