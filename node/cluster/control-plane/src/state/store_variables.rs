//! Whether an app gets the variables of a store, such as `DATABASE_URL`, or keeps its own.
//!
//! Only a section in the manifest overrides a variable that the app sets itself, and a store's
//! variables switch together. Before [`FORMAT`], some stores overrode them merely by existing. An
//! app in that situation keeps the store until it adds the section or removes its variables.

pub mod outside;

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{Finding, Severity};
use rung_bundle::Manifest;
use rung_proto::Role;

use crate::state::rules::verifier;
use crate::state::{AppRecord, ReleaseRecord, State};

/// The cluster format from which releases record their legacy stores.
pub(crate) const FORMAT: u32 = 21;

/// The cluster format from which the queue that a worker implies overrides nothing.
pub const IMPLIED_QUEUE_FORMAT: u32 = 22;

/// The cluster format from which a release's stores are fixed at its deploy.
pub(crate) const FIXED_FORMAT: u32 = 22;

/// The stores that needed no section to override a variable before [`FORMAT`].
const LEGACY_ROLES: [Role; 3] = [Role::Db, Role::Queue, Role::Cache];

/// A kind of store, with the variables that lead to it.
#[derive(Clone, Copy, Debug)]
pub struct Store {
    pub role: Role,
    pub(crate) noun: &'static str,
    pub(crate) variables: &'static [&'static str],
}

pub(crate) const DATABASE: Store = Store {
    role: Role::Db,
    noun: "database",
    variables: &["DATABASE_URL", "DATABASE_REPLICA_URL"],
};

pub const STORES: [Store; 5] = [
    DATABASE,
    Store { role: Role::Queue, noun: "queues", variables: &["QUEUE_URL"] },
    Store { role: Role::Cache, noun: "cache", variables: &["CACHE_URL"] },
    Store { role: Role::Redis, noun: "Redis", variables: &["REDIS_URL"] },
    // The `AWS_` variables also configure other services, so they never override the app's.
    Store {
        role: Role::Files,
        noun: "bucket",
        variables: &[
            "FILES_BUCKET",
            "FILES_ENDPOINT",
            "FILES_LOCAL_ENDPOINT",
            "FILES_ACCESS_KEY_ID",
            "FILES_SECRET_ACCESS_KEY",
        ],
    },
];

/// Why a release gets the variables of a store, or does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Binding {
    /// The manifest has the store's section, or implies it and the app sets none of its variables.
    Declared,
    /// The release was deployed with the store, and the app sets none of its variables.
    Implicit,
    /// The store overrides the app's variables, as it did in an earlier format.
    Legacy,
    /// The app keeps its own variables, if it has any.
    Unbound,
}

impl Store {
    /// The binding of a release whose variables from `ctl env` are the keys of `env`.
    pub fn binding<T>(
        self,
        release: &ReleaseRecord,
        env: &BTreeMap<String, T>,
        state: &State,
    ) -> Binding {
        let Self { role, .. } = self;
        let manifest = &release.manifest;
        let has_own = || !self.own_variables(manifest, env).is_empty();
        match () {
            () if manifest.attaches(role) => Binding::Unbound,
            () if self.overrides(manifest, state.format) => Binding::Declared,
            () if manifest.uses(role) && !has_own() => Binding::Declared,
            () if role == Role::Files && manifest.bucket.is_some() => Binding::Declared,
            // A bucket's variables would redirect every AWS client of the app.
            () if role == Role::Files => Binding::Unbound,
            () if verifier(state, role, &manifest.name).is_none() => Binding::Unbound,
            () if !has_own() && release.may_use(role) => Binding::Implicit,
            () if !has_own() => Binding::Unbound,
            () if release.is_legacy_store(role) => Binding::Legacy,
            () => Binding::Unbound,
        }
    }

    /// Whether the manifest selects the store even if the app sets its variables.
    fn overrides(self, manifest: &Manifest, format: u32) -> bool {
        let is_implied = self.role == Role::Queue && manifest.queue.is_none();
        manifest.uses(self.role) && (!is_implied || format < IMPLIED_QUEUE_FORMAT)
    }

