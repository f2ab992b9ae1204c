//! `ctl deploy` of one manifest, and the check for required variables.

use std::path::Path;

use rung_bundle::{Manifest, ManifestError, manifest};
use rung_proto::{Code, Failure};

use super::{deploy_app, deploy_env, read_variables, variant};
use crate::args::DeployArguments;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};

pub fn parse(bytes: &[u8], is_image: bool) -> Result<Manifest, ManifestError> {
    match is_image || rung_image::Template::applies_to(bytes) {
        true => rung_image::Template::read(bytes).map(|template| template.manifest),
        false => manifest::read_manifest(bytes),
    }
}

pub async fn run(
    screen: &Screen,
    client: &Client,
    mut arguments: DeployArguments,
) -> Result<Exit, Trouble> {
    refuse_manifest_list(&arguments.folder)?;
    let set = arguments.env_file.as_deref().map(|path| read_variables(screen, path)).transpose()?;
    let (set, is_image) = (set.unwrap_or_default(), arguments.image.is_some());
    let text = variant::select(&arguments.folder, &arguments.variant, is_image)?.rung_toml;
    let manifest = parse(&text, is_image).map_err(Failure::from)?;
    if arguments.variant.environment.is_some() {
        if let Some(app) = arguments.app.as_ref().filter(|it| **it != manifest.name) {
            let failure = Failure::new(Code::Usage, format!("this would not deploy {app}"));
            return Err(failure
                .because(format!("the environment's app is {}", manifest.name))
                .into());
        }
        let apps = client.status().await?.apps;
        arguments.variant.seeds = !apps.iter().any(|it| it.name == manifest.name && it.release > 0);
    }
    let mut missing = manifest.env_required.clone();
    if !missing.is_empty() {
        let stored = deploy_env::stored(client, &manifest).await?;
        missing.retain(|name| !set.contains_key(name) && stored.iter().all(|it| it.name != *name));
    }
    if !missing.is_empty() {
        let what = format!("{} requires {}", manifest.name, missing.join(", "));
        let failure = Failure::new(Code::Usage, what);
        return Err(failure.next("pass the values, which may be empty, with --env-file").into());
    }
    Box::pin(deploy_app(screen, client, arguments, set)).await
}

/// Ignoring the list would deploy only one of the apps that it names.
fn refuse_manifest_list(folder: &Path) -> Result<(), Failure> {
    let path = folder.join("rung-project.toml");
    if !path.is_file() {
        return Ok(());
    }
    Err(Failure::new(Code::Usage, format!("{} is no longer supported", path.display()))
        .because("`ctl deploy` deploys one manifest at a time; nothing was deployed")
        .next(
            "deploy each manifest that it lists, in order, as in `ctl deploy rung.toml`, and \
             delete the file",
        ))
}
