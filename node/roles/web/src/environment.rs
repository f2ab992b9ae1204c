//! The environment variables of an app's processes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rung_bundle::build::is_public_variable;
use rung_bundle::layer::RUNTIME_DIR;
use rung_bundle::manifest::ResolveError;

use crate::{InstanceSpec, WebConfig, family, procfs, view};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Where builds install programs, relative to the app's folder.
const APP_PATH: [&str; 5] =
    [".venv/bin", "node_modules/.bin", "vendor/bin", "bin", ".rung-runtime/bin"];

/// The node's own variables that builds inherit, in any case: proxies, CA certificates, package
/// mirrors and the location of toolchains.
const BUILD_SETTINGS: [&str; 29] = [
    "ALL_PROXY",
    "BUNDLE_MIRROR__ALL",
    "COMPOSER_CAFILE",
    "CONDARC",
    "CONDA_CHANNEL_ALIAS",
    "CONDA_SSL_VERIFY",
    "COREPACK_NPM_REGISTRY",
    "CURL_CA_BUNDLE",
    "GIT_SSL_CAINFO",
    "GOPROXY",
    "GOSUMDB",
    "GRADLE_OPTS",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "MAVEN_OPTS",
    "NODE_EXTRA_CA_CERTS",
    "NO_PROXY",
    "NPM_CONFIG_REGISTRY",
    "PIP_CERT",
    "PIP_DEFAULT_TIMEOUT",
    "PIP_EXTRA_INDEX_URL",
    "PIP_FIND_LINKS",
    "PIP_INDEX_URL",
    "PIP_NO_INDEX",
    "REQUESTS_CA_BUNDLE",
    "RUSTUP_HOME",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "UV_DEFAULT_INDEX",
];

/// The folders of a process, as it sees them.
pub(crate) struct Paths {
    pub app: PathBuf,
    pub home: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error("[env] {name} has no value: {source}")]
pub(crate) struct EnvError {
    name: String,
    source: ResolveError,
}

type Variables = BTreeMap<String, String>;

/// The whole environment of a process. What Rung sets cannot be overridden.
pub(crate) fn environment(
    config: &WebConfig,
    spec: &InstanceSpec,
    port: Option<u16>,
    paths: &Paths,
    user_name: &str,
    is_container: bool,
) -> Result<Variables, EnvError> {
    let mut env = defaults(spec, paths, user_name);
    env.retain(|name, _| {
        !is_container || name == "PATH" || name == "LANG" && spec.service.is_none()
    });
    env.extend(spec.manifest.env.clone());
    let build = spec.manifest.build.as_ref();
    let is_visible = |name: &String| {
        !spec.is_build()
            || is_public_variable(name)
            || build.is_some_and(|it| it.env.contains(name))
    };
    env.extend(spec.env.clone().into_iter().filter(|(name, _)| is_visible(name)));
    let mut set = |name: &str, value: String| env.insert(name.to_owned(), value);
    set("RUNG_NODE", config.node_name.clone());
    set("RUNG_DC", config.dc.clone());
    set("RUNG_APP", spec.app.clone());
    set("RUNG_RELEASE", spec.release.to_string());
    set("RUNG_INSTANCE", spec.id.to_string());
    set(family::MARK, procfs::unique_id());
    if let Some(run) = spec.run.as_ref().filter(|_| spec.is_build()) {
        set("RUNG_CACHE", view::CACHE.to_owned());
        set("RUNG_RUNTIME", paths.app.join(RUNTIME_DIR).display().to_string());
        if run.build.current.is_none() {
            set("RUNG_FIRST_BUILD", "1".to_owned());
        }
    }
    if let Some(port) = port.filter(|_| spec.service.is_none()) {
        set("PORT", spec.manifest.web.port.filter(|_| is_container).unwrap_or(port).to_string());
        set("HOST", if is_container { "0.0.0.0".to_owned() } else { config.host.to_string() });
    }
    if let (Some(_), Some(path)) = (build, env.get_mut("PATH")) {
        let own = APP_PATH.map(|directory| paths.app.join(directory).display().to_string());
        *path = format!("{}:{path}", own.join(":"));
    }
    let resolved = resolve_references(spec, &env, is_visible)?;
    env.extend(resolved);
    Ok(env)
}

fn defaults(spec: &InstanceSpec, paths: &Paths, user_name: &str) -> Variables {
    // A built release keeps using the tools that built it.
    let path = match std::env::var("PATH") {
        Ok(path) if spec.manifest.build.is_some() => format!("{path}:{DEFAULT_PATH}"),
        _ => DEFAULT_PATH.to_owned(),
    };
    let defaults = [
        ("PATH", path),
        ("HOME", paths.home.display().to_string()),
        ("TMPDIR", paths.home.join("tmp").display().to_string()),
        ("LANG", "C.UTF-8".to_owned()),
        ("USER", user_name.to_owned()),
        ("LOGNAME", user_name.to_owned()),
    ];
    let mut env = Variables::from(defaults.map(|(name, value)| (name.to_owned(), value)));
    if spec.is_build() {
        let node = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        env.extend(node.filter(|(name, _)| BUILD_SETTINGS.contains(&&*name.to_uppercase())));
    }
    env
}

/// The values of `{ from = ... }`. Like plain variables of the manifest, they yield to `ctl env`.
fn resolve_references(
    spec: &InstanceSpec,
    env: &Variables,
    is_visible: impl Fn(&String) -> bool,
) -> Result<Variables, EnvError> {
    let mut resolved = Variables::new();
    for (name, reference) in &spec.manifest.env_refs {
        let changes_own_scheme = reference.from == *name;
        if spec.env.contains_key(name) && is_visible(name) && !changes_own_scheme {
            continue;
        }
        match reference.resolve(env) {
            Ok(value) => drop(resolved.insert(name.clone(), value)),
            // Only web processes have these.
            Err(ResolveError::Unset(from)) if from == "PORT" || from == "HOST" => {}
            Err(ResolveError::Unset(_)) if spec.is_build() && changes_own_scheme => {}
            // Settings modules that a build imports expect the name to exist.
            Err(ResolveError::Unset(_)) if spec.is_build() => {
                let listed = reference.resolve(&spec.env).ok().filter(|_| is_visible(name));
                resolved.insert(name.clone(), listed.unwrap_or_default());
            }
            Err(source) => return Err(EnvError { name: name.clone(), source }),
        }
    }
    Ok(resolved)
}
