//! Selects the manifest of a deploy, and derives that of a staging app or a preview from it.

use std::path::{Path, PathBuf};

use rung_bundle::build::{Folder, Source};
use rung_bundle::manifest::FILE_NAME;
use rung_bundle::{Manifest, ManifestError};
use rung_proto::{Code, Failure};
use toml::{Table, Value};

use super::environment::Environment;
use crate::args::Variant;

pub struct Selected {
    pub folder: PathBuf,
    /// The content of the bundle's `rung.toml`.
    pub rung_toml: Vec<u8>,
    /// The changes that the user did not specify.
    pub notes: Vec<String>,
    /// See [`rung_api::DataGuard::original`].
    pub original: Option<String>,
}

/// The folder as the builder will see it.
impl Source for Selected {
    fn read(&self, path: &str) -> std::io::Result<Option<Vec<u8>>> {
        match path {
            FILE_NAME => Ok(Some(self.rung_toml.clone())),
            _ => Folder(&self.folder).read(path),
        }
    }

    fn has(&self, path: &str) -> bool {
        path == FILE_NAME || Folder(&self.folder).has(path)
    }

    fn list(&self, directory: &str) -> Vec<String> {
        Folder(&self.folder).list(directory)
    }
}

/// `path` is the app's folder, or a manifest in it.
pub fn select(path: &Path, variant: &Variant, is_image: bool) -> Result<Selected, Failure> {
    let (folder, mut rung_toml) = if path.is_file() {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        (parent.unwrap_or(Path::new(".")), crate::files::read_bytes(path)?)
    } else if !path.exists() && path.extension().is_some_and(|it| it == "toml") {
        return Err(Failure::new(Code::Usage, format!("there is no file {}", path.display())));
    } else {
        (path, rung_bundle::pack::manifest_file(path)?)
    };
    let parse = |bytes: &[u8]| super::project::parse(bytes, is_image);
    let mut original = parse(&rung_toml).map_err(|error| invalid(path, error))?;
    let table = rung_bundle::text::decode(&rung_toml).ok().and_then(|text| text.parse().ok());
    let written: Table = table.ok_or_else(|| usage("the manifest is not TOML"))?;
    let (mut table, mut variant, mut notes) = (written.clone(), variant.clone(), Vec::new());
    let derived =
        |table: &Table| parse(table.to_string().as_bytes()).map_err(|error| usage(error.message));
    let environment = Environment::take(&mut table, &original.name, &mut variant)?;
    if let Some(environment) = &environment {
        mark_main_database(&mut table, &original);
        environment.apply(&mut table);
        original = derived(&table)?;
        environment.add_choices(&original, &mut variant);
    }
    if let Some(name) = &variant.name {
        notes = rename(&mut table, &original, name, &variant.domain)?;
        // What it specifies itself replaces what the new name implies.
        environment.iter().for_each(|it| it.reapply(&mut table));
        relink(&mut table, &original, name, &variant.service)?;
        reattach(&mut table, &original, &variant)?;
    }
    environment.iter().filter(|_| variant.seeds).for_each(|it| it.seed(&mut table));
    table.extend(variant.expires.clone().map(|time| ("expires".to_owned(), time.into())));
    let folder =
        super::workspace::relocate(&mut table, folder)?.unwrap_or_else(|| folder.to_owned());
    if table != written {
        mark_main_database(&mut table, &original);
        derived(&table)?;
        rung_toml = table.to_string().into_bytes();
    }
    let original = (variant.name.is_some() && !variant.share_stores).then_some(original.name);
    Ok(Selected { folder, rung_toml, notes, original })
}

/// TOML omits the header of a table that has only further tables.
fn mark_main_database(table: &mut Table, manifest: &Manifest) {
    if let Some((db, own)) = section(table, "db").zip(manifest.db) {
        let has_only_further = !db.is_empty() && db.values().all(Value::is_table);
        db.extend(has_only_further.then(|| ("replicas".to_owned(), own.replicas.into())));
    }
}

fn invalid(path: &Path, error: ManifestError) -> Failure {
    let mut failure = Failure::from(error);
    if path.is_file() {
        for text in [&mut failure.why, &mut failure.next] {
            *text = text.replacen("rung.toml", &path.to_string_lossy(), 1);
        }
    }
    failure
}