    /// Those of its variables that the app sets itself. A reference to one of them only adapts the
    /// store's value.
    pub(crate) fn own_variables<T>(
        self,
        manifest: &Manifest,
        env: &BTreeMap<String, T>,
    ) -> Vec<&'static str> {
        let is_of_store = |name: &String| self.variables.contains(&name.as_str());
        let is_set = |name: &str| {
            env.contains_key(name)
                || manifest.env.contains_key(name)
                || manifest.links().any(|(variable, _)| variable == name)
                || manifest
                    .env_refs
                    .get(name)
                    .is_some_and(|it| !it.sources().iter().any(is_of_store))
        };
        // The services of a project reach its stores by host name, whatever their variables.
        self.variables
            .iter()
            .copied()
            .filter(|it| manifest.project.is_none() && is_set(it))
            .collect()
    }

    /// Whether a process of the app may have the store's variables, now or after a restart.
    pub(crate) fn is_used_by(self, app: &AppRecord, state: &State) -> bool {
        let instances = state.instances_of(&app.name).map(|it| it.release);
        let runs = state.active_runs_of(&app.name).map(|it| it.release);
        let numbers = instances.chain(runs).chain(app.current).chain(app.targets.values().copied());
        let mut releases = numbers.filter_map(|number| app.releases.get(&number));
        app.current.is_none()
            || state.instances_of(&app.name).any(|it| it.env_version != app.env_version)
            || releases.any(|it| self.binding(it, &app.env_names, state) != Binding::Unbound)
    }

    /// The choice that the operator has about a [`Binding::Legacy`].
    pub(crate) fn legacy_finding(self, app: &str, own: &[&str]) -> Finding {
        let (Self { role, noun, .. }, own) = (self, own.join(" and "));
        let message =
            format!("{app} has no [{role}], but still uses Rung's {noun} instead of its own {own}");
        let next = format!(
            "to keep Rung's {noun}, add [{role}] to rung.toml; to switch, remove {own} from the \
             app, and set it again"
        );
        Finding::new(Severity::Warning, "store-variables", message, &next).of_app(app)
    }
}

impl ReleaseRecord {
    /// A cache holds no data that a switch could hide, and a project's stores have host names.
    fn may_use(&self, role: Role) -> bool {
        role == Role::Cache
            || self.manifest.project.is_some()
            || self.implicit_stores.as_ref().is_none_or(|it| it.contains(&role))
    }

    fn is_legacy_store(&self, role: Role) -> bool {
        self.legacy_stores.as_ref().map_or(LEGACY_ROLES.contains(&role), |it| it.contains(&role))
    }

    /// Records the legacy stores of an older release, among the app's `existing` ones, and drops
    /// those that the operator has decided on.
    pub(crate) fn settle_legacy_stores(&mut self, env: &BTreeMap<String, u64>, existing: &[Role]) {
        let is_undecided = |store: &&Store| {
            self.is_legacy_store(store.role)
                && (self.legacy_stores.is_some() || existing.contains(&store.role))
                && !store.overrides(&self.manifest, IMPLIED_QUEUE_FORMAT)
                && !store.own_variables(&self.manifest, env).is_empty()
        };
        self.legacy_stores = Some(STORES.iter().filter(is_undecided).map(|it| it.role).collect());
    }
}

impl AppRecord {
    /// Migrates an app from before [`IMPLIED_QUEUE_FORMAT`]: its workers keep Rung's queues. Its
    /// legacy stores must be settled afterwards.
    pub fn keep_implied_queue(&mut self) {
        for release in self.releases.values_mut().filter(|it| it.manifest.uses(Role::Queue)) {
            release.legacy_stores.iter_mut().for_each(|it| it.extend([Role::Queue]));
        }
    }
}

pub(crate) fn current<'a>(app: &str, state: &'a State) -> Option<&'a ReleaseRecord> {
    state.apps.get(app).and_then(|app| app.releases.get(&app.current?))
}

/// The legacy stores that the next release of an app starts with.
pub(crate) fn inherited(app: &str, state: &State) -> Option<BTreeSet<Role>> {
    let stores = current(app, state).map_or(Some(BTreeSet::new()), |it| it.legacy_stores.clone());
    stores.filter(|_| state.format >= FORMAT)
}

/// The kinds of store that exist with an app's name.
pub(crate) fn existing(app: &str, state: &State) -> BTreeSet<Role> {
    STORES.iter().map(|it| it.role).filter(|role| verifier(state, *role, app).is_some()).collect()
}

/// The implicit stores that follow those of `release` at a deploy or a change of variables. A
/// running app gains a store only by its section, or in place of its own variables, because a
/// store with its name may be the rehearsal of an import.
pub(crate) fn implicit(
    app: &str,
    release: Option<&ReleaseRecord>,
    state: &State,
) -> Option<BTreeSet<Role>> {
    let is_usable = |store: &&Store| {
        release.zip(state.apps.get(app)).is_none_or(|(release, app)| {
            release.manifest.uses(store.role)
                || release.may_use(store.role)
                || !store.own_variables(&release.manifest, &app.env_names).is_empty()
        })
    };
    let usable = BTreeSet::from_iter(STORES.iter().filter(is_usable).map(|it| it.role));
    (state.format >= FIXED_FORMAT).then(|| &usable & &existing(app, state))
}

