//! `ctl deploy` of a Compose project.

mod execution;
mod plan;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rung_api::{Change, DataGuard, ReleaseSource};
use rung_bundle::build::Folder;
use rung_bundle::manifest::project::Project;
use rung_bundle::manifest::{FILE_NAME, PlannedMount};
use rung_bundle::{Packed, parse_manifest};
use rung_compose::{Input, Resolved, Settings};
use rung_image::Mode;
use rung_proto::{Code, Digest, Failure};
use toml::{Table, Value};

use crate::args::{DeployArguments, Variant};
use crate::client::Client;
use crate::commands::image::{Bundle, Uploader};
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;
use crate::{closed_ports, files, mutation, supersede, unsaved};

/// For each image. The digests of all services must fit into the manifest.
const MAX_LAYERS: usize = 16;

pub struct Deploy {
    folder: PathBuf,
    /// The rest of `rung.toml`.
    table: Table,
    settings: Settings,
    resolved: Resolved,
    guard: DataGuard,
}

pub fn input<'a>(source: &'a Folder<'a>, env_file: Option<String>) -> Input<'a> {
    let shell = std::env::vars_os()
        .filter_map(|(name, it)| Some((name.into_string().ok()?, it.into_string().ok()?)));
    Input { source, folder: source.0.display().to_string(), shell: shell.collect(), env_file }
}

fn invalid(why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::InvalidManifest, "the Compose project cannot be used")
        .because(clean(&why.to_string()))
        .next("correct the Compose files or rung.toml")
}

impl Deploy {
    /// `None` unless the manifest has `[compose]`. Other deploys report an unreadable one.
    pub fn read(arguments: &DeployArguments) -> Result<Option<Self>, Failure> {
        let path = &arguments.folder;
        let path = if path.is_file() { path.clone() } else { path.join(FILE_NAME) };
        let text = path.is_file().then(|| files::read_text(&path).ok()).flatten();
        let mut table: Table = text.and_then(|it| it.parse().ok()).unwrap_or_default();
        let Some(mut settings) = Settings::take(&mut table).map_err(invalid)? else {
            return Ok(None);
        };
        if arguments.image.is_some() {
            return Err(invalid("--image does not apply; each service names its image"));
        }
        if arguments.variant.environment.is_some() {
            return Err(invalid("--environment does not apply; use --as and --env-file"));
        }
        let is_checked = arguments.variant.name.is_some() && !arguments.variant.share_stores;
        let original = table.get("name").and_then(Value::as_str).filter(|_| is_checked);
        let original = original.map(str::to_owned);
        apply_variant(&mut table, &mut settings, &arguments.variant)?;
        let folder = path.with_file_name(".").canonicalize().map_err(invalid)?;
        let read = |path: &Path| {
            files::read_text(if path == "-" { Path::new("/dev/stdin") } else { path })
        };
        let env_file = arguments.env_file.as_deref().map(read).transpose()?;
        let source = Folder(&folder);
        let input = input(&source, env_file);
        let resolved = rung_compose::resolve(&input, &settings).map_err(invalid)?;
        let guard = DataGuard {
            accept_missing_secrets: arguments.unsaved.accept_missing_secrets,
            readers: resolved.readers_of_unset(&input, &settings),
            original,
            ..DataGuard::default()
        };
        let mut deploy = Self { folder: folder.clone(), table, settings, resolved, guard };
        if arguments.variant.name.is_some() {
            deploy.check_shared_files(&input, arguments.env_file.as_deref())?;
        }
        Ok(Some(deploy))
    }

