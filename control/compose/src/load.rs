//! Reads and merges Compose files, following the Compose specification.

use rung_bundle::build::Source;
use rung_bundle::manifest::project::secret_in;
use serde_json::{Map, Value, json};

use crate::error::{Error, Findings, invalid};
use crate::forms::normalize;
use crate::interpolate::{Lookups, Variables, env_file};
use crate::settings::Settings;
use crate::spec::{Document, Service, effective};
use crate::text::{entries, is, items, join, split, string, strings};
use crate::yaml;

const MAX_SERVICES: usize = 64;
/// These bound `include` and `extends`, which may form cycles.
const MAX_READS: usize = 256;
const MAX_DEPTH: usize = 16;

/// What Compose reads.
#[derive(Clone)]
pub struct Input<'a> {
    pub source: &'a dyn Source,
    /// The absolute path of the source.
    pub folder: String,
    /// These take precedence over `.env`.
    pub shell: Variables,
    /// The content of `--env-file`, which replaces `.env`.
    pub env_file: Option<String>,
}

impl Input<'_> {
    pub(crate) fn variables(&self, directory: &str) -> Result<Variables, Error> {
        let (path, text) = match (&self.env_file, join(directory, ".env")) {
            (Some(text), _) => ("--env-file".to_owned(), text.clone()),
            (None, path) => (path.clone(), self.source.text(&path)?.unwrap_or_default()),
        };
        let mut shell = self.shell.clone();
        shell.insert("PWD".to_owned(), self.folder.clone());
        Ok(env_file(&path, &text, &shell, &mut Lookups::default())?
            .into_iter()
            .chain(shell)
            .collect())
    }
}

/// The active services. Paths are relative to the source, `volumes` is keyed by target, and
/// `environment` and the `content` of secrets are complete.
pub struct Project {
    pub name: String,
    pub document: Document,
}

struct Loader<'a> {
    source: &'a dyn Source,
    variables: Variables,
    lookups: Lookups,
    reads: usize,
}

pub fn load(input: &Input, settings: &Settings, findings: &mut Findings) -> Result<Project, Error> {
    let first = settings.files.first().ok_or_else(|| invalid("[compose]", "`files` is empty"))?;
    let (source, directory) = (input.source, split(first).0);
    let mut loader = Loader {
        source,
        variables: input.variables(directory)?,
        lookups: Lookups::default(),
        reads: 0,
    };
    let name = loader.name(&settings.files, &join(&input.folder, directory))?;
    let mut merged = loader.project(&settings.files, 0)?;
    remove_tags(&mut merged);
    let services = merged.as_object_mut().and_then(|all| {
        all.retain(|_, value| !value.is_null());
        all.remove("services")
    });
    let mut document: Document = serde_json::from_value(merged).map_err(|it| invalid(first, it))?;
    let profiles = if settings.profiles.is_empty() {
        loader.variable("COMPOSE_PROFILES").unwrap_or_default()
    } else {
        settings.profiles.join(",")
    };
    let mut granted = Vec::new();
    for (name, keys) in entries(&services.unwrap_or_default()) {
        let mut service: Service =
            serde_json::from_value(keys.clone()).map_err(|it| invalid(name, it))?;
        let is_active =
            |it: &String| profiles.split(',').any(|active| [it, "*"].contains(&active.trim()));
        if service.profiles.is_empty() || service.profiles.iter().any(is_active) {
            loader.complete(&mut service, directory, &input.folder, findings)?;
            granted.extend(service.secrets.iter().map(|it| it.source.clone()));
            document.services.insert(name.clone(), service);
        }
    }
    if !(1..=MAX_SERVICES).contains(&document.services.len()) {
        return Err(invalid(first, format!("a project needs 1 to {MAX_SERVICES} active services")));
    }
    for it in document.secrets.values_mut().chain(document.configs.values_mut()) {
        let file =
            it.file.as_ref().and_then(|path| String::from_utf8(source.read(path).ok()??).ok());
        let variable = it.environment.as_ref().and_then(|name| loader.variable(name));
        it.content = it.content.take().or(file).or(variable);
    }
    for key in effective(&document.unknown, "include name version") {
        findings.refuse("compose", key, "this key is not supported");
    }
    let Lookups { unset, supplied } = loader.lookups;
    unset.iter().for_each(|name| findings.warn(name, "it is not set, and becomes an empty string"));
    let is_from_file =
        |name: &String| !input.shell.contains_key(name) && !is("^(PWD$|COMPOSE_)", name);
    let (path, mut variables) = (join(directory, ".env"), loader.variables.clone());
    variables
        .retain(|it, _| input.env_file.is_none() && supplied.contains_key(it) && is_from_file(it));
    for (name, secret) in document.secrets.iter().filter(|it| granted.contains(it.0)) {
        let is_variable = secret.environment.as_ref().is_some_and(|it| variables.contains_key(it));
        if let Some(file) = secret.file.as_ref().or(is_variable.then_some(&path)) {
            findings.secret_files.entry(file.clone()).or_default().insert(name.clone());
        }
    }
    findings.interpolated = (path, variables);
    findings.declared.inputs = supplied;
    Ok(Project { name, document })
}

