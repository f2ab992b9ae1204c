//! Commands about the variables of an app.

use std::collections::BTreeMap;

use rung_proto::{Code, Failure, Role};

use super::{Attempt, refuse};
use crate::state::rules::verifier;
use crate::state::sealed::Sealed;
use crate::state::secrets::{EnvRecord, SavedEnv};
use crate::state::store_variables;
use crate::state::{AppRecord, StagedEnv};

impl Attempt<'_> {
    /// New variables. Their version is the index, so that an app that is removed and deployed again
    /// never has a version that its former variables were stored under.
    fn new_env(&self, app: &AppRecord, sealed: &Sealed, names: &[String]) -> SavedEnv {
        let set_at =
            |name: &String| app.env_names.get(name).copied().unwrap_or(self.proposal.at_ms);
        let names: BTreeMap<_, _> = names.iter().map(|name| (name.clone(), set_at(name))).collect();
        SavedEnv { record: Some(EnvRecord { version: self.index, sealed: sealed.clone() }), names }
    }

    fn install_env(&mut self, mut app: AppRecord, SavedEnv { record, names }: SavedEnv) {
        let secrets = &mut self.machine.secrets;
        app.env_version = record.as_ref().map_or(0, |record| record.version);
        app.env_names = names;
        match record {
            Some(record) => secrets.env.insert(app.name.clone(), record),
            None => secrets.env.remove(&app.name),
        };
        let name = app.name.clone();
        self.put_app(app);
        self.release_retained_env(&name);
    }

    pub(super) fn set_env(
        &mut self,
        name: &str,
        sealed: &Sealed,
        names: &[String],
    ) -> Result<(), Failure> {
        let mut app = self.app(name)?;
        for release in app.releases.values_mut() {
            let state = &self.machine.state;
            release.implicit_stores = store_variables::implicit(name, Some(release), state);
        }
        let env = self.new_env(&app, sealed, names);
        self.install_env(app, env);
        self.settle_legacy_stores(name);
        Ok(())
    }

    /// Updates the legacy stores of an app's releases; see [`store_variables`].
    pub(super) fn settle_legacy_stores(&mut self, name: &str) {
        let (state, secrets) = (&self.machine.state, &self.machine.secrets);
        let old = state.apps.get(name).filter(|_| state.format >= store_variables::FORMAT);
        let Some(old) = old else { return };
        // A running operation may still install either of these.
        let pending = secrets.saved_env.get(name).into_iter().chain(secrets.staged_env.get(name));
        let mut names = old.env_names.clone();
        names.extend(pending.flat_map(|env| env.names.clone()));
        let (mut app, mut existing) = (old.clone(), Role::ALL.to_vec());
        existing.retain(|role| verifier(state, *role, name).is_some());
        for release in app.releases.values_mut() {
            release.settle_legacy_stores(&names, &existing);
            if state.format < store_variables::IMPLIED_QUEUE_FORMAT
                && release.manifest.uses(Role::Queue)
            {
                // Until then, an implied queue counts as a section.
                release.legacy_stores.get_or_insert_default().remove(&Role::Queue);
            }
        }
        if app != *old {
            self.put_app(app);
        }
    }

    /// Records the stores that each release uses; see also [`AppRecord::keep_implied_queue`].
    pub(super) fn fix_stores(&mut self) {
        for mut app in Vec::from_iter(self.machine.state.apps.values().cloned()) {
            let name = app.name.clone();
            app.keep_implied_queue();
            let existing = store_variables::existing(&name, &self.machine.state);
            for release in app.releases.values_mut() {
                release.implicit_stores.get_or_insert_with(|| existing.clone());
            }
            if self.machine.state.apps.get(&name) != Some(&app) {
                self.put_app(app);
            }
            self.settle_legacy_stores(&name);
        }
    }

    pub(super) fn stage_env(
        &mut self,
        name: &str,
        release: u32,
        sealed: &Sealed,
        names: &[String],
    ) -> Result<(), Failure> {
        let app = self.app(name)?;
        let env = self.new_env(&app, sealed, names);
        self.machine.secrets.staged_env.insert(name.to_owned(), env);
        let staged_env = Some(StagedEnv { release, version: self.index });
        self.put_app(AppRecord { staged_env, ..app });
        Ok(())
    }

    /// Stores an app whose current release has been set. It adopts that release's staged variables.
    pub(super) fn put_app_and_settle_env(&mut self, mut app: AppRecord) {
        let is_current = app.staged_env.take().is_some_and(|it| Some(it.release) == app.current);
        if !is_current {
            self.retain_staged_env(&app);
        }
        match self.machine.secrets.staged_env.remove(&app.name) {
            Some(env) if is_current => self.install_env(app, env),
            _ => self.put_app(app),
        }
    }

    pub(super) fn save_env(&mut self, name: &str) -> Result<(), Failure> {
        let names = self.app(name)?.env_names;
        let record = self.machine.secrets.env.get(name).cloned();
        self.machine.secrets.saved_env.insert(name.to_owned(), SavedEnv { record, names });
        Ok(())
    }

    pub(super) fn restore_env(&mut self, name: &str) -> Result<(), Failure> {
        let app = self.app(name)?;
        let Some(env) = self.machine.secrets.saved_env.remove(name) else {
            return refuse(Code::Precondition, format!("{name} has no saved variables"));
        };
        self.install_env(app, env);
        Ok(())
    }
}