    /// Refuses to give another app the secrets in files that the project reads without --env-file.
    fn check_shared_files(
        &mut self,
        input: &Input,
        env_file: Option<&Path>,
    ) -> Result<(), Failure> {
        let (plain, settings) = (Input { env_file: None, ..input.clone() }, &self.settings);
        let original = rung_compose::resolve(&plain, settings).ok();
        let original = original.map(|it| it.secrets_by_file(&plain, settings));
        let chosen = env_file.and_then(|it| it.canonicalize().ok());
        let mut files = self.resolved.secrets_by_file(input, settings);
        files.retain(|path, _| {
            let is_accepted = settings.accept.contains(&format!("shared.{path}"));
            original.as_ref().is_none_or(|it| it.contains_key(path))
                && self.folder.join(path).canonicalize().ok() != chosen
                && (!is_accepted || Path::new(path).ends_with(".env"))
        });
        let mut shared = Vec::new();
        for (path, secrets) in files {
            if secrets.is_empty() {
                let warning = "the original app reads it too; none of its variables looks secret";
                self.resolved.findings.warn(&path, warning);
            } else {
                shared.push(format!("{path} ({})", Vec::from_iter(secrets).join(", ")));
            }
        }
        if shared.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Code::Usage, "with --as, the app would get the original's secrets")
            .because(clean(&format!("both read {}", shared.join(", "))))
            .next(
                "pass its own variables with --env-file, and let them select its files, as in \
                 `env_file: ${ENV_FILE:-.env}`; to share a file other than .env, add \
                 \"shared.PATH\" to [compose] accept",
            ))
    }

    /// Needs neither a cluster nor the images.
    pub fn show(mut self, screen: &Screen, shows_secrets: bool) -> Result<Exit, Trouble> {
        if !shows_secrets {
            self.resolved.hide_secrets();
        }
        screen.show(&self.resolved, |it| it.summary().into_keys().collect(), plan::render);
        self.check(screen)?;
        Ok(Exit::PlanHasChanges)
    }

    fn check(&self, screen: &Screen) -> Result<rung_bundle::Manifest, Failure> {
        let findings = &self.resolved.findings;
        findings.warnings.iter().for_each(|it| screen.note(&format!("warning: {}", clean(it))));
        if !findings.unsupported.is_empty() {
            let reasons =
                findings.unsupported.iter().map(|(name, why)| clean(&format!("{name}: {why}")));
            return Err(Failure::new(
                Code::InvalidManifest,
                "parts of the Compose project cannot be honored",
            )
            .because(Vec::from_iter(reasons).join("\n"))
            .next("change them, or list their names in [compose] accept to deploy without them"));
        }
        parse_manifest(&self.manifest()?).map_err(|it| invalid(it.message))
    }

    /// The `rung.toml` for the cluster, with a placeholder for each image that is not uploaded yet.
    fn manifest(&self) -> Result<String, Failure> {
        let (Resolved { services, stores, routes, .. }, mut table) =
            (&self.resolved, self.table.clone());
        let mut project = Project {
            web: self.settings.web.clone().map(|(name, _)| name),
            services: services
                .iter()
                .map(|(name, it)| (name.clone(), it.placement.clone()))
                .collect(),
            stores: stores.clone(),
            routes: routes.clone(),
            declared: Some(self.resolved.findings.declared.clone()),
        };
        for service in project.services.values_mut().filter(|it| it.layers.is_empty()) {
            service.layers.push(Digest([0; 32]));
        }
        if let (Some(Value::Table(web)), Some((_, service))) =
            (table.get_mut("web"), project.service_of(None))
        {
            web.insert("command".into(), "exec".into());
            web.entry("instances").or_insert(service.instances.into());
        }
        if let Some(Value::Table(db)) = table.get_mut("db") {
            db.entry("engine").or_insert("postgres".into());
        }
        if let Some(domain) = table.get_mut("domain") {
            let mut all = domain.as_array().cloned().unwrap_or_else(|| vec![domain.clone()]);
            all.extend(routes.keys().cloned().map(Value::from));
            *domain = all.into();
        }
        table.insert("project".into(), Value::try_from(project).map_err(invalid)?);
        Ok(table.to_string())
    }

    pub async fn run(
        mut self,
        screen: &Screen,
        client: &Client,
        arguments: &DeployArguments,
    ) -> Result<Exit, Trouble> {
        let manifest = self.check(screen)?;
        let (app, bundle) = (&manifest.name, Bundle::new(&self.folder, &manifest)?);
        let env_file = arguments.env_file.clone().unwrap_or_else(|| self.folder.join(".env"));
        let mut uploader = Uploader::new(screen, client, &self.folder, app, Some(env_file)).await?;
        let set = self.upload(&mut uploader).await?;
        let (packed, file) = bundle.pack(&self.manifest()?)?;
        let packed = Packed { warnings: uploader.finish(), ..packed };
        super::describe(screen, &packed);
        let builds = self.resolved.services.values().filter_map(|it| it.build.as_ref());
        let contexts = Vec::from_iter(builds.map(|it| self.folder.join(&it.context)));
        super::page_cache::warn(screen, &manifest, &contexts);
        self.resolved.summary().iter().for_each(|(name, it)| screen.note(&format!("{name}: {it}")));
        let bundle = super::upload(screen, client, file, packed.bytes).await?;
        let mut request = mutation::request(Change::DeployWithEnv { bundle, set });
        let commit = crate::commands::releases::commit(&self.folder).await;
        request.source = Some(Box::new(ReleaseSource { commit, image: None }));
        request.guard = Some(Box::new(std::mem::take(&mut self.guard)));
        let (mounts, options) = (self.mounts(), &arguments.unsaved);
        Box::pin(unsaved::protect(screen, client, &manifest, mounts, options, &mut request))
            .await?;
        let deploy = supersede::run(screen, client, app, request, &arguments.options);
        closed_ports::warn_during(screen, client, Box::pin(deploy)).await
    }

    fn mounts(&self) -> Vec<PlannedMount> {
        let mut all = Vec::new();
        for (name, service) in &self.resolved.services {
            let is_web = self.settings.web.as_ref().is_some_and(|it| it.0 == *name);
            all.extend(service.options.mounts.iter().filter_map(|it| {
                let (target, dir) = (it.target.clone(), service.placement.volume_of(it)?.clone());
                Some(PlannedMount::Service { name: name.clone(), is_web, target, dir })
            }));
        }
        all
    }

    /// Returns the values that the cluster encrypts, by service.
    async fn upload(
        &mut self,
        uploader: &mut Uploader<'_>,
    ) -> Result<BTreeMap<String, String>, Trouble> {
        let (mut images, mut values) = (Vec::<(rung_image::Recipe, _)>::new(), BTreeMap::new());
        for (name, service) in &mut self.resolved.services {
            let recipe = execution::recipe(service);
            let known = images.iter().find(|it| it.0 == recipe).cloned();
            let (config, layers) = match known {
                Some((_, image)) => image,
                None => {
                    uploader
                        .image(None, recipe.clone(), (Mode::Container, MAX_LAYERS), |_| Ok(()))
                        .await?
                }
            };
            service.placement.layers.clone_from(&layers);
            service.placement.files = uploader.files(&service.copies).await?;
            let execution = execution::complete(name, service, &config)?;
            values.insert(name.clone(), serde_json::to_string(&execution).map_err(invalid)?);
            images.push((recipe, (config, layers)));
        }
        for (name, login) in &self.resolved.logins {
            values.insert(name.clone(), serde_json::to_string(login).map_err(invalid)?);
        }
        Ok(values)
    }
}

/// Gives a staging app or a preview its own name and domains.
fn apply_variant(
    table: &mut Table,
    settings: &mut Settings,
    variant: &Variant,
) -> Result<(), Failure> {
    table.extend(variant.expires.clone().map(|time| ("expires".to_owned(), Value::from(time))));
    let Some(name) = variant.name.as_deref() else { return Ok(()) };
    let is_same = table.insert("name".into(), name.into()) == Some(name.into());
    if is_same || table.contains_key("domain") == variant.domain.is_empty() {
        return Err(Failure::new(
            Code::Usage,
            "--as needs another name, and --domain if the project has one",
        ));
    }
    if let Some(main) = variant.domain.first() {
        table.insert("domain".into(), variant.domain.clone().into());
        for (port, domain) in &mut settings.domains {
            *domain = format!("{}.{main}", rung_compose::to_name(port));
        }
    }
    Ok(())
}
