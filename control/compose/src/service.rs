//! A service that runs as a container, and its keys that need no other service.

use std::collections::BTreeMap;

use rung_bundle::ResourceLimits;
use rung_bundle::manifest::project::{
    self, CAPABILITIES, Completion, ContainerOptions, MountSource,
};
use serde::Serialize;

use crate::dockerfile::DEVELOPMENT_SERVER;
use crate::error::Findings;
use crate::spec::{self, Build, Healthcheck, effective};
use crate::text::is;

/// The keys that do not change what the site does.
const HARMLESS: &str = "annotations attach cpu_shares develop expose extends logging mem_reservation \
    mem_swappiness memswap_limit oom_score_adj platform pull_policy";
const START_TIMEOUT_MS: u64 = 300_000;
const STOP_TIMEOUT_MS: u64 = 10_000;
const OPEN_FILES: f64 = 65_536.0;

/// What is `None` comes from the image.
#[derive(Clone, Serialize)]
pub struct Service {
    pub image: Option<String>,
    pub build: Option<Build>,
    /// By the ID in the Dockerfile.
    #[serde(skip)]
    pub build_secrets: BTreeMap<String, spec::Resource>,
    pub entrypoint: Option<Vec<String>>,
    pub command: Option<Vec<String>>,
    pub environment: BTreeMap<String, String>,
    pub user: Option<String>,
    pub workdir: Option<String>,
    pub stop_signal: Option<String>,
    pub healthcheck: Healthcheck,
    /// The local paths that are uploaded, by their path in the container.
    pub copies: BTreeMap<String, String>,
    pub options: ContainerOptions,
    /// Without its layers.
    pub placement: project::Service,
}

impl Service {
    pub(crate) fn new(name: &str, spec: &spec::Service, findings: &mut Findings) -> Self {
        report_unknown(name, spec, findings);
        let (spec, options) = (spec.clone(), options(name, spec, findings));
        let limits = &spec.deploy.resources.limits;
        let placement = project::Service {
            instances: spec.deploy.replicas.or(spec.scale).map_or(1, |it| it.0 as u32),
            limits: ResourceLimits {
                memory_bytes: limits.memory.or(spec.mem_limit).map(|it| it.0).filter(|it| *it > 0),
                millicpus: limits
                    .cpus
                    .or(spec.cpus)
                    .map(|it| (it.0 * 1e3) as u32)
                    .filter(|it| *it > 0),
                processes: limits
                    .pids
                    .or(spec.pids_limit)
                    .map(|it| it.0 as u32)
                    .filter(|it| *it > 0),
            },
            start_timeout_ms: START_TIMEOUT_MS
                .saturating_add(spec.healthcheck.start_period.unwrap_or_default().0),
            stop_timeout_ms: spec.stop_grace_period.map_or(STOP_TIMEOUT_MS, |it| it.0),
            ..project::Service::default()
        };
        let line = spec.command.clone().unwrap_or_default().join(" ");
        let stage = spec.build.as_ref().and_then(|it| it.target.as_deref()).unwrap_or_default();
        if is(DEVELOPMENT_SERVER, &line) || is("^dev", stage) {
            findings.warn(name, "its command or build target looks made for development");
        }
        if spec.tty.0 {
            findings.warn(name, "it has no terminal, so its output may be buffered");
        }
        Self {
            image: spec.image,
            build: spec.build,
            build_secrets: BTreeMap::new(),
            entrypoint: spec.entrypoint,
            command: spec.command,
            environment: spec
                .environment
                .into_iter()
                .filter_map(|(name, it)| Some((name, it?)))
                .collect(),
            user: spec.user,
            workdir: spec.working_dir,
            stop_signal: spec.stop_signal,
            healthcheck: spec.healthcheck,
            copies: BTreeMap::new(),
            options,
            placement,
        }
    }

    pub(crate) fn volume(&mut self, dir: String, seed: Option<String>) -> MountSource {
        self.placement.volumes.push(dir);
        MountSource::Volume { index: self.placement.volumes.len() - 1, seed }
    }

    /// Compose retains such a volume when it recreates the container.
    pub fn anonymous_volume(&mut self, name: &str, target: &str) -> MountSource {
        let flat = target.trim_start_matches('/').replace('%', "%25").replace('/', "%2f");
        self.volume(format!("/anonymous/{name}/{flat}"), Some(target.to_owned()))
    }
}

