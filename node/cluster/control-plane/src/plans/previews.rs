//! Previews: apps that are removed with their data some time after their last deploy.

use rung_api::Change;
use rung_bundle::Manifest;
use rung_proto::{Code, Failure};

use crate::plans::{Prepared, plan};
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, app_subject};

/// The pause before a failed removal is started again.
const RETRY_MS: u64 = 60_000;

/// Refuses an expiry that would delete anything that was not created as a preview.
pub(crate) fn check(manifest: &Manifest, state: &State) -> Result<(), Failure> {
    let (name, app) = (&manifest.name, state.apps.get(&manifest.name));
    if manifest.ttl_ms.is_none() || app.is_some_and(|app| app.expires_ms.is_some()) {
        return Ok(());
    }
    if !state.has_data(name) && app.is_none_or(|app| app.releases.is_empty()) {
        return Ok(());
    }
    Err(Failure::new(Code::Precondition, format!("{name} cannot become a preview"))
        .because("a permanent app or data with this name exists, and the expiry would delete it")
        .next("deploy under a new name with --as"))
}

/// Starts the removal of one expired preview or fork. A running operation of the app postpones it.
pub(crate) fn removal(state: &State, view: &View) -> Option<Command> {
    let is_due = |name: &str, expires_ms: Option<u64>| {
        expires_ms.is_some_and(|at_ms| at_ms <= view.now_ms)
            && !state.operations.values().any(|it| {
                ["app-remove", "db-remove"].contains(&&*it.kind)
                    && it.failure.is_some()
                    && it.subjects.contains(&app_subject(name))
                    && it.finished_ms.is_some_and(|at_ms| at_ms.abs_diff(view.now_ms) < RETRY_MS)
            })
    };
    let previews = state.apps.values().filter(|it| is_due(&it.name, it.expires_ms)).map(|it| {
        let summary = format!("remove the expired preview {} and its data", it.name);
        (Change::RemoveAppAndData { app: it.name.clone(), backup: None }, summary)
    });
    let forks = state.sql_databases().filter(|it| is_due(&it.name, it.postgres.expires_ms));
    let forks = forks.map(|it| {
        let summary = format!("remove the expired fork {}", it.name);
        (Change::RemoveDatabase { name: it.name.clone(), backup: None }, summary)
    });
    previews.chain(forks).find_map(|(change, summary)| {
        let operation = plan(&change, Prepared::default(), state, view).ok()??;
        Some(Command::StartOperation(Box::new(NewOperation { summary, ..operation })))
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
