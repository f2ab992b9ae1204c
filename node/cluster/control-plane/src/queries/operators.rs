//! Operators in the control state, and the checks of their rights that need that state.
//!
//! `rung_admin::access` lists the right that each request needs.

use rung_api::{Finding, Grant, Operator, OperatorRole, Severity};
use rung_bundle::Manifest;
use rung_proto::{Code, Digest, Failure, Role};

use crate::queries::view::View;
use crate::state::{AppRecord, NodeRecord, Pin, State};

impl State {
    /// The operator whose token has this hash.
    ///
    /// # Errors
    /// When the token is unknown, revoked or expired.
    pub fn authenticate(&self, token_hash: Digest, now_ms: u64) -> Result<&Operator, Failure> {
        let next = "request a new token from an admin (`ctl operator create`)";
        // Comparing hashes in variable time reveals nothing about a secret.
        match self.operators.values().find(|operator| operator.token_hash == token_hash) {
            None => {
                Err(Failure::new(Code::TokenInvalid, "the token is unknown or was revoked")
                    .next(next))
            }
            Some(operator) if operator.is_expired(now_ms) => {
                let what = format!("the token of {} has expired", operator.name);
                Err(Failure::new(Code::TokenExpired, what).next(next))
            }
            Some(operator) => Ok(operator),
        }
    }

    /// The apps that a command without a name can mean. Others have only variables.
    pub fn deployed_apps(&self) -> impl Iterator<Item = &str> {
        self.apps.values().filter(|app| !app.releases.is_empty()).map(|app| app.name.as_str())
    }
}

/// The first domain of a manifest that a deployer may not use: one that the app does not have
/// yet and that the grant does not cover. On a host that apps share, other paths count as new,
/// because they would take requests from another app. A wildcard in the grant never covers a host
/// of an app outside the grant.
pub fn forbidden_domain<'a>(
    grant: &Grant,
    manifest: &'a Manifest,
    state: &State,
) -> Option<&'a str> {
    let (mut own, mut others) = (Vec::<&Manifest>::new(), Vec::<(&String, &String)>::new());
    for app in state.apps.values() {
        for release in app.releases.values() {
            match app.name == manifest.name {
                true => own.push(&release.manifest),
                false => others.extend(release.manifest.domains().map(|it| (&app.name, it))),
            }
        }
    }
    others.sort_unstable();
    others.dedup();
    let is_known_site = |domain: &String| {
        let is_shared = others.iter().any(|(_, other)| overlaps(domain, other));
        let mut earlier = own.iter().filter(|old| old.domains().any(|it| it == domain));
        earlier.any(|old| !is_shared || old.paths() == manifest.paths())
    };
    let is_known_bucket =
        |domain: &String| own.iter().any(|old| bucket_domain(old) == Some(domain));
    let is_named = |domain: &str| !domain.starts_with('*') && grant.domains.contains(domain);
    let takes_foreign_host = |domain: &str| {
        others.iter().any(|(app, other)| {
            let contested = if other.starts_with('*') { domain } else { other.as_str() };
            !grant.covers_app(app) && overlaps(domain, other) && !is_named(contested)
        })
    };
    let sites = manifest.domains().filter(|domain| !is_known_site(domain));
    let bucket = bucket_domain(manifest).filter(|domain| !is_known_bucket(domain));
    let mut new = sites.chain(bucket).map(String::as_str);
    new.find(|domain| !covers(grant, domain) || takes_foreign_host(domain))
}

/// Whether a deployer may give its app a customer's domain.
pub fn may_add_domain(grant: &Grant, domain: &str, state: &State) -> bool {
    let has_it = |app: &&AppRecord| {
        let mut manifests = app.releases.values().map(|it| &it.manifest);
        manifests.any(|it| it.domains().chain(bucket_domain(it)).any(|own| overlaps(domain, own)))
    };
    let owners = Vec::from_iter(state.apps.values().filter(has_it));
    let is_foreign = owners.iter().any(|app| !grant.covers_app(&app.name));
    grant.domains.contains(domain)
        || covers(grant, domain) && !is_foreign
        || grant.any_domain && owners.is_empty()
}

/// Whether an app with `domain` could get requests for another app's domain, including the hosts
/// that these imply. An implied `cdn.` host yields to every other route, so it can only be taken.
fn overlaps(domain: &str, other: &str) -> bool {
    let hosts = |domain: &str, prefixes: &[&str]| -> Vec<String> {
        match domain.starts_with('*') {
            true => vec![domain.to_owned()],
            false => prefixes.iter().map(|prefix| format!("{prefix}{domain}")).collect(),
        }
    };
    let matches = |pattern: &str, host: &str| match pattern.strip_prefix("*.") {
        Some(parent) => host.split_once('.').is_some_and(|(_, rest)| rest == parent),
        None => pattern == host,
    };
    let (ours, theirs) = (hosts(domain, &["", "www."]), hosts(other, &["", "www.", "cdn."]));
    ours.iter().any(|a| theirs.iter().any(|b| matches(a, b) || matches(b, a)))
}

fn bucket_domain(manifest: &Manifest) -> Option<&String> {
    manifest.local_bucket()?.domain.as_ref()
}

fn covers(grant: &Grant, domain: &str) -> bool {
    grant.domains.iter().any(|granted| match granted.strip_prefix('*') {
        Some(suffix) => domain.ends_with(suffix),
        None => granted == domain,
    })
}

pub(crate) fn can_run_apps(node: &NodeRecord) -> bool {
    let is_excluded = |role: Role| node.pins.get(&role) == Some(&Pin::Exclude);
    !(is_excluded(Role::Web) && is_excluded(Role::Worker))
}

/// Refuses deployers while a node runs apps without a Unix user for each. A deployer's code could
/// read other apps there, or open the admin socket.
///
/// # Errors
/// Names the nodes. A node that is up but has not reported yet causes a temporary error.
pub fn require_app_users(state: &State, view: &View) -> Result<(), Failure> {
    let (mut sharing, mut unknown) = (Vec::new(), Vec::new());
    for node in state.nodes.values().filter(|node| can_run_apps(node)) {
        if view.soft.get(&node.id).is_some_and(|soft| soft.apps_share_user) {
            sharing.push(node.name.as_str());
        } else if view.is_up(node.id) && view.platform(node.id).is_none() {
            // A node reports both together; until then, `apps_share_user` is only its default.
            unknown.push(node.name.as_str());
        }
    }
    if !sharing.is_empty() {
        return Err(Failure::new(Code::Forbidden, "the role deployer is disabled in this cluster")
            .because(format!(
                "apps have no Unix users of their own on {}, so deployed code could act as an admin",
                sharing.join(", ")
            ))
            .next("run rungd as root on these nodes, or use a token with the role admin"));
    }
    if !unknown.is_empty() {
        return Err(Failure::new(Code::Unreachable, "the role deployer is temporarily disabled")
            .because(format!(
                "it is not known yet whether apps have Unix users of their own on {}",
                unknown.join(", ")
            ))
            .next("try again when these nodes have started"));
    }
    Ok(())
}

/// A warning for `ctl doctor` if the cluster has deployers and a node may not isolate their apps.
pub fn isolation_finding(state: &State, view: &View) -> Option<Finding> {
    state.operators.values().find(|operator| operator.grant.role == OperatorRole::Deployer)?;
    let failure = require_app_users(state, view).err()?;
    let message = format!("{}: {}", failure.what, failure.why);
    Some(Finding::new(Severity::Warning, "operators", message, &failure.next))
}

#[cfg(test)]
mod tests;
