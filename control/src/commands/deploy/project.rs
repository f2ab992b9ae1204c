//! `ctl deploy` of a directory with several manifests, and the check for required variables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use rung_bundle::{Manifest, ManifestError, manifest};
use rung_proto::{Code, Failure};

use super::{deploy_app, deploy_env, read_variables, variant};
use crate::args::DeployArguments;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::{contexts, env_file, files};

pub const FILE_NAME: &str = "rung-project.toml";

type Variables = BTreeMap<String, String>;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Project {
    pub manifests: Vec<String>,
    #[serde(default)]
    pub shared: BTreeSet<String>,
}

struct App {
    path: PathBuf,
    manifest: Manifest,
    /// The names of the variables that the cluster has.
    stored: Vec<String>,
}

pub fn parse(bytes: &[u8], is_image: bool) -> Result<Manifest, ManifestError> {
    match is_image || rung_image::Template::applies_to(bytes) {
        true => rung_image::Template::read(bytes).map(|template| template.manifest),
        false => manifest::read_manifest(bytes),
    }
}

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: DeployArguments,
) -> Result<Exit, Trouble> {
    let (paths, shared) = read(&arguments)?;
    let set = arguments.env_file.as_deref().map(|path| read_variables(screen, path)).transpose()?;
    let (mut set, mut apps) = (set.unwrap_or_default(), Vec::<App>::new());
    for path in paths {
        let text = variant::select(&path, &arguments.variant, arguments.image.is_some())?.rung_toml;
        let manifest = parse(&text, arguments.image.is_some()).map_err(Failure::from)?;
        let mut stored = Vec::<String>::new();
        if !shared.is_empty() || !manifest.env_required.is_empty() {
            stored
                .extend(deploy_env::stored(client, &manifest).await?.into_iter().map(|it| it.name));
        }
        let mut missing = manifest.env_required.clone();
        missing.retain(|name| !set.contains_key(name) && !stored.contains(name));
        if !missing.is_empty() {
            let failure = Failure::new(
                Code::Usage,
                format!("{} requires {}", manifest.name, missing.join(", ")),
            );
            return Err(failure
                .next("pass the values, which may be empty, with --env-file")
                .into());
        }
        apps.push(App { path, manifest, stored });
    }
    let pending = share(client, &apps, &shared, &mut set).await?;
    for app in &apps {
        let is_main = apps.len() == 1 || app.path == arguments.folder.join(manifest::FILE_NAME);
        let mut own = set.clone();
        own.retain(|name, _| app.names(name) || is_main && !apps.iter().any(|it| it.names(name)));
        let arguments = DeployArguments { folder: app.path.clone(), ..arguments.clone() };
        match Box::pin(deploy_app(screen, client, arguments, own)).await? {
            Exit::Done => {}
            exit => return Ok(exit),
        }
    }
    // After a dry run, an app of a partly deployed project still lacks the secrets.
    let pending = pending.filter(|_| !arguments.options.dry_run);
    if let Some(path) = pending.filter(|it| it.exists() && std::fs::remove_file(it).is_err()) {
        screen.note(&format!("warning: delete {}, which holds secrets", path.display()));
    }
    Ok(Exit::Done)
}

impl App {
    fn names(&self, name: &String) -> bool {
        let Manifest { env, env_refs, env_random, env_required, .. } = &self.manifest;
        env.contains_key(name)
            || env_refs.contains_key(name)
            || env_random.contains_key(name)
            || env_required.contains(name)
    }
}

/// The manifests to deploy, and the names of their shared secrets.
fn read(arguments: &DeployArguments) -> Result<(Vec<PathBuf>, BTreeSet<String>), Failure> {
    let DeployArguments { folder, variant, image, options, .. } = arguments;
    let path = folder.join(FILE_NAME);
    if !path.is_file() {
        return Ok((vec![folder.clone()], BTreeSet::new()));
    }
    let invalid = |why: &str| {
        Failure::new(Code::Usage, format!("{} cannot be deployed", path.display())).because(why)
    };
    if variant.name.is_some() || image.is_some() || options.if_index.is_some() {
        return Err(invalid("--as, --image and --if-index apply to one app")
            .next("name its manifest, as in `ctl deploy rung.toml`"));
    }
    let project: Project =
        toml::from_str(&files::read_text(&path)?).map_err(|it| invalid(it.message()))?;
    if !project.manifests.iter().any(|it| it == manifest::FILE_NAME) {
        return Err(invalid("`manifests` does not list rung.toml"));
    }
    Ok((project.manifests.iter().map(|it| folder.join(it)).collect(), project.shared))
}

/// Adds the shared secrets that some app lacks. The cluster never reveals a secret, so they are
/// stored on this machine until every app has them. Returns the path of that file.
async fn share(
    client: &Client,
    apps: &[App],
    shared: &BTreeSet<String>,
    set: &mut Variables,
) -> Result<Option<PathBuf>, Trouble> {
    let Some(first) = apps.first().filter(|_| !shared.is_empty()) else { return Ok(None) };
    let cluster = client.status().await?.cluster.id;
    let path = contexts::path()
        .map(|it| it.with_file_name(format!("{cluster}-{}.env", first.manifest.name)));
    let saved = path.as_deref().filter(|it| it.exists()).map(|it| env_file::read(it, &[]));
    let mut saved = saved.transpose()?.unwrap_or_default().set;
    for name in shared {
        let mut lacking = apps.iter().filter(|it| !it.stored.contains(name));
        let length = lacking.find_map(|it| it.manifest.env_random.get(name));
        let Some(length) = length.filter(|_| !set.contains_key(name)) else { continue };
        if !saved.contains_key(name) {
            let Some(path) =
                path.as_ref().filter(|_| apps.iter().all(|it| !it.stored.contains(name)))
            else {
                let failure = Failure::new(
                    Code::Usage,
                    format!("the shared secret {name} cannot be generated"),
                );
                let why = "another app already has a value, or there is no home directory";
                return Err(failure
                    .because(why)
                    .next(format!(
                        "pass it with --env-file; `ctl run APP -- printenv {name}` prints it"
                    ))
                    .into());
            };
            saved.insert(name.clone(), deploy_env::generate(*length)?);
            let lines = saved.iter().map(|(name, value)| format!("{name}={value}\n"));
            contexts::write_private(path, &lines.collect::<String>())?;
        }
        set.insert(name.clone(), saved[name].clone());
    }
    Ok(path)
}
