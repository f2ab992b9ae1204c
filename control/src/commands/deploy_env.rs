//! The variables that a deploy sets: those of `--env-file`, and generated secrets.

use std::collections::BTreeMap;
use std::path::Path;

use ring::rand::{SecureRandom, SystemRandom};
use rung_api::EnvName;
use rung_api::endpoints::ListEnv;
use rung_bundle::Manifest;
use rung_proto::{Code, Failure};

use crate::client::Client;
use crate::output::{Screen, Trouble};
use crate::render::text::clean;

/// Variables that `.env` files often set for development, and that Rung sets for each instance.
pub const SKIPPED_VARIABLES: &[&str] = &["PORT", "HOST"];

type Variables = BTreeMap<String, String>;

/// Warns about the file's variables, and adds the random ones that the app does not have yet.
pub async fn complete(
    screen: &Screen,
    client: &Client,
    manifest: &Manifest,
    mut set: Variables,
) -> Result<Variables, Trouble> {
    for (problem, names) in [
        ("overrides [env] in rung.toml", overriding(manifest, &set)),
        ("has development values", for_development(&set)),
    ] {
        if !names.is_empty() {
            screen.note(&format!(
                "warning: --env-file {problem}. To undo that, remove them from the file and run \
                 `ctl env rm {} {}`",
                manifest.name,
                names.join(" ")
            ));
        }
    }
    if manifest.env_random.keys().all(|name| set.contains_key(name)) {
        return Ok(set);
    }
    let stored = stored(client, manifest).await?;
    for (name, length) in &manifest.env_random {
        if !set.contains_key(name) && stored.iter().all(|it| it.name != *name) {
            set.insert(name.clone(), generate(*length)?);
            screen.note(&format!("{name} is not set, so it gets a random value"));
        }
    }
    Ok(set)
}

/// Letters and digits, which are valid in URLs and in both alphabets of Base64.
pub fn generate(length: u8) -> Result<String, Trouble> {
    let (mut secret, mut bytes) = (String::new(), [0; 256]);
    while secret.len() < usize::from(length) {
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|error| Trouble::internal("cannot generate a secret", error))?;
        secret.extend(bytes.into_iter().filter(u8::is_ascii_alphanumeric).map(char::from));
    }
    secret.truncate(usize::from(length));
    Ok(secret)
}

pub async fn stored(client: &Client, manifest: &Manifest) -> Result<Vec<EnvName>, Failure> {
    match client.fetch(ListEnv::new(&manifest.name)).await {
        Err(failure) if failure.code == Code::NotFound => Ok(Vec::new()),
        result => result,
    }
}

/// The part of the release check that precedes the build: variables that the pages need.
pub async fn check_public(
    screen: &Screen,
    client: &Client,
    folder: &Path,
    manifest: &Manifest,
    set: &Variables,
) -> Result<(), Failure> {
    let mode = manifest.release.as_ref().and_then(|task| task.check);
    if mode == Some(false) || !folder.join("package.json").is_file() {
        return Ok(());
    }
    let mut names = super::init::public_variables::required_in(folder);
    let command = manifest.build.as_ref().and_then(|it| it.command.as_deref()).unwrap_or_default();
    names.retain(|name| {
        !(manifest.env.contains_key(name)
            || manifest.env_refs.contains_key(name)
            || manifest.env_random.contains_key(name)
            || set.contains_key(name)
            || command.contains(&format!("{name}=")))
    });
    if !names.is_empty() {
        let stored = stored(client, manifest).await?;
        names.retain(|name| stored.iter().all(|it| it.name != *name));
    }
    if names.is_empty() {
        return Ok(());
    }
    let names = super::init::some_of(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let problem = format!("the pages read variables that are not set: {}", clean(&names));
    let fix = "set them in [env] or with --env-file; set an optional one to \"\"";
    if mode == Some(true) {
        let why = "the build would succeed, and the pages would fail in the browser";
        return Err(Failure::new(Code::Usage, problem).because(why).next(fix));
    }
    screen.note(&format!("warning: {problem}\n  fix: {fix}"));
    Ok(())
}

fn overriding<'a>(manifest: &Manifest, set: &'a Variables) -> Vec<&'a str> {
    let differs = |(name, value): &(&String, &String)| {
        manifest.env.get(*name).is_some_and(|own| own != *value)
            || manifest.env_refs.get(*name).is_some_and(|own| own.from != **name)
    };
    set.iter().filter(differs).map(|(name, _)| name.as_str()).collect()
}

/// The variables that select a development mode, or a server on the developer's machine.
pub fn for_development(set: &Variables) -> Vec<&str> {
    let is_for_development = |(name, value): &(&String, &String)| {
        let value = value.to_ascii_lowercase();
        let has = |words: &[&str]| value.split(['/', ':', '@']).any(|it| words.contains(&it));
        match name.rsplit('_').next() {
            Some("ENV" | "ENVIRONMENT") => has(&["dev", "development", "local", "test"]),
            Some("DEBUG") => has(&["1", "true", "on", "yes"]),
            _ => has(&["localhost", "127.0.0.1"]),
        }
    };
    set.iter().filter(is_for_development).map(|(name, _)| name.as_str()).collect()
}
