//! Manifests from a Compose file or a Dockerfile. These take precedence over detection.

use std::path::Path;

use rung_compose::{Error, Options, Translation};
use rung_proto::{Code, Failure};
use toml::Table;

use super::config::Config;
use super::project::{Pattern, Project, join};
use super::{MANIFEST, Report, default_name, detect, to_name};
use crate::args::InitArguments;
use crate::commands::deploy::project;

/// `config` is the result of detection, which may have failed.
pub fn read(
    arguments: &InitArguments,
    folder: &Path,
    project: &Project,
    name: &str,
    config: &Config,
) -> Result<Option<Translation>, Failure> {
    if arguments.source || project.source.has(MANIFEST) {
        return Ok(None);
    }
    let remotes = project.text(".git/config");
    let remotes = Pattern::new(r"^\s*url = \S*?([\w.-]+/[\w.-]+?)(?:\.git)?/?$")
        .all(&remotes)
        .flat_map(|it| it.split('/'))
        .map(to_name)
        .collect::<Vec<_>>();
    let relative = |path: &String| {
        let absolute =
            [folder.join(path), path.into()].iter().find_map(|it| it.canonicalize().ok());
        let inside = absolute.as_deref().and_then(|it| it.strip_prefix(folder).ok()?.to_str());
        inside.map_or(path.clone(), |it| join("", it))
    };
    let mut options = Options {
        name: name.to_owned(),
        domain: config.domain.clone(),
        files: arguments.compose.iter().map(relative).collect(),
        profiles: arguments.profile.clone(),
        dockerfile: arguments.dockerfile.as_ref().map(relative),
        repository_names: [remotes, vec![default_name(folder), name.to_owned()]].concat(),
        has_engine: true,
        detected: config.manifest(name).parse().ok().filter(|_| config.is_runnable()),
        variables: project.variables(config.language),
    };
    let mut translation = rung_compose::translate(project.source, &options).map_err(failure)?;
    if translation.as_ref().is_some_and(|it| it.needs_engine)
        && rung_image::Engine::detect().is_err()
    {
        options.has_engine = false;
        translation = rung_compose::translate(project.source, &options).map_err(failure)?;
        let note = format!(
            "This machine cannot build the Dockerfile: {}.\nThen delete the generated files, and run `ctl init` again.",
            rung_image::INSTALL_ENGINE
        );
        translation.iter_mut().for_each(|it| it.notes.insert(0, note.clone()));
    }
    Ok(translation)
}

fn failure(error: Error) -> Failure {
    let next = match error {
        Error::Ambiguous(_) => "choose one with `ctl init --compose FILE`",
        _ => "correct that, choose a file with --compose, or build from source with --source",
    };
    Failure::new(Code::Usage, "the Compose file or Dockerfile cannot be used")
        .because(error)
        .next(next)
}

/// If the main app is built from source, detects it again with the declared stores.
pub fn detect_source(
    translation: &Translation,
    project: &Project,
    domain: &str,
) -> Option<Result<Config, Failure>> {
    let (_, main) = translation.manifests.iter().find(|it| !it.1.contains_key("image"))?;
    let mut config = Config::new(domain);
    (config.postgres, config.redis) = (main.contains_key("db"), main.contains_key("redis"));
    Some(detect(project, config))
}

/// Creates all manifests except the main one, and returns that. It is written last, so that an
/// interrupted `ctl init` can be repeated. `detected` completes an app that is built from source.
pub fn write(
    translation: Translation,
    detected: &str,
    folder: &Path,
    report: &mut Report,
) -> Result<String, Failure> {
    let mut files = std::collections::BTreeMap::new();
    let manifests: Vec<_> = translation.manifests.iter().map(|it| it.0.clone()).collect();
    for (file, mut table) in translation.manifests {
        let is_image = table.contains_key("image");
        if !is_image {
            let declared =
                std::mem::replace(&mut table, detected.parse::<Table>().unwrap_or_default());
            rung_compose::overlay(&mut table, declared);
        }
        let text = rung_compose::render(&table);
        let manifest = project::parse(text.as_bytes(), is_image);
        let manifest = manifest.map_err(|it| {
            failure(Error::Invalid { place: format!("the generated {file}"), reason: it.message })
        })?;
        report.required.extend(manifest.env_required);
        if file != MANIFEST
            && std::fs::read_to_string(folder.join(&file)).is_ok_and(|it| it != text)
        {
            return Err(Failure::new(Code::Usage, format!("{file} exists with other contents"))
                .next("delete or rename it"));
        }
        files.insert(file, text);
    }
    let main = files.remove(MANIFEST).unwrap_or_default();
    if !files.is_empty() {
        files.insert(
            project::FILE_NAME.into(),
            project::Project { manifests, shared: translation.shared }.to_string(),
        );
    }
    for (file, text) in files {
        report.create(folder, &file, &text)?;
    }
    (report.compose_files, report.services) = (translation.files, translation.services);
    report.notes = translation.notes;
    Ok(main)
}
