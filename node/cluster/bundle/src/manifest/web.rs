//! `[web]`: the processes that serve an app's HTTP requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::limits::{ResourceLimits, limits};
use super::proxy::{self, Proxy};
use super::services::{self, Service};
use super::{
    Instances, ManifestError, RawInstances, Reader, Routing, check_command, instances_of,
    milliseconds, parse_duration, parse_size, routing,
};
use crate::archive::check_path;

const MAX_HEALTH_BYTES: usize = 1024;
const DEFAULT_DRAIN: Duration = Duration::from_secs(30);
/// Pooled connections stay open while idle, so a drain usually takes the whole timeout.
const DEFAULT_TCP_DRAIN: Duration = Duration::from_secs(5);
const DEFAULT_START: Duration = Duration::from_secs(120);
const MIN_IDLE: Duration = Duration::from_secs(1);

/// The order in which a new process replaces an old one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Strategy {
    /// The old process stops once the new one is healthy.
    #[default]
    Rolling,
    /// The new process starts once the old one has exited.
    Replace,
}

impl Strategy {
    pub fn is_rolling(&self) -> bool {
        *self == Strategy::Rolling
    }
}

/// The web processes of an app.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Web {
    /// A shell command that listens on `$PORT`, run in the app's folder. Empty if there is a
    /// `document_root`, or if the app has no web processes.
    pub command: String,
    /// How many of them the cluster runs.
    pub instances: Instances,
    /// A path that answers 2xx or 3xx when the instance may take requests.
    #[serde(default)]
    pub health: Option<String>,
    /// Set by `health = "tcp"`: an open port is enough.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub port_check: bool,
    /// Whether an instance may listen on other addresses than `$HOST`.
    #[serde(default)]
    pub allow_public_listen: bool,
    /// A shell command that must succeed in the new release before it gets any
    /// request.
    #[serde(default)]
    pub test: Option<String>,
    /// How long requests in progress may take once an instance drains.
    pub drain_timeout_ms: u64,
    /// How long neither client nor instance may say anything before a balancer ends
    /// their exchange; its own default if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout_ms: Option<u64>,
    /// How much of a request or a response balancers keep for slow clients; their own
    /// default if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer_bytes: Option<u64>,
    /// How long an instance may take from its start until it is healthy; two minutes if
    /// absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout_ms: Option<u64>,
    /// Whether plain HTTP is sent on to HTTPS, once there is a certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub https_only: bool,
    /// More of its requests, if it says more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing: Option<Routing>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Proxy>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Service>,
    /// Whether load balancers compress its responses. Older nodes reject the key even if false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compress: Option<bool>,
    /// Whether excess requests wait in the load balancers. The default is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_queue: Option<bool>,
    /// Whether a deploy is watched on live traffic. The default is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_rollback: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serve: Option<Serve>,
    /// The folder that the node's PHP server serves, instead of a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document_root: Option<String>,
    /// The fixed port that the app binds instead of `$PORT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    #[serde(default, skip_serializing_if = "Strategy::is_rolling")]
    pub strategy: Strategy,
    #[serde(default, skip_serializing_if = "ResourceLimits::is_empty")]
    pub limits: ResourceLimits,
}

/// Where the requests of an app with a home run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Serve {
    Home,
    /// In the data center of the visitor's load balancer.
    Nearest,
}

impl Web {
    /// The settings of an app without `[web]`.
    pub(super) fn absent() -> Self {
        Self {
            command: String::new(),
            instances: Instances::fixed(0),
            health: None,
            port_check: false,
            allow_public_listen: false,
            test: None,
            drain_timeout_ms: 0,
            idle_timeout_ms: None,
            buffer_bytes: None,
            start_timeout_ms: None,
            https_only: false,
            routing: None,
            proxy: None,
            service: None,
            compress: None,
            request_queue: None,
            auto_rollback: None,
            serve: None,
            document_root: None,
            port: None,
            strategy: Strategy::default(),
            limits: ResourceLimits::default(),
        }
    }

    pub(super) fn has_processes(&self) -> bool {
        !self.command.is_empty() || self.document_root.is_some()
    }

