//! Keeps an app's generated secrets for as long as its data, which they may encrypt.

use std::collections::BTreeMap;

use super::{Attempt, replay};
use crate::state::secrets::SavedEnv;
use crate::state::{AppRecord, Update};

impl Attempt<'_> {
    /// Precedes the removal of an app's current variables.
    pub(super) fn retain_current_env(&mut self, app: &AppRecord) {
        let record = self.machine.secrets.env.get(&app.name).cloned();
        self.retain_generated(app, SavedEnv { record, names: app.env_names.clone() });
    }

    /// Precedes the removal of a failed deploy's variables. Its release command may have used them.
    pub(super) fn retain_staged_env(&mut self, app: &AppRecord) {
        let Some(mut env) = self.machine.secrets.staged_env.get(&app.name).cloned() else { return };
        env.names.retain(|name, _| !app.env_names.contains_key(name));
        self.retain_generated(app, env);
    }

    fn retain_generated(&mut self, app: &AppRecord, env: SavedEnv) {
        let state = &self.machine.state;
        let is_needed = state.format >= replay::RETAINED_ENV && state.has_data(&app.name);
        let Some(record) = env.record.filter(|_| is_needed) else { return };
        let mut names = state.retained_env.get(&app.name).cloned().unwrap_or_default();
        for (name, set_at_ms) in env.names {
            let is_generated =
                app.releases.values().any(|it| it.manifest.env_random.contains_key(&name));
            // The first value stays, because the data was written with it.
            if is_generated && !names.contains_key(&name) {
                let values = self.machine.secrets.retained_env.entry(app.name.clone()).or_default();
                values.insert(name.clone(), record.sealed.clone());
                names.insert(name, set_at_ms);
            }
        }
        self.put_retained_env(&app.name, names);
    }

    /// Deletes the retained variables that an app has again, and those whose data is gone.
    pub(super) fn release_retained_env(&mut self, app: &str) {
        let state = &self.machine.state;
        let Some(mut names) = state.retained_env.get(app).cloned() else { return };
        let is_set =
            |name: &String| state.apps.get(app).is_some_and(|it| it.env_names.contains_key(name));
        names.retain(|name, _| state.has_data(app) && !is_set(name));
        self.put_retained_env(app, names);
    }

    fn put_retained_env(&mut self, app: &str, names: BTreeMap<String, u64>) {
        let values = &mut self.machine.secrets.retained_env;
        let names = (!names.is_empty()).then(|| Box::new(names));
        match names.as_ref().zip(values.get_mut(app)) {
            Some((names, values)) => values.retain(|name, _| names.contains_key(name)),
            None => drop(values.remove(app)),
        }
        if self.machine.state.retained_env.get(app) != names.as_deref() {
            self.put(Update::RetainedEnv(app.to_owned(), names));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::apply::Machine;
    use crate::samples::{Applies, cluster, put_release};
    use crate::state::StoreKind;
    use crate::state::command::{Command, DatabaseCommand};
    use crate::state::sealed::{ClusterKey, Sealed};

    fn database(change: DatabaseCommand) -> Command {
        Command::Database { database: "shop".to_owned(), change }
    }

    /// Starts a deploy with a generated `KEY` and an ordinary `TOKEN`, and returns their values.
    fn stage(machine: &mut Machine, release: u32) -> Sealed {
        let mut put = put_release("shop", release, 1);
        let Command::PutRelease { manifest, .. } = &mut put else { unreachable!() };
        manifest.env_random.insert("KEY".to_owned(), 32);
        machine.done(put);
        let sealed = ClusterKey::generate().seal("test", b"values");
        let (app, names) = ("shop".to_owned(), vec!["KEY".to_owned(), "TOKEN".to_owned()]);
        machine.done(Command::StageEnv { app, release, sealed: sealed.clone(), names });
        sealed
    }

    fn with_database() -> Machine {
        let mut machine = cluster(&["a"]);
        let kind = StoreKind::Database;
        machine.done(database(DatabaseCommand::Create { verifier: String::new(), kind }));
        machine
    }

    fn retained(machine: &Machine) -> Vec<(&str, &Sealed)> {
        let values = &machine.secrets.retained_env;
        assert!(values.keys().eq(machine.state.retained_env.keys()));
        values.values().flatten().map(|(name, sealed)| (name.as_str(), sealed)).collect()
    }

    fn make_current(release: u32) -> Command {
        Command::SetCurrent { app: "shop".to_owned(), release }
    }

    fn remove() -> Command {
        Command::RemoveApp { app: "shop".to_owned() }
    }

    #[test]
    fn a_generated_key_lives_as_long_as_the_data() {
        let mut machine = with_database();
        let first = stage(&mut machine, 1);
        machine.done(make_current(1));
        machine.done(remove());
        assert_eq!(retained(&machine), [("KEY", &first)]);
        stage(&mut machine, 1);
        machine.done(remove());
        assert_eq!(retained(&machine), [("KEY", &first)], "a failed deploy replaced the key");
        machine.done(database(DatabaseCommand::Remove));
        assert_eq!(retained(&machine), []);
        stage(&mut machine, 1);
        machine.done(remove());
        assert_eq!(retained(&machine), []);
    }

    #[test]
    fn every_kind_of_failed_deploy_retains_its_key_until_one_succeeds() {
        for undo in [remove(), Command::ResetApp { app: "shop".to_owned() }, make_current(1)] {
            let mut machine = with_database();
            machine.done(put_release("shop", 1, 1));
            let staged = stage(&mut machine, 2);
            machine.done(undo);
            assert_eq!(retained(&machine), [("KEY", &staged)]);
            let next = machine.state.apps.get("shop").map_or(1, |app| app.next_release());
            stage(&mut machine, next);
            machine.done(make_current(next));
            assert_eq!(retained(&machine), []);
        }
    }
}
