//! The nodes on which containers may be placed.

use rung_api::{Finding, Severity};
use rung_bundle::Manifest;
use rung_proto::{Code, Failure, NodeId};

use crate::queries::operators::can_run_apps;
use crate::queries::sandbox::reasons;
use crate::queries::view::View;
use crate::state::State;

const REMEDY: &str = "correct that on those nodes, and restart rungd there";

fn is_unable(node: NodeId, view: &View) -> bool {
    view.soft.get(&node).is_some_and(|it| it.container_error.is_some())
}

fn has_able_node(state: &State, view: &View) -> bool {
    let mut nodes = state.nodes.values().filter(|node| can_run_apps(node));
    nodes.any(|node| view.platform(node.id).is_some() && !is_unable(node.id, view))
}

fn is_required(manifest: &Manifest) -> bool {
    manifest.project.is_some() || manifest.container().is_some_and(|it| it.is_required)
}

/// Whether a release's processes may start on a node. Only where no node can run containers does an
/// image that never ran as one fall back to a plain image.
pub(crate) fn may_run(manifest: &Manifest, node: NodeId, state: &State, view: &View) -> bool {
    let needs_container =
        || is_required(manifest) || manifest.container().is_some() && has_able_node(state, view);
    !(is_unable(node, view) && needs_container())
}

fn gaps(what: &str, state: &State, view: &View) -> Option<String> {
    reasons(what, state, view, |it| it.container_error.as_deref())
}

/// Decides whether a new release must run as a container.
pub(crate) fn settle(manifest: &mut Manifest, state: &State, view: &View) {
    let current = state.apps.get(&manifest.name).and_then(|app| app.current_manifest());
    let home = state.volumes.get(&manifest.name).and_then(|volume| volume.node());
    let is_able = home.map_or_else(|| has_able_node(state, view), |node| !is_unable(node, view));
    if let Some(container) = manifest.image.as_mut().and_then(|it| it.container.as_mut()) {
        container.is_required = is_able || current.is_some_and(is_required);
    }
}

/// Returns a warning if some nodes cannot run the release's containers, and fails if none can.
pub(crate) fn check(
    manifest: &Manifest,
    state: &State,
    view: &View,
) -> Result<Option<String>, Failure> {
    if !is_required(manifest) {
        let what = "the image runs without its users, host names and health check";
        return Ok(manifest.container().and_then(|_| gaps(what, state, view)));
    }
    match gaps("containers cannot run", state, view) {
        Some(why) if !has_able_node(state, view) => {
            let what = format!("no node can run the containers of {}", manifest.name);
            Err(Failure::new(Code::NoCandidate, what).because(why).next(REMEDY))
        }
        warning => Ok(warning),
    }
}

/// A warning for `ctl doctor` if an app has containers that some nodes cannot run.
pub fn finding(state: &State, view: &View) -> Option<Finding> {
    let mut manifests = state.apps.values().filter_map(|app| app.manifest());
    manifests.find(|it| it.project.is_some() || it.container().is_some())?;
    let message = gaps("containers cannot run", state, view)?;
    Some(Finding::new(Severity::Warning, "containers", message, REMEDY))
}

#[cfg(test)]
mod tests {
    use rung_bundle::manifest::{Container, Image};
    use rung_proto::Digest;

    use super::*;
    use crate::samples;

    #[test]
    fn a_container_never_falls_back_to_a_plain_image() {
        let state = samples::cluster(&["east"]).state;
        let (node, mut view) = (NodeId(1), samples::view(&state));
        let mut report = (*view.soft[&node]).clone();
        report.container_error = Some("no nft".into());
        view.soft.insert(node, report.into());
        for is_required in [false, true] {
            let image = Image {
                layer: Digest([1; 32]),
                more_layers: Vec::new(),
                workdir: "/".into(),
                container: Some(Box::new(Container { is_required, ..Container::default() })),
            };
            let manifest = Manifest { image: Some(image), ..samples::manifest("box", 1) };
            assert_eq!(may_run(&manifest, node, &state, &view), !is_required);
            assert_eq!(check(&manifest, &state, &view).is_err(), is_required);
        }
    }
}
