//! One service, and what its keys say about its purpose.

use rung_bundle::build::Source;
use serde_json::Value;
use toml::Table;

use crate::dockerfile::{DEVELOPMENT_SERVER, Stage, port};
use crate::interpolate::Variables;
use crate::select::DEVELOPMENT;
use crate::text::{entries, groups, is, items, join, split, string, strings};
use crate::{Error, invalid, mounts};

/// Images of backing services, with their ports. They never get a public route.
const BACKING: [(&str, u16); 14] = [
    ("^(postgres(ql)?|postgis|pgvect.*|timescaledb.*|pgbouncer)$", 5432),
    ("^(redis|valkey|keydb|dragonfly)(-stack.*)?$", 6379),
    ("^rabbitmq$", 5672),
    ("^memcached$", 11211),
    ("^(mysql|mariadb|percona)(-server)?$", 3306),
    ("^mongo(db)?$", 27017),
    ("^minio$", 9000),
    ("^(elastic|open)search$", 9200),
    ("^meilisearch$", 7700),
    ("^clickhouse", 8123),
    ("kafka$", 9092),
    ("zookeeper$", 2181),
    ("^nats$", 4222),
    ("^solr$", 8983),
];
const HOST_NAME: &str = "(HOSTS?|HOSTNAME|SERVERS?|ADDR|ADDRESS|ENDPOINT)(_|$)";

#[derive(Default)]
pub struct Service {
    pub name: String,
    pub keys: Value,
    pub env: Variables,
    /// The keys of `[image]` that say where it comes from.
    pub image: Table,
    pub stage: Option<Stage>,
    /// The text of the configuration files that it mounts.
    pub configuration: String,
}

impl Service {
    pub fn new(source: &dyn Source, name: String, keys: Value) -> Result<Self, Error> {
        let (env, build) = (variables(&keys["environment"]), keys["build"].clone());
        let mut service = Self { name, keys, env, ..Self::default() };
        if build["context"].as_str().is_some_and(|it| !it.contains(':')) {
            service.build(source, &build)?;
        } else if let Some(image) = service.keys["image"].as_str() {
            service.image.insert("reference".into(), image.into());
        }
        service.configuration = mounts::configuration(source, &service);
        Ok(service)
    }

    /// Takes the image from a `build` section.
    pub fn build(&mut self, source: &dyn Source, build: &Value) -> Result<(), Error> {
        let (context, args) = (string(&build["context"]), variables(&build["args"]));
        let path = join(context, build["dockerfile"].as_str().unwrap_or("Dockerfile"));
        let text = source.text(&path)?.ok_or_else(|| invalid(&path, "there is no such file"))?;
        let stage = Stage::read(&text, string(&build["target"]), &args);
        let stage = stage.ok_or_else(|| invalid(&path, "the stage to build is missing"))?;
        let context = if context.is_empty() { "." } else { context };
        let keys =
            [("dockerfile", path.as_str()), ("context", context), ("target", stage.name.as_str())];
        self.image = keys
            .iter()
            .filter(|it| !it.1.is_empty())
            .map(|it| (it.0.into(), it.1.into()))
            .collect();
        self.image.extend((!args.is_empty()).then(|| ("args".into(), args.into())));
        self.stage = Some(stage);
        Ok(())
    }

    pub fn origin(&self, key: &str) -> &str {
        self.image.get(key).and_then(|it| it.as_str()).unwrap_or_default()
    }

    /// The name of the image that it pulls, without registry, owner or tag.
    pub fn image_name(&self) -> &str {
        short_name(self.origin("reference"))
    }

    pub fn backing_port(&self) -> Option<u16> {
        let name = self.stage.as_ref().map_or(self.image_name(), |it| short_name(&it.base));
        BACKING.iter().find(|it| is(it.0, name)).map(|it| it.1)
    }

    pub fn label(&self, pattern: &'static str) -> Option<&str> {
        entries(&self.keys["labels"]).find(|it| is(pattern, it.0)).map(|it| string(it.1))
    }

