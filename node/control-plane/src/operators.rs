//! Operators in the control state, and the checks of their rights that need that state.
//!
//! `rung_admin::access` lists the right that each request needs.

use rung_bundle::Manifest;
use rung_proto::api::{Grant, Operator};
use rung_proto::{Code, Digest, Failure, OperationId, Role};

use crate::operation::Work;
use crate::state::{NodeRecord, Pin, State};
use crate::view::View;

pub const MAX_OPERATORS: usize = 256;
/// The kind of the notes that record an operator's access to secrets or data. Their message is
/// also their entry in the audit log.
pub const ACCESS_NOTE: &str = "operator-access";

impl State {
    /// The operator whose token has this hash.
    ///
    /// # Errors
    /// When the token is unknown, revoked or expired.
    pub fn authenticate(&self, token_hash: Digest, now_ms: u64) -> Result<&Operator, Failure> {
        let next = "request a new token from an admin (`ctl operator add`)";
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

    /// The app of a deploy, a rollback, a change of variables or a run.
    pub fn app_of_operation(&self, id: OperationId) -> Option<&str> {
        let record = self.operations.get(&id)?;
        match record.kind.as_str() {
            "deploy" | "rollback" | "env" => {
                record.subjects.iter().find_map(|subject| subject.strip_prefix("app/"))
            }
            "run" | "cron-run" => record.steps.iter().find_map(|step| match &step.work {
                Work::Run { app, .. } => Some(app.as_str()),
                _ => None,
            }),
            _ => None,
        }
    }
}

/// The first domain of a manifest that a deployer may not use: one that the app does not have
/// yet and that the grant does not cover. On a domain that apps share, other paths count as new,
/// because they would take requests from another app.
pub fn forbidden_domain<'a>(
    grant: &Grant,
    manifest: &'a Manifest,
    state: &State,
) -> Option<&'a str> {
    let (mut own, mut others) = (Vec::<&Manifest>::new(), Vec::<&Manifest>::new());
    for app in state.apps.values() {
        let manifests = if app.name == manifest.name { &mut own } else { &mut others };
        manifests.extend(app.releases.values().map(|release| &release.manifest));
    }
    let is_known_site = |domain: &String| {
        let is_shared = others.iter().any(|other| other.hosts().contains(domain));
        let mut earlier = own.iter().filter(|old| old.domains().any(|it| it == domain));
        earlier.any(|old| !is_shared || old.paths() == manifest.paths())
    };
    let is_known_bucket =
        |domain: &String| own.iter().any(|old| bucket_domain(old) == Some(domain));
    let sites = manifest.domains().filter(|domain| !is_known_site(domain));
    let bucket = bucket_domain(manifest).filter(|domain| !is_known_bucket(domain));
    sites.chain(bucket).map(String::as_str).find(|domain| !covers(grant, domain))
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

/// Refuses deployers while a node runs apps without a Unix user for each. A deployer's code could
/// read other apps there, or open the admin socket.
///
/// # Errors
/// Names the nodes.
pub fn require_app_users(state: &State, view: &View) -> Result<(), Failure> {
    let is_unsafe = |node: &&NodeRecord| {
        let is_excluded = |role: Role| node.pins.get(&role) == Some(&Pin::Exclude);
        let runs_apps = !(is_excluded(Role::Web) && is_excluded(Role::Worker));
        runs_apps && view.soft.get(&node.id).is_some_and(|soft| soft.apps_share_user)
    };
    let names: Vec<&str> =
        state.nodes.values().filter(is_unsafe).map(|node| node.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Code::Forbidden, "the role deployer is disabled in this cluster")
        .because(format!(
            "apps have no Unix users of their own on {}, so deployed code could act as an admin",
            names.join(", ")
        ))
        .next("run rungd as root on these nodes, or use a token with the role admin"))
}

#[cfg(test)]
mod tests;
