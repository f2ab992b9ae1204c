//! The variables that the cluster provides to an app's processes: those set with `ctl env`, and
//! those through which the app reaches roles, such as `DATABASE_URL`.
//!
//! A role registers its variables with [`Bindings::provide`]. Whatever starts a process, of any
//! kind, gets all of them from [`Host::app_environment`].

mod masks;
mod secret_cache;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rand::seq::SliceRandom;
use rung_bundle::Manifest;
use rung_bundle::manifest::project::SEALED_PREFIX;
use rung_bundle::manifest::{Bucket, LinkedStore};
use rung_control_plane::State;
use rung_control_plane::queries::attachments;
use rung_control_plane::queries::bindings::bound_roles;
use rung_control_plane::queries::passwords::{current_ids, current_login_name, current_name};
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::store_variables::{Binding, STORES};
use rung_proto::{Code, Failure, InstanceId, Role};

use self::secret_cache::SecretCache;
use crate::cluster::access;
use crate::cluster::protocol::{EnvAnswer, EnvRequest, LeaderAnswer, LeaderRequest, actor};
use crate::handle::host::Host;
use crate::machine::data_dir::DataDir;

const VOTER_TIMEOUT: Duration = Duration::from_secs(3);

/// A process that is about to start, as one role sees it.
#[derive(Clone, Copy, Debug)]
pub struct Process<'a> {
    /// The owner of the store, which is the process's app unless the store is linked.
    pub app: &'a str,
    /// Whether the store is another app's, so that `login` applies to the release command too.
    pub is_attached: bool,
    /// The owner's `[files]`.
    pub bucket: Option<&'a Bucket>,
    pub instance: InstanceId,
    /// The app's password for this role, if it has one.
    pub password: Option<&'a str>,
    /// The name and the password of `[db] login`.
    pub login: Option<(&'a str, &'a str)>,
    /// Where it logs in with that password; see [`crate::ClientPorts`].
    pub address: Option<SocketAddr>,
    /// The manifest of its release.
    pub manifest: Option<&'a Manifest>,
    /// The variables of `ctl env`.
    pub variables: &'a Environment,
}

impl Process<'_> {
    /// Whether the app sets a variable itself, with `ctl env` or in `rung.toml`.
    pub fn sets(&self, name: &str) -> bool {
        let has = |it: &Manifest| it.env.contains_key(name) || it.env_refs.contains_key(name);
        self.variables.contains_key(name) || self.manifest.is_some_and(has)
    }
}

type Provider = Box<dyn Fn(Process<'_>) -> Vec<(&'static str, String)> + Send + Sync>;

/// The variables that each role provides, and the secrets of the apps that ran on this node.
pub struct Bindings {
    providers: RwLock<BTreeMap<Role, Provider>>,
    secrets: SecretCache,
    masks: masks::MaskCache,
}

impl Bindings {
    pub fn load(data: &Arc<DataDir>) -> Self {
        Self {
            providers: RwLock::default(),
            secrets: SecretCache::load(data),
            masks: Default::default(),
        }
    }

    /// Registers the variables of a role. They override the app's variables of the same names,
    /// unless the role is a store that is [`Binding::Unbound`] for the release.
    pub fn provide(
        &self,
        role: Role,
        variables: impl Fn(Process<'_>) -> Vec<(&'static str, String)> + Send + Sync + 'static,
    ) {
        self.providers.write().insert(role, Box::new(variables));
    }
}

/// The current variables and passwords of an app.
pub struct AppEnvironment<'a> {
    bindings: &'a Bindings,
    app: &'a str,
    manifest: Option<&'a Manifest>,
    secrets: EnvAnswer,
    login_password: Option<String>,
    addresses: BTreeMap<Role, SocketAddr>,
    /// Each with its password, and with its owner's `[files]`.
    linked: Vec<(LinkedStore<'a>, String, Option<&'a Bucket>)>,
    /// The stores whose variables the release does not get.
    unbound: Vec<Role>,
}