    pub fn route(&self) -> Option<&str> {
        self.label(r"^traefik\.http\.routers\..*\.rule$")
    }

    /// Whether other machines can reach it under Compose.
    pub fn is_published(&self) -> bool {
        let mut ports = items(&self.keys["ports"]).iter();
        ports.any(|it| !is(r"127\.0\.0\.1|::1\b", &it.to_string())) || self.route().is_some()
    }

    /// The ports that the Compose file states.
    pub fn ports(&self) -> Vec<u16> {
        let listed = items(&self.keys["ports"]).iter().chain(items(&self.keys["expose"]));
        let listed = listed.map(|it| string(it.get("target").unwrap_or(it)));
        self.label(r"loadbalancer\.server\.port$")
            .into_iter()
            .chain(listed)
            .filter_map(port)
            .collect()
    }

    pub fn entrypoint(&self) -> Option<Vec<String>> {
        self.keys["entrypoint"].is_array().then(|| strings(&self.keys["entrypoint"]))
    }

    /// The arguments of the entry point. Setting `entrypoint` discards those of the image.
    pub fn command(&self) -> Vec<String> {
        match &self.stage {
            Some(stage) if self.keys["command"].is_null() && self.entrypoint().is_none() => {
                stage.command.clone()
            }
            _ => strings(&self.keys["command"]),
        }
    }

    pub fn command_line(&self) -> String {
        [self.entrypoint().unwrap_or_default(), self.command()].concat().join(" ")
    }

    pub fn development_sign(&self, source: &dyn Source) -> Option<&'static str> {
        let is_writable_source =
            |it: &Value| it["read_only"] != true && mounts::is_source(source, self, it);
        if is(DEVELOPMENT_SERVER, &self.command_line()) {
            Some("runs a development server")
        } else if ["dockerfile", "target"].iter().any(|it| is(DEVELOPMENT, self.origin(it))) {
            Some("builds a development image")
        } else {
            entries(&self.keys["volumes"])
                .any(|it| is_writable_source(it.1))
                .then_some("mounts its source")
        }
    }

    /// The names by which other services reach it.
    pub fn host_names(&self) -> Vec<&str> {
        let aliases = entries(&self.keys["networks"]).flat_map(|it| items(&it.1["aliases"]));
        let others = aliases.chain([&self.keys["container_name"], &self.keys["hostname"]]);
        others.filter_map(Value::as_str).chain([self.name.as_str()]).collect()
    }

    /// If the value of the variable `name` is or contains its address: the port, or else 0.
    pub fn port_in(&self, name: &str, value: &str) -> Option<u16> {
        let mut found = self.host_names().into_iter().flat_map(|host| value.match_indices(host));
        found.find_map(|(at, host)| {
            let (before, after) = (&value[..at], &value[at + host.len()..]);
            let port = groups(r"^:(\d+)\b", after).and_then(|[port]| port.parse().ok());
            let is_host = is(r"(//|@|(host|server)[= ]| -h ?)$", before)
                || is(r"(^|[^\w./-])$", before) && (port.is_some() || is(HOST_NAME, name));
            (is_host && !is(r"^([\w.@-]|://|:[^/\s]*@)", after)).then_some(port.unwrap_or(0))
        })
    }

    /// Like [`Self::port_in`], for all settings of a caller.
    pub fn port_for(&self, caller: &Self) -> Option<u16> {
        let fixed = [&caller.command_line(), &caller.configuration].map(|it| self.port_in("", it));
        let ports = caller.env.iter().map(|(name, value)| self.port_in(name, value));
        ports.chain(fixed).max().flatten().filter(|_| caller.name != self.name)
    }

    pub fn depends_on(&self, other: &Self) -> bool {
        self.keys["depends_on"].get(&other.name).is_some()
            || strings(&self.keys["links"]).contains(&other.name)
    }
}

fn short_name(image: &str) -> &str {
    split(image).1.split([':', '@']).next().unwrap_or_default()
}

fn variables(map: &Value) -> Variables {
    entries(map)
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect()
}