fn usage(why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Usage, "the app cannot be deployed with these options").because(why)
}

fn section<'a>(table: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    table.get_mut(name)?.as_table_mut()
}

/// Replaces what identifies the original app, and describes the implied changes.
fn rename(
    table: &mut Table,
    original: &Manifest,
    name: &str,
    domains: &[String],
) -> Result<Vec<String>, Failure> {
    if name == original.name {
        return Err(usage(format!("{name} is the manifest's own name")).next("omit --as"));
    }
    table.insert("name".to_owned(), name.into());
    if let Some(db) = section(table, "db").filter(|_| original.db_login_is_owner) {
        db.insert("login".to_owned(), name.into());
    }
    let mut notes = Vec::new();
    if let Some(domain) = domains.first() {
        table.insert("domain".to_owned(), domains.to_vec().into());
        for (variable, value) in section(table, "env").into_iter().flatten() {
            let Value::String(text) = value else { continue };
            let replaced = replace_hosts(text, &original.hosts(), domain);
            if replaced != *text {
                notes.push(format!("[env] {variable} names {domain} instead"));
                *text = replaced;
            }
        }
    } else if !original.domain.is_empty() {
        return Err(usage(format!("{} is the domain of {}", original.domain, original.name))
            .next(format!("give {name} its own with --domain")));
    }
    let Some(files) = section(table, "files") else { return Ok(notes) };
    if files.remove("bucket").is_some() {
        notes.push(format!("[files] bucket is {name}; create it on the S3 service"));
    }
    if files.remove("domain").is_some() {
        let host = domains.first().map(|domain| format!("files.{domain}"));
        notes.push(format!("[files] domain is {}", host.as_deref().unwrap_or("omitted")));
        files.extend(host.map(|host| ("domain".to_owned(), Value::from(host))));
    }
    Ok(notes)
}

/// Replaces whole host names only: subdomains and mail addresses belong to other systems.
fn replace_hosts(text: &str, hosts: &[String], new: &str) -> String {
    let is_separator = |c: char| !(c.is_ascii_alphanumeric() || "-._@".contains(c));
    let words = text.split_inclusive(is_separator).flat_map(|part| {
        let word = part.trim_end_matches(is_separator);
        let is_host = hosts.iter().any(|host| host.eq_ignore_ascii_case(word));
        [if is_host { new } else { word }, &part[word.len()..]]
    });
    words.collect()
}

/// Requires a choice for each attached store, because it holds the data of production.
fn reattach(table: &mut Table, original: &Manifest, variant: &Variant) -> Result<(), Failure> {
    let mut open = Vec::from_iter(original.linked_stores().filter(|it| it.is_attached()));
    for choice in &variant.attach {
        let (name, app) = choice.split_once('=').unwrap_or_default();
        let found = open.extract_if(.., |it| it.section == name).next();
        let target = found.and_then(|_| name.split('.').try_fold(&mut *table, section));
        let unknown = || usage(format!("{choice:?} is not SECTION=APP for a section with `of`"));
        target.ok_or_else(unknown)?.insert("of".to_owned(), app.into());
    }
    let Some(shared) = open.first().filter(|_| !variant.share_stores) else { return Ok(()) };
    let (section, owner) = (shared.section, &shared.owner);
    Err(usage(format!("its [{section}] would be the store of {owner}, as for {}", original.name))
        .next(format!("add --attach {section}=OTHER, or --share-stores")))
}