impl AppEnvironment<'_> {
    /// The variables of the app's stores, and those that the manifest derives from them, for a
    /// process outside the cluster. `tunnels` replace the addresses of this node.
    pub fn for_client(mut self, tunnels: BTreeMap<Role, SocketAddr>) -> Environment {
        self.addresses.extend(tunnels);
        // No instance has this ID.
        let mut variables = self.provided(InstanceId(0), |role| role != Role::Cdn);
        let references = self.manifest.into_iter().flat_map(|it| &it.env_refs);
        let derived = references
            .filter(|(name, it)| it.from == **name || !self.secrets.variables.contains_key(*name))
            .filter_map(|(name, it)| Some((name.clone(), it.resolve(&variables).ok()?)));
        let derived = Vec::from_iter(derived);
        variables.extend(derived);
        variables
    }

    /// The variables for one process of the app.
    pub fn for_process(&self, instance: InstanceId) -> Environment {
        let mut variables = self.secrets.variables.clone();
        // The services of a project use the names and logins that it declares.
        if self.manifest.is_none_or(|it| it.project.is_none()) {
            variables.retain(|name, _| !name.starts_with(SEALED_PREFIX));
            variables.extend(self.provided(instance, |_| true));
        }
        variables
    }

    pub fn variable(&self, name: &str) -> Option<&str> {
        self.secrets.variables.get(name).map(String::as_str)
    }

    pub fn password(&self, role: Role) -> Option<&str> {
        self.secrets.passwords.get(&role).map(String::as_str)
    }

    fn provided(&self, instance: InstanceId, is_wanted: fn(Role) -> bool) -> Environment {
        let mut variables = Environment::new();
        let providers = self.bindings.providers.read();
        let own = Process {
            app: self.app,
            is_attached: false,
            bucket: self.manifest.and_then(|it| it.bucket.as_ref()),
            instance,
            password: None,
            login: self
                .manifest
                .and_then(|it| it.db_login.as_deref())
                .zip(self.login_password.as_deref()),
            address: None,
            manifest: self.manifest,
            variables: &self.secrets.variables,
        };
        let mut add = |role: Role, prefix: &str, process| {
            let Some(provider) = providers.get(&role).filter(|_| is_wanted(role)) else { return };
            let provided =
                provider(Process { address: self.addresses.get(&role).copied(), ..process });
            variables.extend(
                provided.into_iter().map(|(name, value)| (prefix.to_owned() + name, value)),
            );
        };
        for role in Role::ALL.into_iter().filter(|role| !self.unbound.contains(role)) {
            add(role, "", Process { password: self.password(role), ..own });
        }
        for (store, password, bucket) in &self.linked {
            let login = store.link.login.as_deref().map(|login| (login, password.as_str()));
            let (app, is_attached) = (store.owner.as_str(), store.is_attached());
            let process = Process {
                app,
                is_attached,
                bucket: *bucket,
                password: Some(password),
                login,
                ..own
            };
            add(store.role, &store.prefix(), process);
        }
        variables
    }
}

