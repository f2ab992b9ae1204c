//! Reads and merges Compose files, following the Compose specification.

use rung_bundle::build::Source;
use serde_json::{Map, Value, json};

use crate::interpolate::{Variables, env_file, interpolate};
use crate::text::{MARK, entries, is, items, join, split, string, strings};
use crate::variables::{DOMAIN_NAMES, is_secret};
use crate::{Error, Options, Translation, invalid, yaml};

const MAX_SERVICES: usize = 64;
/// These bound `include` and `extends`, which may form cycles.
const MAX_READS: usize = 256;
const MAX_DEPTH: usize = 16;

struct Loader<'a> {
    source: &'a dyn Source,
    variables: Variables,
    reads: usize,
}

/// Returns the active services of `out.files`. Short forms are expanded, `volumes` is keyed by
/// target, and paths are relative to the repository. Secrets in `.env` are not interpolated.
///
/// # Errors
/// When a file is missing or malformed.
pub fn load(
    source: &dyn Source,
    options: &Options,
    out: &mut Translation,
) -> Result<Map<String, Value>, Error> {
    let Some(first) = out.files.first().cloned() else { return Ok(Map::new()) };
    let mut variables = Variables::from([("PWD".to_owned(), ".".to_owned())]);
    variables.extend(DOMAIN_NAMES.map(|name| (name.to_owned(), options.domain.clone())));
    let mut loader = Loader { source, variables, reads: 0 };
    loader.read_defaults(split(&first).0)?;
    let mut document = loader.project(&out.files, 0)?;
    remove_tags(&mut document);
    if entries(&document["services"]).count() > MAX_SERVICES {
        return Err(invalid(&first, format!("there are more than {MAX_SERVICES} services")));
    }
    for (name, _) in entries(&document["volumes"])
        .filter(|it| !it.1["driver_opts"].is_null() || it.1["external"] == "true")
    {
        out.note(name, "`external` and `driver_opts` are not honored, so this volume starts empty");
    }
    let mut services = Map::new();
    for (name, service) in entries(&document["services"]) {
        let (mut service, profiles) = (service.clone(), strings(&service["profiles"]));
        if !profiles.is_empty() && !profiles.iter().any(|it| options.profiles.contains(it)) {
            out.services.insert(name.clone(), format!("skipped without --profile {}", profiles[0]));
            continue;
        }
        if service["build"].is_object() && service["build"]["context"].is_null() {
            service["build"]["context"] = split(&first).0.into();
        }
        for config in items(&service["configs"].take()) {
            let key = config.as_str().unwrap_or(string(&config["source"]));
            let target = join("/", config["target"].as_str().unwrap_or(key));
            match document["configs"][key]["file"].as_str() {
                Some(file) => merge(
                    &mut service["volumes"],
                    json!({ target: { "path": file, "read_only": true } }),
                ),
                None => {
                    out.note(name, format!("the config {key} is not honored; put it in a file"))
                }
            }
        }
        service["environment"] = loader.environment(name, &service, out)?;
        services.insert(name.clone(), service);
    }
    Ok(services)
}

