//! Compares the storage that the services of two releases find at each path.
//!
//! An app that is no project counts as one service. A store counts as a service that has its data
//! where its stock image does, so that a container is recognized as its replacement.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use rung_bundle::Manifest;
use rung_proto::{Digest, Role};

use crate::plans::Executions;

const STORES: [(Role, &str); 3] =
    [(Role::Db, "/var/lib/postgresql"), (Role::Redis, "/data"), (Role::Queue, "/var/lib/rabbitmq")];

#[derive(Clone, Copy, PartialEq)]
pub enum Backing {
    Volume,
    Bucket,
    Store(Role),
    /// A copy, a secret, memory, or a mount that was dropped.
    Ephemeral,
}

#[derive(Clone, PartialEq)]
struct Location {
    backing: Backing,
    path: PathBuf,
}

#[derive(Default)]
struct Service {
    layers: Vec<Digest>,
    store: Option<Role>,
    /// By target, which is relative in an app from source.
    mounts: BTreeMap<PathBuf, Location>,
}

/// Data that a service has now, and would not find after the deploy.
pub struct Hidden {
    pub backing: Backing,
    /// The store that the service is, or becomes.
    pub store: Option<Role>,
    pub reason: String,
}

pub fn hidden(old: &Manifest, new: &Manifest, executions: &Executions) -> Vec<Hidden> {
    let (old, new) = (services(old, old, executions), services(new, old, executions));
    let mut all = Vec::new();
    let removed = || old.iter().filter(|it| !new.contains_key(it.0)).map(|it| it.1);
    for (name, before) in &old {
        // Any added service may be the renamed one, unless it has the image of another.
        let is_renamed =
            |it: &Service| it.resembles(before) || !removed().any(|other| it.resembles(other));
        let remains = new.contains_key(name);
        let successors = Vec::from_iter(new.iter().filter(|(other, it)| {
            if remains { *other == name } else { !old.contains_key(*other) && is_renamed(it) }
        }));
        let targets = successors.iter().flat_map(|it| it.1.mounts.keys());
        for path in BTreeSet::from_iter(targets.chain(before.mounts.keys())) {
            let Some((_, data)) = before.locate(path).filter(|it| it.1.is_durable()) else {
                continue;
            };
            let results = successors.iter().filter_map(|&(name, after)| {
                let changes_form = remains && after.store != before.store;
                let other_form = changes_form.then(|| {
                    Location::new(after.store.map_or(Backing::Ephemeral, Backing::Store), "")
                });
                Some((name, after, after.finds(path, &data, before).or(other_form)?))
            });
            let likeliest =
                results.max_by_key(|(_, after, found)| (after.resembles(before), *found == data));
            if let Some((successor, after, found)) = likeliest.filter(|it| it.2 != data) {
                let reason = format!(
                    "at {}, {name} has {data}, but {successor} would find {found}",
                    path.display()
                );
                all.push(Hidden {
                    backing: data.backing,
                    store: before.store.or(after.store),
                    reason,
                });
            }
        }
    }
    all
}

fn services(
    manifest: &Manifest,
    current: &Manifest,
    executions: &Executions,
) -> BTreeMap<String, Service> {
    let mut all = BTreeMap::<String, Service>::new();
    let stores = manifest.project.iter().flat_map(|it| &it.stores);
    for (role, path) in STORES.into_iter().filter(|it| manifest.uses(it.0)) {
        let name = stores.clone().find(|it| it.1.role == role).map(|it| it.0.clone());
        let service = all.entry(name.unwrap_or_else(|| format!("[{role}]"))).or_default();
        service.store = Some(role);
        service.mount(path, Backing::Store(role), "");
    }
    let Some(project) = &manifest.project else {
        let app = all.entry("the app".to_owned()).or_default();
        app.layers.extend(manifest.image_layers());
        manifest.volume_dirs().iter().for_each(|dir| app.mount(dir, Backing::Volume, dir));
        let shared = manifest.bucket.iter().flat_map(|it| &it.dirs);
        shared.for_each(|dir| app.mount(dir, Backing::Bucket, dir));
        return all;
    };
    for (name, declared) in &project.services {
        let service = all.entry(name.clone()).or_default();
        service.layers.clone_from(&declared.layers);
        for mount in executions.get(&declared.sealed).into_iter().flat_map(|it| &it.options.mounts)
        {
            match declared.volume_of(mount) {
                Some(dir) => service.mount(&mount.target, Backing::Volume, dir),
                None => service.mount(&mount.target, Backing::Ephemeral, ""),
            }
        }
        let omitted = project.declared.iter().flat_map(|it| &it.omitted_mounts);
        let was_omitted = |it: &(String, String)| {
            current.declared().is_some_and(|old| old.omitted_mounts.contains(it))
        };
        for (_, target) in omitted.filter(|it| it.0 == *name && !was_omitted(it)) {
            // The service sees what is beneath it.
            let beneath = service.locate(Path::new(target)).map(|it| it.1);
            let location = beneath.unwrap_or_else(|| Location::new(Backing::Ephemeral, ""));
            service.mounts.insert(target.into(), location);
        }
    }
    all
}

impl Service {
    fn mount(&mut self, target: &str, backing: Backing, dir: &str) {
        self.mounts.insert(target.into(), Location::new(backing, dir));
    }

    fn resembles(&self, other: &Self) -> bool {
        (&self.layers, self.store) == (&other.layers, other.store)
    }

    /// The innermost mount that contains a path, and where it stores that path.
    fn locate(&self, path: &Path) -> Option<(&Path, Location)> {
        self.mounts.iter().rev().find_map(|(target, Location { backing, path: dir })| {
            let path = dir.join(path.strip_prefix(target).ok()?).components().collect();
            Some((target.as_path(), Location { backing: *backing, path }))
        })
    }

    /// What it finds where its predecessor has `data`. `None` if that mount was only removed.
    fn finds(&self, path: &Path, data: &Location, before: &Self) -> Option<Location> {
        if let Some((target, found)) = self.locate(path) {
            let is_uncovered =
                found != *data && before.mounts.get(target) == self.mounts.get(target);
            return (!is_uncovered).then_some(found);
        } else if self.store.or(before.store).is_some() {
            return None;
        }
        // An image can have the folder of an app from source anywhere, so any new mount may match.
        let mut others = self.mounts.iter().filter(|it| it.0.is_absolute() != path.is_absolute());
        if others.clone().any(|(_, it)| it == data) {
            return Some(data.clone());
        }
        let is_new = |it: &Location| it.is_durable() && before.mounts.values().all(|old| old != it);
        let overlaps = |it: &Path| {
            it.ancestors().any(|it| it.ends_with(path))
                || path.ancestors().any(|dir| dir.file_name().is_some() && it.ends_with(dir))
        };
        others.find(|(target, it)| is_new(it) || overlaps(target)).map(|it| it.1.clone())
    }
}

impl Location {
    fn new(backing: Backing, dir: &str) -> Self {
        Self { backing, path: Path::new("/").join(dir) }
    }

    fn is_durable(&self) -> bool {
        self.backing != Backing::Ephemeral
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.backing {
            Backing::Volume => write!(f, "{} of the volume", self.path.display()),
            Backing::Bucket => write!(f, "{} of the bucket", self.path.display()),
            Backing::Store(role) => write!(f, "the cluster's [{role}]"),
            Backing::Ephemeral => f.write_str("no persistent storage"),
        }
    }
}