fn report_unknown(name: &str, spec: &spec::Service, findings: &mut Findings) {
    let (deploy, build) = (&spec.deploy, spec.build.clone().unwrap_or_default());
    let networks =
        spec.networks.values().flatten().map(|it| ("networks.", &it.unknown, "priority"));
    let groups = [
        ("", &spec.unknown, HARMLESS),
        (
            "build.",
            &build.unknown,
            "cache_from cache_to labels network no_cache platforms pull shm_size tags",
        ),
        // Compose ignores most of these too.
        (
            "deploy.",
            &deploy.unknown,
            "endpoint_mode labels mode placement restart_policy rollback_config update_config",
        ),
        ("deploy.resources.reservations.", &deploy.resources.reservations.unknown, ""),
        ("healthcheck.", &spec.healthcheck.unknown, "start_interval"),
    ];
    let mounts =
        spec.volumes.values().map(|it| ("volumes.", &it.unknown, "bind consistency target"));
    for (prefix, unknown, harmless) in groups.into_iter().chain(networks).chain(mounts) {
        for key in effective(unknown, harmless) {
            findings.refuse(name, &format!("{prefix}{key}"), "this key is not supported");
        }
    }
    for (key, limit) in &spec.ulimits {
        if key != "nofile" {
            findings.refuse(name, &format!("ulimits.{key}"), "the node's limit applies");
        } else if limit.soft.is_some_and(|it| it.0 > OPEN_FILES) {
            findings.warn(name, format!("it can open only {OPEN_FILES} files"));
        }
    }
    if spec.labels.keys().any(|it| is(r"^traefik\..*middlewares", it)) {
        findings.refuse(
            name,
            "labels",
            "no Traefik applies its middlewares, which may restrict access",
        );
    }
}

fn options(name: &str, spec: &spec::Service, findings: &mut Findings) -> ContainerOptions {
    let restarts = is("^(always|unless-stopped)$", spec.restart.as_deref().unwrap_or_default())
        || spec.deploy.unknown.contains_key("restart_policy");
    let mut options = ContainerOptions {
        hostname: spec.hostname.clone(),
        is_read_only: spec.read_only.0,
        init: spec.init.0,
        stdin_open: spec.stdin_open.0 || spec.tty.0,
        completion: if restarts { Completion::Restart } else { Completion::Allowed },
        ..ContainerOptions::default()
    };
    let [added, dropped] = [&spec.cap_add, &spec.cap_drop]
        .map(|list| Vec::from_iter(list.iter().map(|it| it.to_uppercase().replace("CAP_", ""))));
    for capability in added.iter().filter(|it| !CAPABILITIES.contains(&it.as_str())) {
        findings.refuse(
            name,
            &format!("cap_add.{capability}"),
            "containers cannot have this capability",
        );
    }
    let is_dropped =
        |name: &String| !added.contains(name) && dropped.iter().any(|it| it == "ALL" || it == name);
    options.dropped_capabilities =
        CAPABILITIES.map(String::from).into_iter().filter(is_dropped).collect();
    for option in &spec.security_opt {
        if is("^no-new-privileges([:=]true)?$", option) {
            options.no_new_privileges = true;
        } else if !is(
            "^(label[:=]disable|apparmor[:=]unconfined|no-new-privileges[:=]false)$",
            option,
        ) {
            findings.refuse(name, "security_opt", "containers always have Rung's own profile");
        }
    }
    for (key, value) in &spec.sysctls {
        match key.strip_prefix("net.") {
            Some(key) => drop(options.network_sysctls.insert(key.to_owned(), value.clone())),
            None => findings.refuse(name, &format!("sysctls.{key}"), "only net.* can be set"),
        }
    }
    for entry in &spec.extra_hosts {
        let (host, address) = entry.split_once(['=', ':']).unwrap_or_default();
        match address.trim_matches(['[', ']']).parse() {
            Ok(ip) => options.hosts.push((host.to_owned(), ip)),
            Err(_) => findings.refuse(
                name,
                &format!("extra_hosts.{host}"),
                "a service can run on any node; use an IP address",
            ),
        }
    }
    options
}