    /// Whether its instances speak cleartext HTTP/2 instead of HTTP/1.1.
    pub fn is_h2c(&self) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| proxy.h2c)
    }

    /// [`Web::drain_timeout_ms`] as a duration.
    pub fn drain_timeout(&self) -> Duration {
        Duration::from_millis(self.drain_timeout_ms)
    }

    /// [`Web::idle_timeout_ms`] as a duration.
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout_ms.map(Duration::from_millis)
    }

    /// [`Web::start_timeout_ms`] as a duration.
    pub fn start_timeout(&self) -> Duration {
        self.start_timeout_ms.map_or(DEFAULT_START, Duration::from_millis)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawWeb {
    command: Option<Spanned<String>>,
    document_root: Option<Spanned<String>>,
    port: Option<Spanned<u16>>,
    pub strategy: Option<Strategy>,
    memory: Option<Spanned<String>>,
    cpu: Option<Spanned<f64>>,
    processes: Option<Spanned<u32>>,
    instances: Option<Spanned<RawInstances>>,
    pub health: Option<Spanned<String>>,
    pub protocol: Option<Spanned<String>>,
    pub private: Option<bool>,
    pub callers: Option<Spanned<Vec<String>>>,
    pub trusted_proxies: Option<Vec<Spanned<String>>>,
    pub error_pages: Option<proxy::RawErrorPages>,
    #[serde(default)]
    allow_public_listen: bool,
    test: Option<Spanned<String>>,
    drain_timeout: Option<Spanned<String>>,
    idle_timeout: Option<Spanned<String>>,
    buffer: Option<Spanned<String>>,
    compress: Option<bool>,
    request_queue: Option<bool>,
    auto_rollback: Option<bool>,
    serve: Option<Serve>,
    start_timeout: Option<Spanned<String>>,
    https: Option<Spanned<String>>,
    pub path: Option<Spanned<routing::Texts>>,
    pub balance: Option<Spanned<String>>,
    #[serde(default)]
    pub sticky: bool,
    pub rate: Option<Spanned<String>>,
    pub in_flight: Option<Spanned<u32>>,
    pub connections_per_ip: Option<Spanned<u32>>,
}

impl RawWeb {
    /// Whether a key describes a process, rather than how requests are handled.
    fn has_process_keys(&self) -> bool {
        let texts = [&self.command, &self.document_root, &self.health, &self.test, &self.memory];
        texts.iter().any(|text| text.is_some())
            || self.instances.is_some()
            || self.port.is_some()
            || self.strategy.is_some()
            || self.cpu.is_some()
            || self.processes.is_some()
            || self.drain_timeout.is_some()
            || self.start_timeout.is_some()
            || self.allow_public_listen
    }
}

/// With `[static]`, the section may lack a command and only configure the site's requests.
pub(super) fn web(
    reader: Reader<'_>,
    section: Spanned<RawWeb>,
    has_static: bool,
) -> Result<Web, ManifestError> {
    let is_static_site = has_static && !section.get_ref().has_process_keys();
    reader.read(&section, |raw| match (&raw.command, &raw.document_root) {
        (None, None) if !is_static_site => {
            Err("missing field `command`, or `document_root` for PHP".to_owned())
        }
        (Some(_), Some(_)) => Err("set either `command` or `document_root`".to_owned()),
        _ => Ok(()),
    })?;
    let raw = section.into_inner();
    let command = |command: &String| check_command(command).map(|()| command.clone());
    let duration = |text: &String| parse_duration(text).map_err(|why| why.to_string());
    let idle = reader.optional(&raw.idle_timeout, |text| match duration(text)? {
        idle if idle < MIN_IDLE => Err("idle_timeout must be at least \"1s\"".to_owned()),
        idle => Ok(milliseconds(idle)),
    });
    let https = reader.optional(&raw.https, |text| match text.as_str() {
        "redirect" => Ok(true),
        "optional" => Ok(false),
        _ => Err("expected \"redirect\" or \"optional\"".to_owned()),
    });
    let port = reader.optional(&raw.port, |port| match port {
        0 => Err("expected a port from 1 to 65535".to_owned()),
        _ if raw.allow_public_listen => {
            Err("`port` cannot be combined with `allow_public_listen`".to_owned())
        }
        port => Ok(*port),
    });
    let port_check = raw.health.as_ref().is_some_and(|it| it.get_ref() == "tcp");
    let health = reader.optional(&raw.health, |text| match proxy::grpc_service(text) {
        None if !port_check => health_path(text).map(Some),
        _ => Ok(None),
    });
    let default_instances = Instances::fixed(u32::from(!is_static_site));
    let service = services::service(reader, &raw)?;
    let is_tcp = service.as_ref().is_some_and(|service| service.is_tcp);
    let default_drain = if is_tcp { DEFAULT_TCP_DRAIN } else { DEFAULT_DRAIN };
    Ok(Web {
        service,
        command: reader.optional(&raw.command, command)?.unwrap_or_default(),
        health: health?.flatten(),
        port_check,
        test: reader.optional(&raw.test, command)?,
        instances: reader.optional(&raw.instances, instances_of)?.unwrap_or(default_instances),
        allow_public_listen: raw.allow_public_listen,
        drain_timeout_ms: reader.duration(raw.drain_timeout.as_ref(), default_drain)?,
        start_timeout_ms: reader.optional(&raw.start_timeout, duration)?.map(milliseconds),
        idle_timeout_ms: idle?,
        buffer_bytes: reader.optional(&raw.buffer, |text| parse_size(text))?,
        https_only: https?.unwrap_or(false),
        routing: routing::routing(reader.0, &raw)?,
        proxy: proxy::proxy(reader, &raw)?,
        compress: raw.compress,
        request_queue: raw.request_queue,
        auto_rollback: raw.auto_rollback,
        serve: raw.serve,
        document_root: reader.optional(&raw.document_root, |path| document_root(path))?,
        port: port?,
        strategy: raw.strategy.unwrap_or_default(),
        limits: limits(reader, &raw.memory, &raw.cpu, &raw.processes)?,
    })
}

fn document_root(path: &str) -> Result<String, String> {
    let path = path.strip_suffix('/').unwrap_or(path);
    let path = path.strip_prefix("./").unwrap_or(path);
    if path == "." || check_path(path).is_ok() {
        return Ok(path.to_owned());
    }
    Err("expected a folder of the app, such as \"public\" or \".\"".to_owned())
}

/// An absolute path with an optional query, as it goes into a request line.
pub(super) fn health_path(path: &str) -> Result<String, String> {
    let visible = path.bytes().all(|b| b.is_ascii_graphic() && b != b'#');
    if path.starts_with('/') && visible && path.len() <= MAX_HEALTH_BYTES {
        return Ok(path.to_owned());
    }
    Err(format!(
        "expected a path such as \"/up\" of visible ASCII, got {:?}",
        path.chars().take(80).collect::<String>()
    ))
}