impl Loader<'_> {
    fn variable(&mut self, name: &str) -> Option<String> {
        self.lookups.record(name, self.variables.get(name));
        self.variables.get(name).cloned()
    }

    /// Determines `COMPOSE_PROJECT_NAME`, which the files can both set and use.
    fn name(&mut self, files: &[String], directory: &str) -> Result<String, Error> {
        let (key, mut name) = ("COMPOSE_PROJECT_NAME".to_owned(), split(directory).1.to_owned());
        let given = self.variables.get(&key).cloned();
        self.variables.entry(key.clone()).or_insert(name.clone());
        for path in files {
            name = self.read(path, 0)?["name"].as_str().map_or(name, str::to_owned);
        }
        name = given
            .unwrap_or(name)
            .to_lowercase()
            .replace(|it: char| !it.is_ascii_alphanumeric() && !"-_".contains(it), "");
        self.variables.insert(key, name.clone());
        Ok(name)
    }

    fn read(&mut self, path: &str, depth: usize) -> Result<Value, Error> {
        self.reads += 1;
        if self.reads > MAX_READS || depth > MAX_DEPTH {
            return Err(invalid(path, "`extends` or `include` is circular or too deep"));
        }
        let text = self.source.text(path)?.ok_or_else(|| invalid(path, "there is no such file"))?;
        yaml::parse(path, &text, &self.variables, &mut self.lookups)
    }

    fn project(&mut self, files: &[String], depth: usize) -> Result<Value, Error> {
        let (mut all, directory) = (json!({}), files.first().map_or("", |it| split(it).0));
        for path in files {
            let mut document = self.read(path, depth)?;
            for include in items(&document["include"]) {
                let paths = strings(include.get("path").unwrap_or(include));
                let paths: Vec<_> = paths.iter().map(|it| join(directory, it)).collect();
                if paths.is_empty() || entries(include).count() > 1 {
                    return Err(invalid(path, "only `path` is supported in `include`"));
                }
                let outer = self.variables.clone();
                let defaults = join(split(&paths[0]).0, ".env");
                let text = self.source.text(&defaults)?.unwrap_or_default();
                self.variables = env_file(&defaults, &text, &outer, &mut self.lookups)?;
                self.variables.extend(outer.clone());
                merge(&mut all, self.project(&paths, depth + 1)?);
                self.variables = outer;
            }
            let mut services = Map::new();
            for (name, _) in entries(&document["services"]) {
                services
                    .insert(name.clone(), self.service(&document, name, path, directory, depth)?);
            }
            document["services"] = services.into();
            for key in ["configs", "secrets"] {
                let all = document[key].as_object_mut().into_iter().flatten();
                for file in all.filter_map(|it| it.1.get_mut("file")) {
                    *file = join(directory, string(file)).into();
                }
            }
            merge(&mut all, document);
        }
        Ok(all)
    }

    fn service(
        &mut self,
        document: &Value,
        name: &str,
        path: &str,
        directory: &str,
        depth: usize,
    ) -> Result<Value, Error> {
        let raw = document["services"].get(name).filter(|it| it.is_object() || it.is_null());
        let raw = raw.ok_or_else(|| invalid(path, format!("{name} is not a service")))?;
        let (mut own, mut base) = (json!({}), json!({}));
        for (key, value) in
            entries(raw).filter(|it| !it.1.is_null() || is("^(!|command$|entrypoint$)", it.0))
        {
            let malformed = || invalid(path, format!("`{key}` of {name} is malformed"));
            own[key] = normalize(key, value, directory).ok_or_else(malformed)?;
        }
        if let Some(parent) = raw["extends"].as_str().or(raw["extends"]["service"].as_str()) {
            let file = raw["extends"]["file"].as_str().map(|it| join(directory, it));
            let (path, directory) =
                file.as_deref().map_or((path, directory), |it| (it, split(it).0));
            let document = self.read(path, depth + 1)?;
            base = self.service(&document, parent, path, directory, depth + 1)?;
        }
        merge(&mut base, own);
        Ok(base)
    }

    fn complete(
        &mut self,
        service: &mut Service,
        directory: &str,
        folder: &str,
        findings: &mut Findings,
    ) -> Result<(), Error> {
        let mut from_files = Variables::new();
        for file in &service.env_file {
            let text = self.source.text(&file.path)?;
            self.lookups.record(&format!("./{}", file.path), text.as_ref());
            let text = text.or(file.required.filter(|it| !it.0).map(|_| String::new()));
            let text = text.ok_or_else(|| {
                invalid(&file.path, "`env_file` names it, but there is no such file")
            })?;
            let own: Variables = if file.format.as_deref() == Some("raw") {
                let lines = text.lines().map(str::trim_start).filter(|it| !it.starts_with('#'));
                lines
                    .filter_map(|it| it.split_once('='))
                    .map(|it| (it.0.into(), it.1.into()))
                    .collect()
            } else {
                let known = from_files.clone().into_iter().chain(self.variables.clone()).collect();
                env_file(&file.path, &text, &known, &mut self.lookups)?
            };
            for (name, value) in &own {
                let secrets = findings.secret_files.entry(file.path.clone()).or_default();
                secrets.extend(secret_in(name, value).map(|_| name.clone()));
            }
            from_files.extend(own);
        }
        let arguments = service.build.iter_mut().flat_map(|it| &mut it.args);
        for (name, value) in
            service.environment.iter_mut().chain(arguments).filter(|it| it.1.is_none())
        {
            *value = self.variable(name);
        }
        for (name, value) in from_files {
            service.environment.entry(name).or_insert(Some(value));
        }
        if let Some(build) = service.build.as_mut().filter(|it| it.context.is_empty()) {
            build.context = format!("./{directory}");
        }
        for mount in service.volumes.values_mut().filter(|it| it.source.starts_with('/')) {
            if let Ok(inside) = std::path::Path::new(&mount.source).strip_prefix(folder) {
                mount.source = inside.display().to_string();
            }
        }
        Ok(())
    }
}

fn merge(base: &mut Value, new: Value) {
    match (base, new) {
        (Value::Object(base), Value::Object(new)) => {
            base.retain(|key, _| !new.contains_key(&format!("!{key}")));
            for (key, value) in new {
                if ["command", "entrypoint", "test"].contains(&key.as_str()) && !value.is_object()
                    || key.starts_with('/')
                {
                    base.remove(&key);
                }
                merge(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(base), Value::Array(new)) => base.extend(new),
        (Value::Object(_), Value::Null) => {}
        (base, new) => *base = new,
    }
}

fn remove_tags(value: &mut Value) {
    if let Value::Object(map) = value {
        map.retain(|key, _| !key.starts_with('!'));
        map.values_mut().for_each(remove_tags);
    }
}
