//! Previews: apps that are removed with their data some time after their last deploy.

use rung_api::Change;
use rung_bundle::Manifest;
use rung_proto::{Code, Failure};

use crate::plans::{Prepared, plan};
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::app_subject;
use crate::state::{AppRecord, State, StoreKind};

/// The pause before a failed removal is started again.
const RETRY_MS: u64 = 60_000;

/// Refuses an expiry that would delete anything that was not created as a preview.
pub(crate) fn check(manifest: &Manifest, state: &State) -> Result<(), Failure> {
    let (name, app) = (&manifest.name, state.apps.get(&manifest.name));
    if manifest.ttl_ms.is_none() || app.is_some_and(|app| app.expires_ms.is_some()) {
        return Ok(());
    }
    let has_store = |kind: &StoreKind| state.databases.contains_key(&kind.name_for(name));
    let has_data = StoreKind::EMBEDDED.iter().any(has_store) || state.volumes.contains_key(name);
    if !has_data && app.is_none_or(|app| app.releases.is_empty()) {
        return Ok(());
    }
    Err(Failure::new(Code::Precondition, format!("{name} cannot become a preview"))
        .because("a permanent app or data with this name exists, and the expiry would delete it")
        .next("deploy under a new name with --as"))
}

/// Starts the removal of one expired preview. A running operation of the app postpones it.
pub(crate) fn removal(state: &State, view: &View) -> Option<Command> {
    let is_due = |app: &&AppRecord| {
        app.expires_ms.is_some_and(|at_ms| at_ms <= view.now_ms)
            && !state.operations.values().any(|it| {
                it.kind == "app-remove"
                    && it.failure.is_some()
                    && it.subjects.contains(&app_subject(&app.name))
                    && it.finished_ms.is_some_and(|at_ms| at_ms.abs_diff(view.now_ms) < RETRY_MS)
            })
    };
    state.apps.values().filter(is_due).find_map(|app| {
        let change = Change::RemoveAppAndData { app: app.name.clone(), backup: None };
        let mut operation = plan(&change, Prepared::default(), state, view).ok()??;
        operation.summary = format!("remove the expired preview {} and its data", app.name);
        Some(Command::StartOperation(Box::new(operation)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::Machine;
    use crate::samples::{Applies, cluster, put_release, view};

    fn put(machine: &mut Machine, release: u32, ttl_ms: Option<u64>) -> Result<(), Failure> {
        let mut command = put_release("a", release, 0);
        let Command::PutRelease { manifest, .. } = &mut command else { unreachable!() };
        manifest.ttl_ms = ttl_ms;
        check(manifest, &machine.state)?;
        machine.run(command).map(drop)
    }

    fn is_removed(machine: &Machine) -> bool {
        removal(&machine.state, &view(&machine.state)).is_some()
    }

    #[test]
    fn a_permanent_app_never_expires_even_after_a_rollback() {
        let mut machine = cluster(&["east"]);
        put(&mut machine, 1, Some(1000)).unwrap();
        assert!(is_removed(&machine));
        put(&mut machine, 2, Some(86_400_000)).unwrap();
        assert!(!is_removed(&machine));
        put(&mut machine, 3, None).unwrap();
        for release in [3, 1] {
            machine.done(Command::SetCurrent { app: "a".to_owned(), release });
            assert_eq!(machine.state.apps["a"].expires_ms, None);
        }
        assert_eq!(put(&mut machine, 4, Some(1000)).unwrap_err().code, Code::Precondition);
    }

    #[test]
    fn a_preview_whose_first_deploy_failed_still_expires() {
        let mut machine = cluster(&["east"]);
        put(&mut machine, 1, Some(1000)).unwrap();
        let hosts = machine.state.apps["a"].site_hosts();
        machine.done(Command::ResetApp { app: "a".to_owned() });
        assert!(machine.state.gone_hosts.contains(&hosts[0]));
        assert!(is_removed(&machine));
    }
}
