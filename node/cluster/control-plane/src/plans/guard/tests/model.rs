//! An app as its author sees it, and the request that `ctl deploy` makes of it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use rung_bundle::manifest::project::{self, Declared, Execution, Mount, MountSource, Store};
use rung_proto::{Digest, Role};

use crate::plans::{Executions, Prepared};
use crate::state::sealed::ClusterKey;
use crate::state::{ReleaseRecord, StoreKind};

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Kind {
    Project,
    /// These two run only the first service. The folder of an app from source is `/app`.
    Image,
    Source,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Source {
    /// An index into [`App::volumes`].
    Named(usize),
    Bind(u8),
    Anonymous,
    /// Memory in a project, and otherwise a shared directory.
    Other,
    /// In a project, `[compose] accept` drops it.
    Unsupported,
}

#[derive(Clone, Debug)]
pub struct Service {
    /// Survives a rename. The cluster never learns it.
    pub id: u8,
    pub name: String,
    pub image: u8,
    /// It is the cluster's `[redis]`.
    pub is_store: bool,
    pub mounts: BTreeMap<&'static str, Source>,
}

#[derive(Clone, Debug)]
pub struct App {
    pub kind: Kind,
    /// The first is the web service, and each depends on the next.
    pub services: Vec<Service>,
    /// The key and the `name` of each.
    pub volumes: Vec<(String, Option<String>)>,
    /// The value for `${KEY:-default}`.
    pub key: Option<&'static str>,
}

impl App {
    /// A web service with image 1, and a side service with image 2 and a volume.
    pub fn new() -> Self {
        let volumes = vec![("k0".into(), Some("uploads".into())), ("k1".into(), None)];
        let mut app = Self { kind: Kind::Project, services: Vec::new(), volumes, key: None };
        app.add_service(1);
        app.add_service(2).mounts.insert("/app/a", Source::Named(0));
        app
    }

    pub fn add_service(&mut self, id: u8) -> &mut Service {
        let (name, mounts) = (format!("s{id}"), BTreeMap::new());
        self.services.push(Service { id, name, image: id, is_store: false, mounts });
        self.services.last_mut().unwrap()
    }

    /// `None` if its manifest is invalid.
    pub fn prepare(&self, executions: &mut Executions) -> Option<Prepared> {
        let mut text = "name='shop'\ndomain='shop.test'\n[web]\ncommand='x'\ninstances=1\nauto_rollback=false\n".to_owned();
        let (web, layer) = (&self.services[0], |it: &Service| Digest([it.image; 32]));
        if self.kind == Kind::Project {
            text += &format!("[project]\nweb='{}'\n", web.name);
            for it in &self.services {
                text += &match it.is_store {
                    true => "[redis]\n".to_owned(),
                    false => format!(
                        "[project.services.{}]\ninstances=1\nlayers=['{}']\n",
                        it.name,
                        layer(it)
                    ),
                };
            }
        } else {
            let prefix = if self.kind == Kind::Source { "/app/" } else { "" };
            text.extend(prefix.is_empty().then(|| format!("[image]\nlayer='{}'\n", layer(web))));
            for (section, is_shared) in [("volume", false), ("files", true)] {
                let mounts = web.mounts.iter().filter(|it| (*it.1 == Source::Other) == is_shared);
                let dirs = Vec::from_iter(mounts.map(|it| it.0.replacen(prefix, "", 1)));
                text.extend(dirs.first().map(|_| format!("[{section}]\ndirs={dirs:?}\n")));
            }
        }
        let mut manifest = rung_bundle::parse_manifest(&text).ok()?;
        manifest.project.iter_mut().for_each(|it| self.complete(it, executions));
        manifest.derive_volume();
        let sealed = ClusterKey::from_bytes([1; 32]).seal("", b"");
        Some(Prepared {
            release: Some(ReleaseRecord::new(Digest([0; 32]), 1, manifest, 1)),
            env: Some((sealed, executions.keys().cloned().chain([String::new()]).collect())),
            verifiers: StoreKind::EMBEDDED.map(|kind| (kind.role(), "v".to_owned())).into(),
            executions: executions.clone(),
            ..Prepared::default()
        })
    }

    fn complete(&self, project: &mut project::Project, executions: &mut Executions) {
        let mut declared = Declared::default();
        declared.inputs.insert("KEY".into(), self.key.is_some());
        for (index, Service { name, mounts, .. }) in self.services.iter().enumerate() {
            let Some(service) = project.services.get_mut(name) else {
                let (networks, sealed) = Default::default();
                let store = Store { role: Role::Redis, port: 6379, networks, major: None, sealed };
                project.stores.insert(name.clone(), store);
                continue;
            };
            service
                .depends_on
                .extend(self.services.get(index + 1).map(|it| (it.name.clone(), true)));
            let mut execution = Execution::default();
            execution.env.insert("KEY".into(), self.key.unwrap_or("default").into());
            for (&target, kind) in mounts {
                let mut source = MountSource::Volume { index: service.volumes.len(), seed: None };
                match *kind {
                    Source::Named(index) => {
                        let (key, name) = self.volumes[index].clone();
                        service.volumes.push(format!("/volumes/{key}"));
                        let identities = name
                            .map_or(vec![format!("_{key}")], |it| vec![format!("{key}={it}"), it]);
                        declared.volumes.insert(key, identities);
                    }
                    Source::Bind(number) => service.volumes.push(format!("/paths/{number}")),
                    Source::Anonymous => service
                        .volumes
                        .push(format!("/anonymous/{name}/{}", target.replace('/', "%2f"))),
                    Source::Other => source = MountSource::Tmpfs(String::new()),
                    Source::Unsupported => {
                        declared.omitted_mounts.insert((name.clone(), target.into()));
                        continue;
                    }
                }
                execution.options.mounts.push(Mount {
                    target: target.into(),
                    source,
                    is_read_only: false,
                });
            }
            let mut hasher = DefaultHasher::new();
            format!("{execution:?}").hash(&mut hasher);
            service.sealed = hasher.finish().to_string();
            executions.insert(service.sealed.clone(), execution);
        }
        project.declared = Some(declared);
    }
}
