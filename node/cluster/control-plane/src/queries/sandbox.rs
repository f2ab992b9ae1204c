//! `sandbox = true`: the nodes that cannot enforce it, and the tokens that require it.

use std::collections::BTreeMap;

use rung_api::soft::NodeSoftState;
use rung_api::{Change, Finding, Operator, Severity};
use rung_bundle::Manifest;
use rung_proto::{Code, Failure, NodeId};

use crate::queries::operators::can_run_apps;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;

const REMEDY: &str = "run rungd there as root, on Linux 5.12 or later with cgroup version 2, or \
                      exclude the roles web and worker there";

impl State {
    /// Whether a token requires the sandbox for this app. Its sandboxed releases then start only
    /// on nodes that enforce all of it.
    pub fn requires_sandbox(&self, app: &str) -> bool {
        self.operators.values().any(|it| it.grant.require_sandbox && it.grant.covers_app(app))
    }
}

/// Whether a node cannot enforce the isolation that a release declares. Placement avoids it.
pub(crate) fn is_exposed(manifest: &Manifest, node: NodeId, view: &View) -> bool {
    manifest.restricts_callers()
        && view.soft.get(&node).is_some_and(|it| it.sandbox_error.is_some())
}

/// Names the nodes that may run apps but cannot enforce the sandbox, with their reasons.
fn gaps(state: &State, view: &View) -> Option<String> {
    reasons("the sandbox is not enforced", state, view, |it| it.sandbox_error.as_deref())
}

pub(super) fn reasons(
    what: &str,
    state: &State,
    view: &View,
    error: fn(&NodeSoftState) -> Option<&str>,
) -> Option<String> {
    let mut nodes = BTreeMap::<&str, Vec<&str>>::new();
    for node in state.nodes.values().filter(|node| can_run_apps(node)) {
        if let Some(reason) = view.soft.get(&node.id).and_then(|soft| error(soft)) {
            nodes.entry(reason).or_default().push(&node.name);
        }
    }
    let gaps: Vec<_> =
        nodes.iter().map(|(reason, names)| format!("on {}: {reason}", names.join(", "))).collect();
    (!gaps.is_empty()).then(|| format!("{what} {}", gaps.join("; ")))
}

/// Fails if a node cannot enforce the sandbox that `subject` requires.
pub(crate) fn require(subject: &str, state: &State, view: &View) -> Result<(), Failure> {
    let Some(gaps) = gaps(state, view) else { return Ok(()) };
    let what = format!("{subject} requires the sandbox");
    Err(Failure::new(Code::Precondition, what).because(gaps).next(REMEDY))
}

/// The name and the command of a warning step, if a release may run without its sandbox or
/// its container.
pub(crate) fn check(
    manifest: &Manifest,
    state: &State,
    view: &View,
) -> Result<Option<(String, Command)>, Failure> {
    let runs_code = manifest.has_web()
        || manifest.build.is_some()
        || manifest.release_command().is_some()
        || !manifest.workers.is_empty()
        || !manifest.cron.is_empty();
    let is_sandboxed = manifest.is_sandboxed() && runs_code;
    if is_sandboxed && state.requires_sandbox(&manifest.name) {
        require(&format!("a token for {}", manifest.name), state, view)?;
    }
    let container = super::containers::check(manifest, state, view)?;
    let gaps = gaps(state, view).filter(|_| runs_code && manifest.restricts_callers());
    let warnings = gaps.into_iter().chain(container);
    Ok(warnings.reduce(|first, second| format!("{first}; {second}")).map(|message| {
        let (kind, app) = ("sandbox".to_owned(), Some(manifest.name.clone()));
        (format!("warning: {message}"), Command::Note { kind, message, node: None, app })
    }))
}

/// A warning for `ctl doctor` if a node refuses to start apps whose sandbox is required.
pub fn finding(state: &State, view: &View) -> Option<Finding> {
    let operator = state.operators.values().find(|it| it.grant.require_sandbox)?;
    let message =
        format!("{}; the apps of {} cannot start there", gaps(state, view)?, operator.name);
    Some(Finding::new(Severity::Warning, "sandbox", message, REMEDY))
}

/// Checks that an operator may run code in a release.
///
/// # Errors
/// When the token requires the sandbox and the release has none.
pub fn authorize_release(operator: &Operator, manifest: &Manifest) -> Result<(), Failure> {
    if !operator.grant.require_sandbox || manifest.is_sandboxed() {
        return Ok(());
    }
    let what = format!("the token of {} requires the sandbox", operator.name);
    Err(Failure::new(Code::Forbidden, what)
        .because(format!("this release of {} does not have sandbox = true", manifest.name))
        .next("add sandbox = true at the top of rung.toml, and deploy"))
}

/// Checks the changes, other than a deploy, that choose the code that runs.
///
/// # Errors
/// See [`authorize_release`].
pub fn authorize(operator: &Operator, change: &Change, state: &State) -> Result<(), Failure> {
    // Variables such as NODE_OPTIONS run code too.
    let (Change::Rollback { app, .. } | Change::Run { app, .. } | Change::SetEnv { app, .. }) =
        change
    else {
        return Ok(());
    };
    let Some(app) = state.apps.get(app) else { return Ok(()) };
    let numbers: Vec<u32> = match change {
        Change::Rollback { release, .. } => Vec::from_iter(release.or(app.rollback_target())),
        _ => app.targets.values().copied().chain(app.current).collect(),
    };
    let mut releases = numbers.iter().filter_map(|number| app.releases.get(number));
    releases.try_for_each(|release| authorize_release(operator, &release.manifest))
}
