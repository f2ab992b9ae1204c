//! A service's volumes, bind mounts, secrets and configs.

use rung_bundle::build::Source;
use rung_bundle::manifest::project::{Mount, MountSource, NAMED_VOLUMES, STAGING, is_data_file};

use crate::error::{Error, Findings, invalid};
use crate::load::Project;
use crate::service::Service;
use crate::settings::{PathForm, Settings};
use crate::spec::{self, Grant, Resource, effective};
use crate::text::{is, is_within, join};

/// Larger secrets and configs are uploaded like mounted files, and are not encrypted.
const MAX_TEXT_BYTES: usize = 32 << 10;

pub struct Mounter<'a> {
    pub source: &'a dyn Source,
    pub project: &'a Project,
    pub settings: &'a Settings,
    pub name: &'a str,
    pub service: &'a mut Service,
    pub findings: &'a mut Findings,
}

impl Mounter<'_> {
    pub fn add_all(&mut self, spec: &spec::Service) -> Result<(), Error> {
        let document = &self.project.document;
        let tmpfs = |size: Option<spec::Size>| {
            MountSource::Tmpfs(size.map(|it| format!("size={}", it.0)).unwrap_or_default())
        };
        for (target, mount) in &spec.volumes {
            let source = match &*mount.r#type {
                "volume" => Ok(self.volume(target, mount)?),
                "bind" if is("^/etc/(localtime|timezone)$", &mount.source) => {
                    self.findings.warn(self.name, "the node's time zone is not mounted; set TZ");
                    continue;
                }
                "bind" => self.bind(target, mount),
                "tmpfs" => Ok(tmpfs(mount.tmpfs.size)),
                other => Err(format!("mounts of type {other} are not supported")),
            };
            match source {
                Ok(source) => self.add(target, source, mount.read_only.0),
                Err(why) => {
                    self.findings.refuse(self.name, &format!("volumes.{target}"), why);
                    self.findings
                        .declared
                        .omitted_mounts
                        .insert((self.name.to_owned(), join("/", target)));
                }
            }
        }
        for entry in &spec.tmpfs {
            let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
            let options = Vec::from_iter(options.split(',').filter(|it| it.contains('=')));
            self.add(target, MountSource::Tmpfs(options.join(",")), false);
        }
        if spec.shm_size.is_some() {
            self.add("/dev/shm", tmpfs(spec.shm_size), false);
        }
        for (grants, all, directory) in [
            (&spec.secrets, &document.secrets, "/run/secrets"),
            (&spec.configs, &document.configs, "/"),
        ] {
            for grant in grants {
                let resource =
                    all.get(&grant.source).ok_or_else(|| self.undefined(&grant.source))?;
                self.grant(grant, resource, directory)?;
            }
        }
        Ok(())
    }

    fn undefined(&self, what: &str) -> Error {
        invalid(self.name, format!("{what} is not defined at the top level"))
    }

    fn add(&mut self, target: &str, source: MountSource, is_read_only: bool) {
        self.service.options.mounts.push(Mount { target: join("/", target), source, is_read_only });
    }

    fn volume(&mut self, target: &str, mount: &spec::Mount) -> Result<MountSource, Error> {
        if mount.source.is_empty() {
            return Ok(self.service.anonymous_volume(self.name, target));
        }
        let declared = self.project.document.volumes.get(&mount.source);
        let declared =
            declared.ok_or_else(|| self.undefined(&mount.source))?.clone().unwrap_or_default();
        if declared.driver.is_some_and(|it| it != "local")
            || effective(&declared.unknown, "labels").next().is_some()
        {
            self.findings.refuse(
                "volumes",
                &mount.source,
                "it is external or has a driver, and would be a new, empty volume",
            );
        }
        // The default name is PROJECT_KEY, and the project's name can differ between checkouts.
        let (key, project) = (&mount.source, self.project.name.as_str());
        let identities = declared.name.map_or(vec![format!("_{key}")], |name| {
            let default =
                name.strip_prefix(project).filter(|it| it.starts_with('_')).map(str::to_owned);
            [format!("{key}={name}"), name].into_iter().chain(default).collect()
        });
        self.findings.declared.volumes.insert(key.clone(), identities);
        let dir = join(&format!("{NAMED_VOLUMES}{key}"), &mount.volume.subpath);
        Ok(self.service.volume(dir, (!mount.volume.nocopy.0).then(|| target.to_owned())))
    }

    /// Whether a path is missing, or a directory with only Git's placeholders.
    fn is_vacant(&self, path: &str) -> bool {
        matches!(self.source.read(path), Ok(None))
            && self.source.list(path).iter().all(|it| is(r"^\.(git)?(keep|ignore)$", it))
    }

    fn chosen_form(&self, path: &str) -> Option<PathForm> {
        let chosen = self.settings.paths.iter().map(|(key, form)| (join("", key), *form));
        let chosen =
            chosen.filter(|(key, _)| key == path || !key.is_empty() && is_within(path, key));
        chosen.max_by_key(|(key, _)| key.len()).map(|(_, form)| form)
    }

    /// Fails if the files do not show whether the path holds configuration or data. The leader
    /// decides on a writable text file, which a deployed project may already have as a copy.
    fn form(&self, path: &str) -> Result<PathForm, String> {
        let mut all = self.project.document.services.values().flat_map(|it| it.volumes.values());
        let is_written =
            all.any(|it| it.r#type == "bind" && !it.read_only.0 && is_within(&it.source, path));
        let choose = |why: &str| {
            format!(
                "{why}; set {:?} to \"copy\", \"volume\" or \"seed\" in [compose.paths]",
                if path.is_empty() { "." } else { path }
            )
        };
        match self.chosen_form(path) {
            Some(form) => Ok(form),
            None if is(r"^/(dev|proc|sys|run|var/run|lib)(/|$)", path) => {
                Err(format!("containers cannot mount the node's {path}"))
            }
            None if path.starts_with(['/', '~']) => Err(choose("it is a path of the host")),
            None if self.is_vacant(path) => Ok(PathForm::Volume),
            None if !is_written => Ok(PathForm::Copy),
            None if self
                .source
                .text(path)
                .is_ok_and(|it| it.is_some_and(|it| !it.is_empty() && !it.contains('\0'))) =>
            {
                Ok(PathForm::Copy)
            }
            None => Err(choose("it is writable, and could hold configuration or data")),
        }
    }

    fn bind(&mut self, target: &str, mount: &spec::Mount) -> Result<MountSource, String> {
        let (path, form) = (&mount.source, self.form(&mount.source)?);
        if form == PathForm::Copy {
            if !mount.read_only.0 && self.chosen_form(path).is_none() {
                let advice =
                    "add :ro, mount its directory, or set it to \"copy\" in [compose.paths]";
                let effect = if is_data_file(target) {
                    ", so a new mount of it stops the deploy"
                } else {
                    ""
                };
                let loss = format!("./{path} would lose its changes in a failover{effect}");
                self.findings.warn(self.name, format!("{loss}; {advice}"));
                self.findings
                    .declared
                    .writable_files
                    .insert((self.name.to_owned(), join("/", target)));
            } else if !mount.read_only.0 {
                self.findings.warn(self.name, format!("./{path} is copied, so what the service writes to it can be lost; add :ro if it only reads"));
            }
            return Ok(MountSource::Image(self.copy(path)));
        }
        if !matches!(self.source.read(path), Ok(None)) {
            return Err("a single file cannot be a volume; mount its directory".to_owned());
        }
        let seed = (form == PathForm::Seed).then(|| self.copy(path));
        let top = if path.starts_with('/') { "/host" } else { "/paths" };
        Ok(self
            .service
            .volume(join(top, &path.trim_start_matches('/').replace("..", "_parent")), seed))
    }

    fn copy(&mut self, path: &str) -> String {
        let staged = format!("{STAGING}/files/{}", self.service.copies.len());
        self.service.copies.insert(staged.clone(), path.to_owned());
        staged
    }

    fn grant(&mut self, grant: &Grant, resource: &Resource, directory: &str) -> Result<(), Error> {
        let source = match (&resource.content, &resource.file) {
            (Some(content), file) if content.len() <= MAX_TEXT_BYTES || file.is_none() => {
                let mode = grant.mode.as_deref().map_or(Ok(0o444), |it| {
                    it.strip_prefix('0').map_or(it.parse(), |it| u32::from_str_radix(it, 8))
                });
                let [uid, gid] = [grant.uid, grant.gid].map(|it| it.unwrap_or_default().0 as u32);
                MountSource::Text {
                    content: content.clone(),
                    mode: mode.map_err(|it| invalid(&grant.source, it))?,
                    uid,
                    gid,
                }
            }
            (_, Some(path)) if self.source.has(path) => MountSource::Image(self.copy(path)),
            _ => {
                return Err(invalid(
                    &grant.source,
                    "it needs a `file` that exists, an `environment` that is set, or `content`",
                ));
            }
        };
        self.add(&join(directory, grant.target.as_ref().unwrap_or(&grant.source)), source, true);
        Ok(())
    }
}
