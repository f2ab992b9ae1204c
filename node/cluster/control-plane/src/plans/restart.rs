//! The plan of `ctl restart`. A new version of the unchanged variables replaces every instance,
//! and returning to the previous version keeps the old instances if the new ones fail.

use rung_proto::{Code, Failure};

use super::apps::{refuse_without_hosts, set_env};
use super::{Planned, Prepared, find_app};
use crate::queries::view::View;
use crate::state::State;
use crate::state::operation::{NewOperation, Work};

pub(super) fn restart(
    name: &str,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let manifest = find_app(name, state)?.current_manifest().ok_or_else(|| {
        Failure::new(Code::Precondition, format!("{name} has no finished release yet"))
            .next("deploy it with `ctl deploy`")
    })?;
    if !manifest.has_web() && manifest.workers.is_empty() {
        return Ok(None);
    }
    refuse_without_hosts(manifest, state, view)?;
    let Some(mut operation) = set_env(name, true, prepared, state, view)? else { return Ok(None) };
    operation.steps.retain(|step| !matches!(step.work, Work::Watch(_) | Work::Probation(_)));
    for step in &mut operation.steps {
        // The variables stay the same.
        step.effect = None;
        step.name = match &step.work {
            Work::Converged { dc, .. } => format!("replace the instances in {dc}"),
            _ => "finish the restart".to_owned(),
        };
    }
    if let Some(step) = operation.compensation.first_mut() {
        step.name = "abort the restart".to_owned();
    }
    Ok(Some(NewOperation {
        kind: "restart".to_owned(),
        summary: format!("restart {name}"),
        result: format!("{name} was restarted"),
        ..operation
    }))
}
