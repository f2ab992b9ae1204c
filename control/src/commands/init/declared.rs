//! Manifests for a Compose project or a Dockerfile. These take precedence over detection.

use std::collections::BTreeSet;
use std::path::Path;

use rung_bundle::build::Folder;
use rung_compose::{Settings, Stage};
use rung_proto::{Code, Failure};
use toml::{Table, Value};

use super::config::Config;
use super::project::{Project, join};
use super::sessions::SESSIONS_DIR;
use super::{MANIFEST, Report};
use crate::args::InitArguments;
use crate::commands::deploy::{compose, project};

/// What `ctl init` has to go by.
pub struct Repository<'a> {
    pub arguments: &'a InitArguments,
    pub folder: &'a Path,
    pub project: &'a Project<'a>,
    /// The result of detection, which may have failed.
    pub config: &'a Config,
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Usage, "the Compose file or Dockerfile cannot be used")
        .because(error)
        .next("correct that, choose a file with --compose, or build from source with --source")
}

impl Repository<'_> {
    /// `None` if the app is built from source.
    pub fn manifest(&self, report: &mut Report) -> Result<Option<String>, Failure> {
        if let Some(existing) = self.project.source.text(MANIFEST).ok().flatten() {
            let is_project = existing.parse::<Table>().is_ok_and(|it| it.contains_key("compose"));
            return Ok(is_project.then_some(existing));
        }
        if self.arguments.source {
            return Ok(None);
        }
        let chosen = self.arguments.dockerfile.as_deref().map(|it| self.relative(it));
        let dockerfile = chosen.or_else(|| rung_compose::dockerfile(self.project.source));
        match (self.compose(dockerfile.is_some() || self.config.is_runnable(), report)?, dockerfile)
        {
            (None, Some(path)) => self.image(&path, report),
            (manifest, _) => Ok(manifest),
        }
    }

    fn relative(&self, path: &str) -> String {
        let absolute =
            [self.folder.join(path), path.into()].iter().find_map(|it| it.canonicalize().ok());
        let inside = absolute.as_deref().and_then(|it| it.strip_prefix(self.folder).ok()?.to_str());
        inside.map_or(path.to_owned(), |it| join("", it))
    }

    fn compose(&self, has_app: bool, report: &mut Report) -> Result<Option<String>, Failure> {
        let (source, is_chosen) = (Folder(self.folder), !self.arguments.compose.is_empty());
        let input = compose::input(&source, None);
        let (mut files, mut others) = rung_compose::compose_files(&input).map_err(failure)?;
        if is_chosen {
            (files, others) =
                (self.arguments.compose.iter().map(|it| self.relative(it)).collect(), Vec::new());
        } else if self.arguments.dockerfile.is_some() {
            others.append(&mut files);
        }
        if !others.is_empty() {
            let note =
                format!("Not read: {}. Select Compose files with --compose.", others.join(", "));
            if files.is_empty() && !has_app {
                return Err(failure(note));
            }
            report.notes.push(note);
        }
        if files.is_empty() {
            return Ok(None);
        }
        let settings =
            Settings { files, profiles: self.arguments.profile.clone(), ..Settings::default() };
        let mut text = rung_compose::manifest(&input, &settings, &report.name, &self.config.domain)
            .map_err(failure)?;
        let settings = Settings::take(&mut text.parse().map_err(failure)?)
            .map_err(failure)?
            .unwrap_or(settings);
        let resolved = rung_compose::resolve(&input, &settings).map_err(failure)?;
        let is_unbuilt = has_app && resolved.services.values().all(|it| it.build.is_none());
        if is_unbuilt && settings.web.is_none() && !is_chosen {
            let (files, services) = (
                settings.files.join(", "),
                Vec::from_iter(resolved.summary().into_keys()).join(", "),
            );
            report.notes.push(format!("{files} neither builds nor publishes an app, so it is not used.\nAdd what the app needs of {services}, or select the file with --compose."));
            return Ok(None);
        }
        let web = settings.web.as_ref().and_then(|(name, _)| resolved.services.get(name));
        if self.config.sticky.is_some() && web.is_some_and(|it| it.build.is_some()) {
            text = text.replace("\n[web]\n", "\n[web]\nsticky = true\n");
        }
        let main = settings.web.iter().map(|it| (&self.config.domain, it));
        for (domain, (service, port)) in main.chain(&resolved.routes) {
            report.notes.push(format!("{domain} makes port {port} of {service} public."));
        }
        let notes = [
            (
                is_unbuilt,
                "No service is built from this repository. To deploy its code, use --dockerfile or --source.",
            ),
            (
                settings.web.is_none(),
                "No app publishes an HTTP port on all addresses, so nothing is public.",
            ),
            (
                !resolved.stores.is_empty(),
                "To run a store's own image, remove its section and add its service to [compose] containers\nbefore the first deploy.",
            ),
            (true, "Stores and volumes start empty."),
        ];
        (report.services, report.compose_files) = (resolved.summary(), settings.files);
        report.notes.extend(notes.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
        report.notes.extend(resolved.findings.warnings);
        let stops = |(name, why)| {
            format!("{name} stops the deploy unless [compose] accept lists it:\n{why}")
        };
        report.notes.extend(resolved.findings.unsupported.into_iter().map(stops));
        Ok(Some(text))
    }

    fn image(&self, path: &str, report: &mut Report) -> Result<Option<String>, Failure> {
        let text = self.project.source.text(path).map_err(failure)?;
        let text = text.ok_or_else(|| failure(format!("there is no file {path}")))?;
        let (config, stage) = (self.config, Stage::read(&text).unwrap_or_default());
        let obstacle = match stage.is_for_production() {
            false => Some(format!("{path} looks made for development.")),
            true => rung_image::Engine::detect().err().map(|_| {
                format!("This machine cannot build {path}: {}.", rung_image::INSTALL_ENGINE)
            }),
        };
        if let Some(obstacle) = obstacle {
            report.notes.push(obstacle);
            if config.is_runnable() && self.arguments.dockerfile.is_none() {
                report.notes.push(
                    "The app is built from source instead; --dockerfile overrides that.".into(),
                );
                return Ok(None);
            }
        }
        let detected: Table = config.manifest(&report.name).parse().unwrap_or_default();
        let text = self.render(path, &stage, &detected, report);
        let manifest = project::parse(text.as_bytes(), true).map_err(|it| failure(it.message))?;
        report.required.extend(manifest.env_required);
        report.notes.extend(
            manifest
                .env_random
                .keys()
                .map(|it| format!("{it} gets a random value unless --env-file sets it.")),
        );
        report.notes.push("The image runs the repository's settings unchanged. Check debug mode and allowed hosts, and\nthat [volume] dirs lists the directories of all SQLite files and uploads.".into());
        report.notes.extend(config.release.iter().map(|it| {
            format!(
                "Unless the image migrates its database, set [release] command, such as `{it}`."
            )
        }));
        report.notes.extend(
            config
                .workers
                .iter()
                .map(|(name, it)| format!("The app may need [worker.{name}] with `{it}`.")),
        );
        Ok(Some(text))
    }

    /// The image, with the stores, data directories and keys that detection has found.
    fn render(&self, path: &str, stage: &Stage, detected: &Table, report: &mut Report) -> String {
        let (config, quote) = (self.config, |text: &str| Value::from(text));
        let (name, domain) = (quote(&report.name), quote(&config.domain));
        let mut text = format!(
            "name = {name}\ndomain = {domain}\nsandbox = true\n\n[image]\ndockerfile = {}\n",
            quote(path)
        );
        text.extend((!stage.name.is_empty()).then(|| format!("target = {}\n", quote(&stage.name))));
        let mut web = String::from_iter(stage.ports.first().map(|port| format!("port = {port}\n")));
        web.extend(config.sticky.map(|_| "sticky = true\n"));
        text += &format!("\n[web]\n{web}{}\n", rung_compose::HTTPS_REDIRECT);
        let hashed =
            config.static_files.clone().filter(|it| !it.is_site && !it.immutable.is_empty());
        if let Some(mut files) = hashed {
            let source = stage.source_directory.as_ref().unwrap_or(&stage.workdir);
            files.dir = format!("/{}", join(source, &files.dir));
            files.doubt.get_or_insert("their directory in the image is a guess");
            report.notes.push(files.note());
            text += &format!("\n{}\n", files.section());
        }
        report.notes.extend(config.build_secrets.iter().map(|name| {
            format!("Give every build the same {name} with [image] secrets.\nOtherwise, open forms fail after a deploy.")
        }));
        text.extend(
            config.postgres.then_some("\n[db]\nengine = \"postgres\"\nlocale = \"en-US\"\n"),
        );
        text.extend(config.redis.then_some("\n[redis]\n"));
        let mut dirs = BTreeSet::from_iter(stage.volumes.clone());
        for dir in config.volume.iter().chain(&config.uploads).filter(|it| *it != SESSIONS_DIR) {
            match stage.source_directory.as_ref().unwrap_or(&stage.workdir).as_str() {
                "" => report.notes.push(format!("Add the image's path of {dir} to [volume] dirs.")),
                source => drop(dirs.insert(Path::new(source).join(dir).display().to_string())),
            }
        }
        let is_outermost =
            |dir: &&String| dirs.iter().all(|it| it == *dir || !Path::new(dir).starts_with(it));
        let dirs = Vec::from_iter(dirs.iter().filter(is_outermost).cloned());
        text.extend(
            (!dirs.is_empty()).then(|| format!("\n[volume]\ndirs = {}\n", Value::from(dirs))),
        );
        // Plain values describe a build from source.
        let variables = detected.get("env").and_then(Value::as_table).into_iter().flatten();
        // A generated secret would differ from the one that the image was built with.
        let variables = variables.filter(|it| !config.build_secrets.contains(&it.0.as_str()));
        let lines = String::from_iter(
            variables.filter(|it| it.1.is_table()).map(|(name, it)| format!("{name} = {it}\n")),
        );
        text.extend((!lines.is_empty()).then(|| format!("\n[env]\n{lines}")));
        text
    }
}