/// Requires a choice for each service, because one may hold the original's data.
fn relink(
    table: &mut Table,
    original: &Manifest,
    name: &str,
    choices: &[String],
) -> Result<(), Failure> {
    let mut links = Table::new();
    for choice in choices {
        let is_known = |pair: &(&str, &str)| original.links().any(|(known, _)| known == pair.0);
        let Some((variable, app)) = choice.split_once('=').filter(is_known) else {
            return Err(usage(format!(
                "{choice:?} is not VARIABLE=APP for an entry of [services]"
            )));
        };
        links.insert(variable.to_owned(), app.into());
    }
    for (variable, link) in original.links() {
        let app = &link.app;
        if *app == original.name {
            links.entry(variable.as_str()).or_insert_with(|| name.into());
        } else if !links.contains_key(variable) {
            return Err(usage(format!(
                "{name} would share the service {app} with {}",
                original.name
            ))
            .next(format!("add --service {variable}=OTHER, or {variable}={app} to share it")));
        }
    }
    if let Some(services) = section(table, "services") {
        *services = links;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = "\u{feff}name = 'shop'\r\ndomain = ['a.test', 'b.test']\r\n\
        [web]\ncommand = 'x'\n[services]\nSQL = 'mysql'\n\
        [files]\nendpoint = 'https://s3.test'\nbucket = 'uploads'\n\
        [env]\nHOSTS = 'https://a.test/é,www.b.test api.a.test me@a.test'";

    fn derive(name: &str, domains: &str, services: &str) -> Result<Manifest, Failure> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("rung.toml"), SHOP).unwrap();
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let (name, expires) = (Some(name.to_owned()), Some("7d".to_owned()));
        let (domain, service) = (list(domains), list(services));
        let variant = Variant { name, domain, service, expires, ..Variant::default() };
        Ok(rung_bundle::manifest::read_manifest(
            &select(folder.path(), &variant, false)?.rung_toml,
        )?)
    }

    #[test]
    fn an_environment_overrides_the_rest_and_seeds_a_new_app() {
        let text = format!(
            "{SHOP}\nKEY = {{ random = 32 }}\n[release]\ncommand = 'a; b'\n[cron.mail]\nschedule = '@daily'\ncommand = 'x'\n\
             [environment.qa]\ndomain = 'qa.test'\nseed = 'c'\ncron = false\nweb.instances = 3\n\
             services.SQL = 'qa-sql'\nfiles.bucket = 'qa-uploads'\nenv.KEY = false"
        );
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("rung.toml"), text).unwrap();
        let read = |environment: Option<&str>, seeds| {
            let variant = Variant {
                environment: environment.map(str::to_owned),
                seeds,
                ..Variant::default()
            };
            select(folder.path(), &variant, false)
                .map(|it| rung_bundle::manifest::read_manifest(&it.rung_toml).unwrap())
        };
        let qa = read(Some("qa"), true).unwrap();
        assert_eq!(
            (&*qa.name, &*qa.domain, &*qa.web.command, qa.cron.len()),
            ("shop-qa", "qa.test", "x", 0)
        );
        assert_eq!((qa.release_command(), &*qa.env["KEY"]), (Some("(a; b) && (c)"), "false"));
        assert_eq!(qa.services.unwrap()["SQL"].app, "qa-sql");
        assert_eq!(qa.bucket.unwrap().external.unwrap().bucket.as_deref(), Some("qa-uploads"));
        assert_eq!(read(Some("qa"), false).unwrap().release_command(), Some("a; b"));
        assert_eq!(read(None, true).unwrap().cron.len(), 1);
        assert!(read(Some("dev"), false).unwrap_err().what.contains("[environment.dev]"));
    }

    #[test]
    fn a_variant_shares_nothing_with_the_original_implicitly() {
        let manifest = derive("pr", "pr.test", "SQL=other").unwrap();
        assert_eq!(manifest.hosts(), ["pr.test", "www.pr.test"]);
        assert_eq!(manifest.env["HOSTS"], "https://pr.test/é,pr.test api.a.test me@a.test");
        assert_eq!(manifest.ttl_ms, Some(7 * 86_400_000));
        assert_eq!(manifest.services.unwrap()["SQL"].app, "other");
        assert_eq!(manifest.bucket.unwrap().external.unwrap().bucket, None);
        for (name, domains, services, cause) in [
            ("pr", "", "SQL=other", "the domain of shop"),
            ("pr", "pr.test", "", "would share"),
            ("pr", "pr.test", "SLQ=other", "VARIABLE=APP"),
            ("shop", "pr.test", "SQL=other", "own name"),
            ("pr'\n[db]", "pr.test", "SQL=other", "a name must"),
        ] {
            let failure = derive(name, domains, services).unwrap_err();
            assert!(failure.why.contains(cause), "{failure}");
        }
    }
}