/// A warning for `ctl doctor` about each legacy store.
pub fn findings(state: &State) -> Vec<Finding> {
    let finding = |(app, store): (&AppRecord, Store)| {
        let release = app.releases.get(&app.current?)?;
        let own = store.own_variables(&release.manifest, &app.env_names);
        (store.binding(release, &app.env_names, state) == Binding::Legacy)
            .then(|| store.legacy_finding(&app.name, &own))
    };
    state.apps.values().flat_map(|app| STORES.map(|it| (app, it))).filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::Machine;
    use crate::samples::{Applies, cluster, put_release};
    use crate::state::StoreKind;
    use crate::state::command::{Command, DatabaseCommand};
    use crate::state::sealed::{ClusterKey, Sealed};

    fn app() -> String {
        "shop".to_owned()
    }

    fn sealed() -> Sealed {
        ClusterKey::generate().seal("test", &[])
    }

    fn set_env(name: &str) -> Command {
        Command::SetEnv { app: app(), sealed: sealed(), names: vec![name.to_owned()] }
    }

    /// An app with a cache but no `[cache]`, in the last format without legacy stores.
    fn before_upgrade() -> Machine {
        let mut machine = cluster(&["east"]);
        machine.state.format = FORMAT - 1;
        machine.done(put_release("shop", 1, 0));
        machine.done(Command::SetCurrent { app: app(), release: 1 });
        machine.done(Command::SetVerifier { app: app(), role: Role::Cache, verifier: "v".into() });
        machine
    }

    /// Raises the format at each of these positions among the commands.
    fn assert_keeps_cache(commands: &[Command], positions: std::ops::RangeInclusive<usize>) {
        for position in positions {
            let (mut machine, mut commands) = (before_upgrade(), commands.to_vec());
            commands.insert(position, Command::SetFormat { format: FORMAT });
            for command in commands {
                machine.done(command);
            }
            assert_eq!(findings(&machine.state).len(), 1, "upgraded at {position}");
        }
    }

    #[test]
    fn a_removal_of_the_variable_that_is_rolled_back_keeps_the_store() {
        let (save, restore) = (Command::SaveEnv { app: app() }, Command::RestoreEnv { app: app() });
        assert_keeps_cache(&[set_env("CACHE_URL"), save, set_env("OTHER"), restore], 1..=4);
    }

    #[test]
    fn an_implied_queue_overrides_a_variable_only_if_it_did_before_the_upgrade() {
        for (position, expected) in [(0, Binding::Unbound), (4, Binding::Legacy)] {
            let mut put = put_release("shop", 1, 0);
            let Command::PutRelease { manifest, .. } = &mut put else { unreachable!() };
            let text = "name = 'shop'\n[worker.mail]\ncommand = 'x'";
            manifest.workers = rung_bundle::parse_manifest(text).unwrap().workers;
            let (kind, verifier) = (StoreKind::Queue, String::new());
            let change = DatabaseCommand::Create { verifier, kind };
            let create = Command::Database { database: kind.name_for("shop"), change };
            let finish = Command::SetCurrent { app: app(), release: 1 };
            let mut commands = vec![put, create, set_env("QUEUE_URL"), finish];
            commands.insert(position, Command::SetFormat { format: IMPLIED_QUEUE_FORMAT });
            let mut machine = cluster(&["east"]);
            machine.state.format = FORMAT;
            for command in commands {
                machine.done(command);
            }
            let (state, app) = (&machine.state, &machine.state.apps["shop"]);
            assert_eq!(STORES[1].binding(&app.releases[&1], &app.env_names, state), expected);
        }
    }

    #[test]
    fn a_running_app_gains_a_database_only_by_its_section() {
        let deploy = |number: u32, sections: &str| {
            let mut put = put_release("shop", number, 0);
            let Command::PutRelease { manifest, .. } = &mut put else { unreachable!() };
            let text = format!("name = 'shop'\n[worker.mail]\ncommand = 'x'\n{sections}");
            manifest.db = rung_bundle::parse_manifest(&text).unwrap().db;
            vec![put, Command::SetCurrent { app: app(), release: number }]
        };
        let change = DatabaseCommand::Create { verifier: String::new(), kind: StoreKind::Database };
        let create = vec![Command::Database { database: app(), change }];
        let raise = vec![Command::SetFormat { format: FIXED_FORMAT }];
        let (first, second, section) = (deploy(1, ""), deploy(2, ""), deploy(1, "[db]"));
        for (case, (steps, expected)) in [
            (vec![&raise, &first, &create], Binding::Unbound),
            (vec![&raise, &first, &create, &second], Binding::Unbound),
            (vec![&first, &raise, &create, &second], Binding::Unbound),
            (vec![&raise, &create, &first, &second], Binding::Implicit),
            (vec![&raise, &section, &create, &second], Binding::Implicit),
            (vec![&first, &create, &raise], Binding::Implicit),
            (vec![&first, &create, &raise, &second], Binding::Implicit),
        ]
        .into_iter()
        .enumerate()
        {
            let mut machine = cluster(&["east"]);
            machine.state.format = FORMAT;
            for command in steps.into_iter().flatten() {
                machine.done(command.clone());
            }
            let (state, app) = (&machine.state, &machine.state.apps["shop"]);
            let release = &app.releases[&app.current.unwrap()];
            assert_eq!(DATABASE.binding(release, &app.env_names, state), expected, "case {case}");
        }
    }

    #[test]
    fn an_upgrade_during_a_deploy_keeps_the_store() {
        let names = vec!["CACHE_URL".to_owned()];
        let stage = Command::StageEnv { app: app(), release: 2, sealed: sealed(), names };
        let finish = Command::SetCurrent { app: app(), release: 2 };
        assert_keeps_cache(&[put_release("shop", 2, 0), stage, finish], 2..=3);
    }
}
