//! Commands about apps, their releases and their instances.

use rung_api::Purge;
use rung_bundle::CacheScope;
use rung_proto::{Code, Failure, InstanceId, NodeId};

use super::{Attempt, processes, refuse, replay, runs};
use crate::state::command::Command;
use crate::state::store_variables;
use crate::state::{
    AppRecord, InstanceRecord, MAX_INSTANCES, MAX_RELEASES, PurgeRecord, ReleaseRecord, Update,
};

impl Attempt<'_> {
    pub(super) fn app(&self, name: &str) -> Result<AppRecord, Failure> {
        match self.machine.state.apps.get(name) {
            Some(app) => Ok(app.clone()),
            None => refuse(Code::NotFound, format!("there is no app {name}")),
        }
    }

    pub(super) fn put_app(&mut self, app: AppRecord) {
        self.put(Update::App(app.name.clone(), Some(Box::new(app))));
    }

    pub(super) fn app_command(&mut self, command: &Command) -> Result<(), Failure> {
        match command {
            Command::PutRelease { app, release, digest, size, manifest } => {
                let record =
                    ReleaseRecord::new(*digest, *size, (**manifest).clone(), self.proposal.at_ms);
                let format = Some(self.machine.state.format)
                    .filter(|format| *format >= replay::RELEASE_FORMATS);
                self.put_release(app, *release, ReleaseRecord { format, ..record })
            }
            Command::SetTarget { app, dc, release } => {
                let mut app = self.app(app)?;
                if !app.releases.contains_key(release) {
                    return refuse(
                        Code::NotFound,
                        format!("{} has no release {release}", app.name),
                    );
                }
                processes::begin_rollout(&mut app, *release, self.machine.state.format);
                self.carry_over(&app, dc, *release);
                let replaced = app.targets.insert(dc.clone(), *release);
                if self.machine.state.format >= replay::ROLLED_BACK_FILES
                    && let Some(number) = replaced.filter(|it| it > release)
                    && let Some(record) = app.releases.get(&number)
                    && record.manifest.release_files().is_some()
                {
                    app.rolled_back = Some((number, Box::new(record.clone())));
                }
                self.put_app(app);
                Ok(())
            }
            Command::SetCurrent { app, release } => {
                self.set_current(app, *release).map(|()| self.settle_legacy_stores(app))
            }
            Command::SetReleaseSource { app, release, source } => {
                let mut app = self.app(app)?;
                app.history.entry(*release).and_modify(|entry| entry.source = source.clone());
                self.put_app(app);
                Ok(())
            }
            Command::DropRelease { app, release } => {
                let mut app = self.app(app)?;
                if self.is_used(&app, *release) {
                    return refuse(Code::Precondition, format!("release {release} is in use"));
                }
                app.releases.remove(release);
                self.put_app(app);
                Ok(())
            }
            Command::SetWebWant { app, want } => {
                if *want > MAX_INSTANCES {
                    return refuse(
                        Code::Usage,
                        format!("an app can have at most {MAX_INSTANCES} instances"),
                    );
                }
                let mut app = self.app(app)?;
                (app.web, app.web_scale) = (*want, None);
                self.put_app(app);
                Ok(())
            }
            Command::SetScale { app, process, scale } => {
                self.set_scale(app, process.as_deref(), *scale)
            }
            Command::SetWant { app, process, want } => {
                self.set_want(app, process.as_deref(), *want)
            }
            Command::SetEnv { app, sealed, names } => self.set_env(app, sealed, names),
            Command::StageEnv { app, release, sealed, names } => {
                self.stage_env(app, *release, sealed, names)
            }
            Command::SaveEnv { app } => self.save_env(app),
            Command::RestoreEnv { app } => self.restore_env(app),
            Command::DiscardSavedEnv { app } => {
                self.machine.secrets.saved_env.remove(app);
                self.settle_legacy_stores(app);
                Ok(())
            }
            Command::SetDiscoveredQueues { app, worker, queues } => {
                self.update_worker(app, worker, |record| record.discovered = Some(queues.clone()))
            }
            Command::SetVerifier { app, role, verifier } => {
                let mut app = self.app(app)?;
                let is_new = app.verifiers.insert(*role, verifier.clone()).is_none();
                if is_new && *role == rung_proto::Role::Cache {
                    app.has_bare_cache_url =
                        self.machine.state.format >= crate::state::redis_urls::FORMAT;
                }
                self.put_app(app);
                Ok(())
            }
            Command::SetMaintenance { app, on } => {
                let record = self.app(app)?;
                self.put_app(AppRecord { maintenance: *on, ..record });
                let message = format!("maintenance mode is {}", if *on { "on" } else { "off" });
                self.event("maintenance", format!("{app}: {message}"), None, Some(app.clone()));
                Ok(())
            }
            Command::SetPageResult { app, result } => {
                self.app(app).map(|app| self.put_app(AppRecord { page: Some(*result), ..app }))
            }
            Command::SetBlocked { app, networks, on } => {
                let mut record = self.app(app)?;
                match on {
                    true => record.blocked.extend(networks),
                    false => record.blocked.retain(|network| !networks.contains(network)),
                }
                self.put_app(record);
                Ok(())
            }
            Command::SetDomains { app, domains, on } => {
                let mut record = self.app(app)?;
                if *on {
                    record.domains.extend(domains.iter().cloned());
                } else {
                    let removed = domains.iter().filter(|it| record.domains.remove(*it));
                    self.remove_certificates(removed);
                }
                self.put_app(record);
                Ok(())
            }
            Command::WithdrawFile { app, name, releases } => {
                self.withdraw_file(app, name, releases)
            }
            Command::StartRemoval { app } => {
                let mut app = self.app(app)?;
                app.removing = true;
                self.cancel_runs(|run| run.app == app.name);
                self.put_app(app);
                Ok(())
            }
            Command::CreateApp { app } => self.app_or_new(app).map(|app| self.put_app(app)),
            Command::ResetApp { app } => {
                let record = self.stopped_app(app)?;
                self.retain_staged_env(&record);
                self.close_preview_hosts(&record);
                let AppRecord { name, env_version, env_names, last_release, expires_ms, .. } =
                    record;
                self.remove_runs_of(app);
                self.put_app_and_settle_env(AppRecord {
                    name,
                    env_version,
                    env_names,
                    last_release,
                    expires_ms,
                    ..AppRecord::default()
                });
                Ok(())
            }
            Command::RemoveApp { app } => {
                let record = self.stopped_app(app)?;
                self.close_preview_hosts(&record);
                self.retain_current_env(&record);
                self.remove_certificates(record.domains.iter());
                self.retain_staged_env(&record);
                self.remove_runs_of(app);
                self.machine.secrets.env.remove(app);
                self.machine.secrets.saved_env.remove(app);
                self.machine.secrets.staged_env.remove(app);
                self.put(Update::App(app.clone(), None));
                // A later app with this name must not inherit cached responses, not even on a
                // node that is down now.
                if self.machine.state.format >= replay::PURGE_ON_REMOVAL {
                    let purge = Purge::App(app.clone());
                    self.put(Update::Purge(PurgeRecord { index: self.index, purge }));
                }
                self.event("app-removed", format!("{app} was removed"), None, Some(app.clone()));
                Ok(())
            }
            _ => refuse(Code::Internal, "the command does not apply to an app"),
        }
    }

    /// Makes the instances of unchanged services part of another release, without a restart.
    fn carry_over(&mut self, app: &AppRecord, dc: &str, release: u32) {
        let state = &self.machine.state;
        let here = state
            .instances_of(&app.name)
            .filter(|it| state.nodes.get(&it.node).is_some_and(|it| it.dc == dc));
        let unchanged = here.filter(|it| it.release != release && app.is_unchanged(it, release));
        for old in Vec::from_iter(unchanged.cloned()) {
            let new = InstanceRecord { release, env_version: app.env_version_of(release), ..old };
            self.put(Update::Instance(new.id, Some(Box::new(new))));
        }
    }

    /// Keeps requests for a removed preview from reaching a sole app or a wildcard domain.
    fn close_preview_hosts(&mut self, app: &AppRecord) {
        if app.expires_ms.is_some() && self.machine.state.format >= replay::GONE_HOSTS {
            for host in app.releases.values().flat_map(|release| release.manifest.hosts()) {
                self.put(Update::GoneHost(host));
            }
        }
    }

    fn stopped_app(&self, name: &str) -> Result<AppRecord, Failure> {
        if self.machine.state.instances_of(name).next().is_some() {
            return refuse(Code::Precondition, format!("{name} still has instances"));
        }
        self.app(name)
    }

    pub(super) fn app_or_new(&self, name: &str) -> Result<AppRecord, Failure> {
        let (apps, limit) = (&self.machine.state.apps, self.machine.state.max_apps());
        match apps.get(name) {
            Some(app) => Ok(app.clone()),
            None if apps.len() >= limit => {
                refuse(Code::Precondition, format!("a cluster has at most {limit} apps"))
            }
            None => Ok(AppRecord { name: name.to_owned(), ..AppRecord::default() }),
        }
    }

    /// Marks an instance to stop. Retiring never extends a drain that has already begun.
    pub(super) fn drain_instance(&mut self, id: InstanceId, retire: bool) {
        let Some(mut record) = self.machine.state.instances.get(&id).cloned() else { return };
        record.retiring = retire && (record.retiring || !record.drain);
        record.drain = true;
        record.changed = self.index;
        self.put(Update::Instance(id, Some(Box::new(record))));
    }

    pub(super) fn put_release(
        &mut self,
        name: &str,
        number: u32,
        mut release: ReleaseRecord,
    ) -> Result<(), Failure> {
        let state = &self.machine.state;
        // Looked at when it was planned too, but two deploys may be planned at once.
        let manifest = &release.manifest;
        manifest
            .domains()
            .try_for_each(|domain| state.refuse_taken_domain(name, domain, manifest.paths()))?;
        state.refuse_bucket_host_conflicts(name, manifest)?;
        let mut app = self.app_or_new(name)?;
        if app.releases.is_empty() {
            app.web = manifest.web.instances.min;
            app.web_scale = processes::web_scale(manifest, state.format);
        }
        if number != app.next_release() {
            return refuse(Code::IndexChanged, format!("{name} already has a newer release"));
        }
        for (name, worker) in &release.manifest.workers {
            app.workers.entry(name.clone()).or_insert_with(|| processes::wanted(worker));
        }
        if let Some(ttl_ms) = manifest.ttl_ms {
            app.expires_ms = Some(self.proposal.at_ms.saturating_add(ttl_ms));
        }
        if let Some(cache) = &mut release.manifest.cache {
            if state.format < replay::CACHE_SCOPES {
                // Older nodes would not store it.
                cache.has_scope = false;
            } else if !cache.has_scope && cache.scope == CacheScope::DataCenter {
                let deployed = app.current_manifest().and_then(|manifest| manifest.cache);
                cache.scope = deployed.map_or(CacheScope::Cluster, |cache| cache.scope);
            }
        }
        release.legacy_stores = store_variables::inherited(name, state);
        let current = store_variables::current(name, state);
        release.implicit_stores = store_variables::implicit(name, current, state);
        app.releases.insert(number, release);
        app.last_release = number;
        if state.format >= replay::RELEASE_HISTORY {
            app.record_deploy(number, &self.proposal.by);
        }
        while app.releases.len() > MAX_RELEASES {
            let unused = |other: &&u32| **other != number && !self.is_used(&app, **other);
            let Some(oldest) = app.releases.keys().find(unused).copied() else { break };
            app.releases.remove(&oldest);
        }
        app.rolled_back.take_if(|(old, _)| number.saturating_sub(*old) as usize >= MAX_RELEASES);
        self.put_app(app);
        Ok(())
    }

    fn withdraw_file(&mut self, app: &str, name: &str, releases: &[u32]) -> Result<(), Failure> {
        let mut app = self.app(app)?;
        let rolled_back = app.rolled_back.iter_mut().map(|(number, it)| (&*number, &mut **it));
        let stored = app.releases.iter_mut().chain(rolled_back);
        for (_, release) in stored.filter(|it| releases.contains(it.0)) {
            release.withdrawn.insert(name.to_owned());
        }
        self.put_app(app);
        Ok(())
    }

    /// Whether a release is wanted, or an instance of it is still there.
    fn is_used(&self, app: &AppRecord, release: u32) -> bool {
        let mut instances = self.machine.state.instances_of(&app.name);
        app.runs(release)
            || instances.any(|instance| instance.release == release)
            || self.machine.state.active_runs_of(&app.name).any(|run| run.release == release)
    }

    pub(super) fn set_current(&mut self, name: &str, release: u32) -> Result<(), Failure> {
        let mut app = self.app(name)?;
        let Some(record) = app.releases.get(&release) else {
            return refuse(Code::NotFound, format!("{name} has no release {release}"));
        };
        let manifest = record.manifest.clone();
        if let Some(declared) = manifest.declared().filter(|_| release == app.last_release)
            && let Some(mut volume) = self.machine.state.volumes.get(name).cloned()
        {
            volume.directories.clone_from(&declared.directories);
            self.put(Update::Volume(name.to_owned(), Some(Box::new(volume))));
        }
        let is_rollback = Some(release) < app.current;
        processes::follow(&mut app, &manifest, is_rollback, self.machine.state.format);
        runs::follow_cron_jobs(&mut app, &manifest, self.proposal.at_ms);
        app.current = Some(release);
        app.expires_ms = app.expires_ms.filter(|_| manifest.ttl_ms.is_some());
        app.record_outcomes();
        app.targets.clear();
        self.put_app_and_settle_env(app);
        let message = format!("{name} is at release {release}");
        self.event("release", message, None, Some(name.to_owned()));
        Ok(())
    }

    pub(super) fn place(
        &mut self,
        app: &str,
        process: Option<&String>,
        (release, env_version): (u32, u64),
        node: NodeId,
    ) -> Result<InstanceRecord, Failure> {
        let record = self.app(app)?;
        let name = self.node(node)?.name;
        if !record.has(release, process.map(String::as_str))
            || record.env_version_of(release) != env_version
        {
            return refuse(Code::IndexChanged, format!("{app} was changed concurrently"));
        }
        // Twice as many as wanted may exist while one release replaces another.
        let limit = (MAX_INSTANCES as usize) * 2;
        let kind = process.map(String::as_str);
        let counted = self.machine.state.processes_of(app, kind).filter(|it| !it.retiring);
        if counted.count() >= limit {
            return refuse(
                Code::Precondition,
                format!("{app} has reached the limit of {limit} instances"),
            );
        }
        let id = InstanceId(self.next_id());
        let record = InstanceRecord {
            id,
            app: app.to_owned(),
            release,
            env_version,
            node,
            process: process.cloned(),
            drain: false,
            retiring: false,
            placed_ms: self.proposal.at_ms,
            changed: self.index,
            successor: None,
            moved_ms: None,
        };
        self.put(Update::Instance(id, Some(Box::new(record.clone()))));
        let what = process.map_or_else(|| app.to_owned(), |process| format!("{app}/{process}"));
        let message = format!("{what} release {release} placed on {name} as instance {id}");
        self.event("instance-placed", message, Some(name), Some(app.to_owned()));
        Ok(record)
    }
}