impl Loader<'_> {
    fn read_defaults(&mut self, directory: &str) -> Result<(), Error> {
        let path = join(directory, ".env");
        let text = self.source.text(&path)?.unwrap_or_default();
        for (name, value) in env_file(&path, &text, &self.variables, is_secret)? {
            self.variables.entry(name).or_insert(value);
        }
        Ok(())
    }

    fn read(&mut self, path: &str, depth: usize) -> Result<Value, Error> {
        self.reads += 1;
        if self.reads > MAX_READS || depth > MAX_DEPTH {
            return Err(invalid(path, "`extends` or `include` is circular or too deep"));
        }
        let text = self.source.text(path)?.ok_or_else(|| invalid(path, "there is no such file"))?;
        yaml::parse(path, &text, &self.variables)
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
                self.read_defaults(split(&paths[0]).0)?;
                merge(&mut all, self.project(&paths, depth + 1)?);
                self.variables = outer;
            }
            let mut services = Map::new();
            for (name, _) in entries(&document["services"]) {
                services
                    .insert(name.clone(), self.service(&document, name, path, directory, depth)?);
            }
            document["services"] = services.into();
            let configs = document["configs"].as_object_mut().into_iter().flatten();
            for file in configs.filter_map(|it| it.1.get_mut("file")) {
                *file = join(directory, string(file)).into();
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
        for (key, value) in entries(raw) {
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

    fn environment(
        &self,
        name: &str,
        service: &Value,
        out: &mut Translation,
    ) -> Result<Value, Error> {
        let mut all = Variables::new();
        for file in items(&service["env_file"]) {
            let mut path = string(&file["path"]).to_owned();
            if !self.source.has(&path) && file["required"] != "false" {
                out.note(name, format!("{path} is missing. Pass its variables with --env-file"));
                let examples = ["example", "sample", "template"].map(|it| format!("{path}.{it}"));
                path = examples.into_iter().find(|it| self.source.has(it)).unwrap_or(path);
            }
            let text = self.source.text(&path)?.unwrap_or_default();
            let known = all.clone().into_iter().chain(self.variables.clone()).collect();
            all.extend(env_file(&path, &text, &known, |_, _| false)?);
        }
        for (key, value) in entries(&service["environment"]) {
            let inherited = || interpolate(&format!("${key}"), &self.variables).unwrap_or_default();
            all.insert(key.clone(), value.as_str().map_or_else(inherited, str::to_owned));
        }
        Ok(json!(all))
    }
}

/// The long form of a key of a service, or `None` if it is malformed.
fn normalize(key: &str, value: &Value, directory: &str) -> Option<Value> {
    let list = items(value).iter();
    Some(match (key, value) {
        ("environment" | "labels" | "args" | "depends_on" | "networks", Value::Array(_)) => {
            let pair = |it: &str| match it.split_once('=') {
                Some((name, value)) => (name.to_owned(), Value::from(value)),
                None => (it.to_owned(), Value::Null),
            };
            list.map(|it| it.as_str().map(pair)).collect::<Option<Value>>()?
        }
        ("environment" | "depends_on", Value::String(_)) | ("build", Value::Array(_)) => {
            return None;
        }
        ("command" | "entrypoint", Value::String(line)) => shlex::split(line)?.into(),
        ("test", Value::String(line)) => json!(["CMD-SHELL", line]),
        ("context", Value::String(path)) if !path.contains(':') => join(directory, path).into(),
        ("build", Value::String(_)) => {
            json!({ "context": normalize("context", value, directory)? })
        }
        ("build" | "healthcheck", Value::Object(keys)) => {
            let keys = keys.iter().map(|(key, it)| Some((key, normalize(key, it, directory)?)));
            keys.collect::<Option<Value>>()?
        }
        ("env_file", _) => {
            let path = |it: &Value| join(directory, string(it.get("path").unwrap_or(it)));
            list.map(|it| json!({ "path": path(it), "required": it["required"] })).collect()
        }
        ("volumes", _) => list
            .filter(|it| it["type"] != "tmpfs")
            .map(|it| mount(it, directory))
            .collect::<Option<Value>>()?,
        _ => value.clone(),
    })
}

/// A mount has either the `path` of a bind mount or the `name` of a volume.
fn mount(value: &Value, directory: &str) -> Option<(String, Value)> {
    let (source, target, read_only) = match string(value).split(':').collect::<Vec<_>>()[..] {
        [""] => (string(&value["source"]), value["target"].as_str()?, value["read_only"] == "true"),
        [target] => ("", target, false),
        [source, target] => (source, target, false),
        [source, target, mode] => (source, target, is(r"\bro\b", mode)),
        _ => return None,
    };
    let is_bind = source.starts_with(['.', '/', '~', MARK]) || value["type"] == "bind";
    let path = is_bind.then(|| join(if source.starts_with('~') { "" } else { directory }, source));
    let name = (!is_bind).then_some(source);
    Some((join("/", target), json!({ "path": path, "name": name, "read_only": read_only })))
}

fn merge(base: &mut Value, new: Value) {
    match (base, new) {
        (Value::Object(base), Value::Object(new)) => {
            base.retain(|key, _| !new.contains_key(&format!("!{key}")));
            for (key, value) in new {
                if ["command", "entrypoint", "test"].contains(&key.as_str()) {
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
