//! Apps that are Compose projects.

use std::collections::BTreeMap;

use rung_bundle::Manifest;
use rung_bundle::manifest::project::Service;

use super::{AppRecord, InstanceRecord};

impl AppRecord {
    /// The manifest that a rollout leads to, or else the current one.
    pub fn target_manifest(&self) -> Option<&Manifest> {
        let target = self.targets.values().copied().find(|it| Some(*it) != self.current);
        target.and_then(|it| self.releases.get(&it)).map(|it| &it.manifest).or(self.manifest())
    }

    /// Whether a rollout leads to a newer release.
    pub fn is_deploying(&self) -> bool {
        self.targets.values().any(|it| Some(*it) > self.current)
    }

    pub fn is_task(&self, process: Option<&str>) -> bool {
        let manifests = self.target_manifest().into_iter().chain(self.manifest());
        manifests.filter_map(|it| it.service_of(process)).next().is_some_and(|it| it.1.is_task)
    }

    pub fn service_in(&self, release: u32, process: Option<&str>) -> Option<(&str, &Service)> {
        self.releases.get(&release)?.manifest.service_of(process)
    }

    /// Whether an instance can go on running as part of another release.
    pub(crate) fn is_unchanged(&self, instance: &InstanceRecord, release: u32) -> bool {
        let manifest = |number| self.releases.get(&number).map(|it| &it.manifest);
        let both = manifest(instance.release).zip(manifest(release));
        instance.env_version == self.env_version_of(instance.release)
            && both.is_some_and(|(old, new)| runs_alike(old, new, instance.process.as_deref()))
    }
}

/// Whether a process is the same service, with the same settings, in two releases.
pub(crate) fn runs_alike(old: &Manifest, new: &Manifest, process: Option<&str>) -> bool {
    let both = old.service_of(process).zip(new.service_of(process));
    both.is_some_and(|(old, new)| old.0 == new.0 && old.1.runs_like(new.1))
        && old.sandbox == new.sandbox
        && (process.is_some() || old.web == new.web)
}

/// The services that open a volume with another image, by their names in `old`. An image may not
/// read a newer one's data.
pub(crate) fn upgraded_services<'a>(
    old: &'a Manifest,
    new: &'a Manifest,
) -> BTreeMap<&'a str, &'a Service> {
    let (Some(old), Some(new)) = (&old.project, &new.project) else { return BTreeMap::new() };
    let changed = old.services.iter().filter_map(|(name, before)| {
        let shares_data = |it: &&Service| it.volumes.iter().any(|dir| before.volumes.contains(dir));
        let added = new.services.iter().filter(|it| !old.services.contains_key(it.0));
        let after = new.services.get(name).or_else(|| added.map(|it| it.1).find(shares_data))?;
        (shares_data(&after) && after.layers != before.layers).then_some((name.as_str(), after))
    });
    changed.collect()
}