impl Host {
    /// The environment of an app's release as of `state`, from this node's cache or from a voter.
    ///
    /// # Errors
    /// When the app does not exist, or no voter returned that version. The caller retries.
    #[tracing::instrument(level = "debug", skip(self, state), err(level = "debug"))]
    pub async fn app_environment<'a>(
        &'a self,
        state: &'a State,
        app: &'a str,
        release: u32,
    ) -> Result<AppEnvironment<'a>, Failure> {
        let record = state.apps.get(app);
        let record =
            record.ok_or_else(|| Failure::new(Code::NotFound, format!("there is no app {app}")))?;
        let (roles, version) = (bound_roles(state, app), record.env_version_of(release));
        let is_staged = version != record.env_version;
        let login = record.releases.get(&release).and_then(|it| it.manifest.db_login.as_ref());
        let login = login.map(|name| current_login_name(state, app, name));
        let linked =
            record.releases.get(&release).into_iter().flat_map(|it| it.manifest.linked_stores());
        let linked = linked.map(|it| Ok((attachments::credential(app, &it, state)?, it)));
        let linked = linked.collect::<Result<Vec<_>, Failure>>()?;
        let is_current = |secrets: &EnvAnswer| {
            secrets.version == version
                && secrets.password_ids == current_ids(state, app)
                && login.iter().flatten().all(|name| secrets.logins.contains_key(name))
                && linked.iter().flat_map(|it| &it.0).all(|name| secrets.logins.contains_key(name))
                && roles.iter().all(|role| secrets.passwords.contains_key(role))
        };
        // An app without variables and credentials needs no voter.
        let mut secrets = Some(EnvAnswer::default()).filter(is_current);
        if secrets.is_none() {
            secrets = self.bindings.secrets.get(app).await.filter(is_current);
        }
        if secrets.is_none()
            && let Some(fetched) = self.fetch_secrets(app, is_staged, None).await
        {
            // The cache holds one version, for restarts without a voter.
            if !is_staged || record.runs(release) {
                self.bindings.secrets.insert(app, &fetched).await;
            }
            secrets = Some(fetched).filter(is_current);
        }
        let mut secrets = secrets.ok_or_else(|| {
            Failure::new(Code::Unreachable, format!("the variables of {app} are not available"))
                .because("no voter returned their current version")
                .next("check the control group with `ctl status`")
        })?;
        let release = record.releases.get(&release);
        let manifest = release.map(|release| &release.manifest);
        let unbound = Vec::from_iter(STORES.into_iter().filter_map(|store| {
            let binding = store.binding(release?, &secrets.variables, state);
            (binding == Binding::Unbound).then_some(store.role)
        }));
        for (variable, link) in manifest.into_iter().flat_map(Manifest::links) {
            // As with `[env]`, a variable of `ctl env` takes precedence.
            secrets.variables.entry(variable.clone()).or_insert(self.service_url(link)?);
        }
        let (ports, mut addresses) = (&self.offers.client_ports, BTreeMap::new());
        let own = secrets.passwords.keys().copied().filter(|role| !unbound.contains(role));
        for role in BTreeSet::from_iter(own.chain(linked.iter().map(|(_, store)| store.role))) {
            // Wait for a server that is starting. A credential alone does not start the cache.
            if role != Role::Cache || manifest.is_some_and(|it| it.uses(role)) {
                let _ = ports.address(role).await;
            }
            addresses.extend(ports.for_process(role)?.map(|address| (role, address)));
        }
        let linked = linked.into_iter().map(|(name, store)| {
            let password = name.and_then(|it| secrets.logins.get(&it).cloned()).unwrap_or_default();
            let bucket = state.apps.get(&store.owner).and_then(|it| it.manifest()?.local_bucket());
            (store, password, bucket)
        });
        let linked = linked.collect();
        // A build runs before the login exists. It must not get the owner's password instead.
        let login_password = login
            .map(|name| name.ok().and_then(|it| secrets.logins.remove(&it)).unwrap_or_default());
        Ok(AppEnvironment {
            bindings: &self.bindings,
            app,
            manifest,
            secrets,
            login_password,
            addresses,
            linked,
            unbound,
        })
    }

    async fn fetch_secrets(
        &self,
        app: &str,
        staged: bool,
        all_as_of: Option<u64>,
    ) -> Option<EnvAnswer> {
        let request = EnvRequest { app: app.to_owned(), staged, all_as_of };
        if let Ok(secrets) = self.leader_requests.env_answer(&request) {
            return Some(secrets);
        }
        let mut voters = self.control.leadership().voters;
        voters.shuffle(&mut rand::rng());
        for voter in voters.into_iter().filter(|voter| *voter != self.id) {
            match self.control.call_actor(voter, actor::APP_ENV, &request, VOTER_TIMEOUT).await {
                Ok(secrets) => return Some(secrets),
                Err(error) => tracing::debug!(%voter, %error, "a voter did not return variables"),
            }
        }
        None
    }

    /// The password of an app, or of a database without one, for a role. A voter derives it
    /// locally, even without a quorum.
    ///
    /// # Errors
    /// See [`Host::ask_leader`].
    pub async fn password(&self, role: Role, owner: &str) -> Result<String, Failure> {
        self.named_password(current_name(&self.control.state(), role, owner)).await
    }

    /// The password for a credential name that includes its ID.
    ///
    /// # Errors
    /// See [`Host::ask_leader`].
    pub async fn named_password(&self, credential: String) -> Result<String, Failure> {
        if let Some(key) = self.control.cluster_key() {
            return Ok(access::password(&key, &credential));
        }
        match self.ask_leader(&LeaderRequest::Password { credential }).await? {
            LeaderAnswer::Password(password) => Ok(password),
            _ => Err(Failure::new(Code::Internal, "the leader did not return a password")),
        }
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::encoding::{decode, encode};
    use serde_json::{Value, json};

    use super::*;

    /// As earlier releases send it and store it on disk.
    fn old_answer() -> Value {
        json!({
            "version": 2, "variables": { "A": "1", "CACHE_URL": "own" },
            "database_password": "d", "queue_password": null, "cache_password": "c",
        })
    }

    #[test]
    fn messages_keep_the_encoding_of_earlier_releases() {
        let mut old = old_answer();
        let answer: EnvAnswer = decode(&encode(&old)).unwrap();
        assert_eq!(answer.passwords, [(Role::Db, "d".into()), (Role::Cache, "c".into())].into());
        old.as_object_mut().unwrap().remove("queue_password");
        assert_eq!(decode::<Value>(&encode(&answer)).unwrap(), old);

        let request = encode(&LeaderRequest::Password { credential: "a".into() });
        assert_eq!(request, encode(&json!({ "database_password": { "database": "a" } })));
        let response = encode(&LeaderAnswer::Password("p".into()));
        assert_eq!(response, encode(&json!({ "database_password": "p" })));
    }

    #[tokio::test]
    async fn each_role_sees_only_its_password_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let data = Arc::new(DataDir::open(directory.path()).unwrap());
        let answer = decode(&encode(&old_answer())).unwrap();
        Bindings::load(&data).secrets.insert("shop", &answer).await;

        let bindings = Bindings::load(&data);
        for (role, name) in [(Role::Queue, "QUEUE_URL"), (Role::Cache, "CACHE_URL")] {
            bindings.provide(role, move |Process { app, instance, password, .. }| {
                Vec::from_iter(password.map(|it| (name, format!("{app}:{it}:{}", instance.0))))
            });
        }
        let secrets = bindings.secrets.get("shop").await.unwrap();
        let environment = AppEnvironment {
            bindings: &bindings,
            app: "shop",
            manifest: None,
            secrets,
            login_password: None,
            addresses: BTreeMap::new(),
            linked: Vec::new(),
            unbound: Vec::new(),
        };
        assert_eq!(
            json!(environment.for_process(InstanceId(7))),
            json!({ "A": "1", "CACHE_URL": "shop:c:7" })
        );
    }
}
