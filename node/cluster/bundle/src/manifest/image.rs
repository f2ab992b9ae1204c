//! `[image]`: the root file system of an app, and how it runs. `ctl deploy` completes the section.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rung_proto::Digest;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{ManifestError, Reader, check_variable};
use crate::archive::check_path;

const MAX_HOSTS: usize = 64;
/// Linux's signals from 1 on. `ctl` may run on a system that numbers them differently.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM \
                       STKFLT CHLD CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR";

/// An OCI image that was flattened, and split into layers that share only directories.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Image {
    /// The first layer, which contains all of `[static] dir`.
    pub layer: Digest,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_layers: Vec<Digest>,
    /// The absolute path in the image where processes start.
    pub workdir: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<Container>>,
}

impl Image {
    /// Their names must fit into the options of one overlay mount.
    pub const MAX_LAYERS: usize = 48;

    pub fn layers(&self) -> impl Iterator<Item = Digest> {
        std::iter::once(self.layer).chain(self.more_layers.iter().copied())
    }
}

/// The settings of an image that runs in its own user, network and PID namespaces.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Container {
    /// `USER[:GROUP]`, by name or number. Empty for root.
    pub user: String,
    pub entrypoint: Vec<String>,
    pub healthcheck: Option<Healthcheck>,
    pub stop_signal: i32,
    /// A host name, its port, and the variable with the address that they lead to.
    pub hosts: Vec<(String, u16, String)>,
    /// Whether it never falls back to a plain image. The leader sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_required: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Healthcheck {
    pub command: Vec<String>,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    pub retries: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawImage {
    layer: Option<Spanned<String>>,
    layers: Option<Vec<Spanned<String>>>,
    workdir: Option<Spanned<String>>,
    container: Option<bool>,
    user: Option<String>,
    entrypoint: Option<Vec<String>>,
    healthcheck: Option<Vec<String>>,
    health_interval: Option<Spanned<String>>,
    health_timeout: Option<Spanned<String>>,
    health_retries: Option<u32>,
    stop_signal: Option<Spanned<String>>,
    hosts: Option<BTreeMap<String, Spanned<String>>>,
}

pub(super) fn image(reader: Reader<'_>, raw: RawImage) -> Result<Image, ManifestError> {
    let digest = |text: &String| {
        text.parse::<Digest>().map_err(|_| "expected a digest; use `ctl deploy --image`".to_owned())
    };
    let layers = raw.layer.iter().chain(raw.layers.iter().flatten());
    let mut layers = layers.map(|it| reader.read(it, digest)).collect::<Result<Vec<_>, _>>()?;
    // An overlay rejects a repeated layer.
    let mut seen = BTreeSet::new();
    layers.retain(|layer| seen.insert(*layer));
    if !(1..=Image::MAX_LAYERS).contains(&layers.len()) {
        let message = format!("[image] needs 1 to {} layers; use `ctl deploy`", Image::MAX_LAYERS);
        return Err(ManifestError { line: None, message });
    }
    let workdir = reader.optional(&raw.workdir, |path| match path.strip_prefix('/') {
        Some(rest) if rest.is_empty() || check_path(rest).is_ok() => Ok(path.clone()),
        _ => Err("expected an absolute path such as \"/app\"".to_owned()),
    })?;
    Ok(Image {
        layer: layers.remove(0),
        more_layers: layers,
        workdir: workdir.unwrap_or_else(|| "/".to_owned()),
        container: container(reader, raw)?.map(Box::new),
    })
}

fn container(reader: Reader<'_>, raw: RawImage) -> Result<Option<Container>, ManifestError> {
    if raw.container != Some(true) {
        let keys = [
            ("user", raw.user.is_some()),
            ("entrypoint", raw.entrypoint.is_some()),
            ("healthcheck", raw.healthcheck.is_some()),
            ("health_interval", raw.health_interval.is_some()),
            ("health_timeout", raw.health_timeout.is_some()),
            ("health_retries", raw.health_retries.is_some()),
            ("stop_signal", raw.stop_signal.is_some()),
            ("hosts", raw.hosts.is_some()),
        ];
        let Some((key, _)) = keys.iter().find(|it| it.1) else { return Ok(None) };
        let message = format!("[image] {key} needs container = true");
        return Err(ManifestError { line: None, message });
    }
    let healthcheck = Healthcheck {
        command: raw.healthcheck.unwrap_or_default(),
        interval_ms: reader.duration(raw.health_interval.as_ref(), Duration::from_secs(30))?,
        timeout_ms: reader.duration(raw.health_timeout.as_ref(), Duration::from_secs(30))?,
        retries: raw.health_retries.unwrap_or(3),
    };
    let hosts = raw.hosts.iter().flatten().enumerate().map(|(index, (address, variable))| {
        reader.read(variable, |variable| match index {
            0..MAX_HOSTS => host(address, variable),
            _ => Err(format!("an image can have at most {MAX_HOSTS} hosts")),
        })
    });
    Ok(Some(Container {
        user: raw.user.unwrap_or_default(),
        // `ENTRYPOINT [""]` resets that of a base image.
        entrypoint: raw.entrypoint.into_iter().flatten().skip_while(String::is_empty).collect(),
        healthcheck: Some(healthcheck).filter(|it| !it.command.is_empty()),
        stop_signal: reader.optional(&raw.stop_signal, |it| signal(it))?.unwrap_or(15),
        is_required: false,
        hosts: hosts.collect::<Result<_, _>>()?,
    }))
}

fn host(address: &str, variable: &str) -> Result<(String, u16, String), String> {
    check_variable(variable, "")?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let (name, port) = address.split_once(':').unwrap_or_default();
    match port.parse::<u16>() {
        Ok(port @ 1..) if (1..=253).contains(&name.len()) && name.bytes().all(allowed) => {
            Ok((name.to_ascii_lowercase(), port, variable.to_owned()))
        }
        _ => Err("expected a host name and a port, such as \"db:5432\"".to_owned()),
    }
}

/// The number of a signal on Linux.
///
/// # Errors
/// When there is no such signal.
pub fn signal(text: &str) -> Result<i32, String> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let named = SIGNALS.split(' ').zip(1..).find(|it| it.0 == name).map(|it| it.1);
    let real_time = || name.strip_prefix("RTMIN+")?.parse::<i32>().ok()?.checked_add(34);
    let number = named.or_else(real_time).or_else(|| name.parse().ok());
    number.filter(|it| (1..=64).contains(it)).ok_or("expected a signal such as \"SIGQUIT\"".into())
}

#[cfg(test)]
mod tests {
    #[test]
    fn container_settings_are_checked() {
        let parse = |keys: &str| {
            let head = "name = 'a'\nworker.w.command = 'x'\n[image]";
            crate::parse_manifest(&format!("{head}\nlayer = '{}'\n{keys}", "0".repeat(64)))
        };
        let image = parse("container = true\nstop_signal = 'SIGWINCH'").unwrap().image.unwrap();
        assert_eq!(image.container.unwrap().stop_signal, 28);
        assert!(parse("user = 'app'").is_err());
        for keys in ["stop_signal = '0'", "hosts.db = 'A'", "hosts.'a b:1' = 'A'"] {
            assert_eq!(parse(&format!("container = true\n{keys}")).unwrap_err().line, Some(6));
        }
    }
}
