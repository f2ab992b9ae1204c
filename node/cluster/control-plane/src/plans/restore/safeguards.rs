//! Additions to the plan of a restore that keep the restored app away from data of another time.

use crate::plans::STEP_MS;
use crate::queries::attachments;
use crate::state::State;
use crate::state::command::{BackupCommand, Command};
use crate::state::operation::{Effect, NewOperation, StepRecord, Work};
use crate::state::restore::{CACHE_FORMAT, Restore, restored_app};

/// Empties the cache of an app that is replaced. Its sessions and other entries may refer to IDs
/// that the restored data will assign again.
pub(super) fn empty_cache(operation: &mut NewOperation, app: &str, state: &State) {
    if state.apps.get(app).is_none_or(|it| it.cache().is_none()) {
        return;
    }
    if state.format < CACHE_FORMAT {
        let note = format!("; run `ctl cache purge {app}`: its cache is kept during an upgrade");
        return operation.result.push_str(&note);
    }
    let empty = Command::Backup(BackupCommand::EmptyCache { app: app.to_owned() });
    // After a failure from here on, the app may be resumed with partly replaced data.
    if let Some(at) = operation.steps.iter().position(|it| it.effect == Some(Effect::ReplacesData))
    {
        let work = Work::Apply(vec![empty.clone()]);
        operation.steps.insert(at, StepRecord::new("empty the cache", work, STEP_MS));
    }
    // Once more, for the keys that were moving between nodes the first time.
    add_to_start(operation, empty);
}

/// Leaves a copy stopped if its variables `shared` lead to the stores of the original, or a store
/// that it attaches has no copy yet.
pub(super) fn keep_copy_apart(
    operation: &mut NewOperation,
    restore: &Restore,
    shared: Option<&str>,
    state: &State,
) {
    let Restore { name, original, .. } = restore;
    let manifest =
        restore.app.as_ref().and_then(|it| it.current_manifest()).filter(|_| name != original);
    let mut attached =
        manifest.into_iter().flat_map(|it| it.linked_stores()).filter(|it| it.is_attached());
    let why = match (shared, attached.find_map(|it| attachments::attached(name, &it, state).err()))
    {
        (Some(names), _) => format!(
            "it would use the stores of {original}: change {names} with `ctl env set {name}`"
        ),
        (None, Some(failure)) => format!("{}: {}", failure.what, failure.next),
        (None, None) => return,
    };
    let stop = Command::Backup(BackupCommand::StopApp { app: name.clone() });
    let Some(at) = add_to_start(operation, stop) else { return };
    "restore its release, without starting it".clone_into(&mut operation.steps[at].name);
    let mut later = operation.steps.split_off(at + 1);
    later.retain(|step| matches!(step.work, Work::RestoreComplete { .. }));
    operation.steps.extend(later);
    let note = format!("; it stays stopped, because {why}, then run `ctl backup resume {name}`");
    operation.result.push_str(&note);
}

/// Adds a command to the step that starts the app, and returns the position of that step.
fn add_to_start(operation: &mut NewOperation, command: Command) -> Option<usize> {
    let at = operation.steps.iter().position(|step| restored_app(&step.work).is_some())?;
    if let Work::Apply(commands) = &mut operation.steps[at].work {
        commands.push(command);
    }
    Some(at)
}
