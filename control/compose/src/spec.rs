//! The Compose specification, in its long forms. Each type collects the keys that it does not know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::text::groups;

pub type Map<T> = BTreeMap<String, T>;

/// Declares a mapping whose keys are all optional.
macro_rules! mappings {
    ($($name:ident { $($key:ident: $kind:ty),* })*) => {$(
        #[derive(Clone, Default, Deserialize, Serialize)]
        #[serde(default)]
        pub struct $name {
            $(pub $key: $kind,)*
            #[allow(dead_code, reason = "the other keys of some mappings have no effect")]
            #[serde(flatten, skip_serializing)]
            pub unknown: Map<Value>,
        }
    )*};
}

mappings! {
    Document {
        services: Map<Service>, volumes: Map<Option<Resource>>, networks: Map<Option<Resource>>,
        secrets: Map<Resource>, configs: Map<Resource>
    }
    Resource {
        file: Option<String>, content: Option<String>, environment: Option<String>,
        name: Option<String>, driver: Option<String>, internal: Flag
    }
    Service {
        image: Option<String>, build: Option<Build>, profiles: Vec<String>,
        command: Option<Vec<String>>, entrypoint: Option<Vec<String>>,
        environment: Map<Option<String>>, env_file: Vec<EnvFile>,
        user: Option<String>, working_dir: Option<String>, healthcheck: Healthcheck,
        depends_on: Map<Option<Dependency>>, restart: Option<String>,
        stop_signal: Option<String>, stop_grace_period: Option<Millis>,
        ports: Vec<Port>, networks: Map<Option<Attachment>>, links: Vec<String>,
        hostname: Option<String>, container_name: Option<String>, extra_hosts: Vec<String>,
        volumes: Map<Mount>, tmpfs: Vec<String>, shm_size: Option<Size>,
        secrets: Vec<Grant>, configs: Vec<Grant>,
        deploy: Deploy, scale: Option<Number>,
        mem_limit: Option<Size>, cpus: Option<Number>, pids_limit: Option<Number>,
        cap_add: Vec<String>, cap_drop: Vec<String>, security_opt: Vec<String>,
        sysctls: Map<String>, ulimits: Map<Ulimit>, labels: Map<Option<String>>,
        read_only: Flag, init: Flag, stdin_open: Flag, tty: Flag
    }
    Build {
        context: String, dockerfile: Option<String>, target: Option<String>,
        args: Map<Option<String>>, secrets: Vec<Grant>, ssh: Vec<String>
    }
    EnvFile { path: String, required: Option<Flag>, format: Option<String> }
    Healthcheck {
        test: Option<Vec<String>>, disable: Flag, retries: Option<Number>,
        interval: Option<Millis>, timeout: Option<Millis>, start_period: Option<Millis>
    }
    Dependency { condition: String, required: Option<Flag> }
    Port { target: String, published: String, host_ip: String, protocol: String }
    Attachment { aliases: Vec<String> }
    Mount { r#type: String, source: String, read_only: Flag, volume: MountOptions, tmpfs: MountOptions }
    MountOptions { nocopy: Flag, subpath: String, size: Option<Size> }
    Grant { source: String, target: Option<String>, uid: Option<Number>, gid: Option<Number>, mode: Option<String> }
    Deploy { replicas: Option<Number>, resources: Resources }
    Resources { limits: Limits, reservations: Limits }
    Limits { memory: Option<Size>, cpus: Option<Number>, pids: Option<Number> }
    Ulimit { soft: Option<Number> }
}

/// Declares a scalar. All are strings at first, because any can be interpolated.
macro_rules! scalar {
    ($name:ident($kind:ty), $what:literal, $parse:expr) => {
        #[derive(Clone, Copy, Default, Deserialize, Serialize)]
        #[serde(try_from = "String")]
        pub struct $name(pub $kind);

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                let parse: fn(&str) -> Option<$kind> = $parse;
                parse(&text).map(Self).ok_or_else(|| format!("{text:?} is not {}", $what))
            }
        }
    };
}

scalar!(Number(f64), "a number", |text| text.parse().ok());
scalar!(Flag(bool), "true or false", |text| {
    groups("^(?:(true|y|yes|on)|false|n|no|off)$", text).map(|[yes]| !yes.is_empty())
});
scalar!(Size(u64), "a size", |text| {
    let [number, unit] = groups(r"^([\d.]+) ?([kmgt]?)i?b?$", text)?;
    let power = " kmgt".find(&unit.to_lowercase())?;
    Some((number.parse::<f64>().ok()? * 1024_f64.powi(power as i32)) as u64)
});
scalar!(Millis(u64), "a duration", |mut text| {
    let (units, mut sum) = ([("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 36e5)], 0.0);
    while !matches!(text, "" | "0") {
        let [number, unit, rest] = groups(r"^([\d.]+)([a-z]+)(.*)$", text)?;
        sum += number.parse::<f64>().ok()? * units.iter().find(|it| it.0 == unit)?.1;
        text = rest;
    }
    Some(sum as u64)
});

/// The unknown keys that could affect the site. `harmless` lists others, separated by spaces.
pub fn effective<'a>(
    unknown: &'a Map<Value>,
    harmless: &'a str,
) -> impl Iterator<Item = &'a String> {
    let is_off =
        |it: &Value| it.is_null() || it == "false" || it.as_array().is_some_and(Vec::is_empty);
    let keys = unknown.iter().filter(move |it| !is_off(it.1)).map(|it| it.0);
    keys.filter(move |key| !key.starts_with("x-") && !harmless.split(' ').any(|it| it == *key))
}
