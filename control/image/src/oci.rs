//! The JSON documents of an image: index, manifest and configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::ImageError;
use crate::entries::normalize;
use crate::stream::OciDigest;

const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
const MAX_INDEX_DEPTH: usize = 4;
const MAX_LAYERS: usize = 512;

/// A source of blobs: an archive or a registry.
pub(crate) trait Store {
    /// Opens a blob by its digest or, in an archive, by its path.
    fn blob(&mut self, name: &str) -> Result<Box<dyn Read + '_>, ImageError>;

    fn manifest(&mut self, digest: &OciDigest) -> Result<Box<dyn Read + '_>, ImageError> {
        self.blob(&digest.to_string())
    }
}

pub(crate) struct Layer {
    /// The argument for [`Store::blob`].
    pub name: String,
    pub size: u64,
    pub digest: OciDigest,
    /// Whether the digest covers the decompressed bytes, as in old `docker save` archives.
    pub digest_is_of_tar: bool,
}

/// How an image's author wants it to run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Config {
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    pub user: String,
    pub stop_signal: String,
    pub healthcheck: Healthcheck,
    pub env: BTreeMap<String, String>,
    /// An absolute, normalized path.
    pub workdir: String,
    pub tcp_ports: BTreeSet<u16>,
    pub volumes: Vec<String>,
}

/// Docker's `HEALTHCHECK`. Times are in nanoseconds, and zero selects the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// In a [`Config`], the program and its arguments.
    pub test: Option<Vec<String>>,
    pub interval: i64,
    pub timeout: i64,
    pub start_period: i64,
    pub retries: i64,
}

/// An index or a manifest.
#[derive(Deserialize)]
struct Document {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: OciDigest,
    size: u64,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

#[derive(Deserialize)]
struct RawConfig {
    #[serde(flatten)]
    platform: Platform,
    config: Option<RawSettings>,
    rootfs: Option<RootFs>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase")]
struct RawSettings {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    user: Option<String>,
    stop_signal: Option<String>,
    healthcheck: Option<Healthcheck>,
    shell: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<OciDigest>>,
}

/// The OCI name of the architecture of the nodes' `platforms`. Older nodes report none, and are
/// assumed to match this machine.
///
/// # Errors
/// When the nodes have several architectures.
pub fn architecture(platforms: &[String]) -> Result<&str, ImageError> {
    let mut all = platforms.iter().filter_map(|platform| platform.split('-').next());
    let first = all.next().unwrap_or(std::env::consts::ARCH);
    if all.any(|other| other != first) {
        return Err(ImageError::MixedNodes(platforms.join(", ")));
    }
    Ok(match first {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    })
}

impl Platform {
    fn matches(&self, architecture: &str) -> bool {
        self.os == "linux" && self.architecture == architecture
    }

    fn name(&self) -> String {
        format!("{}/{}", self.os, self.architecture)
    }
}

pub(crate) fn read_document(input: impl Read) -> Result<Vec<u8>, ImageError> {
    let mut bytes = Vec::new();
    input.take(MAX_DOCUMENT_BYTES + 1).read_to_end(&mut bytes).map_err(ImageError::from_read)?;
    if bytes.len() as u64 > MAX_DOCUMENT_BYTES {
        return Err(ImageError::TooLarge { what: "bytes of JSON", limit: MAX_DOCUMENT_BYTES });
    }
    Ok(bytes)
}

pub(crate) fn parse<T: DeserializeOwned>(what: &'static str, json: &[u8]) -> Result<T, ImageError> {
    serde_json::from_slice(json).map_err(|source| ImageError::Json { what, source })
}

/// Follows indexes from `root` to the image for the platform.
pub(crate) fn resolve(
    store: &mut dyn Store,
    root: &[u8],
    architecture: &str,
) -> Result<(Config, Vec<Layer>), ImageError> {
    let mut document: Document = parse("manifest", root)?;
    for _ in 0..MAX_INDEX_DEPTH {
        let Some(manifests) = &document.manifests else { break };
        let digest = select(manifests, architecture)?;
        let bytes = read_document(store.manifest(digest)?)?;
        digest.verify(&bytes)?;
        document = parse("manifest", &bytes)?;
    }
    let (Some(config), Some(layers)) = (document.config, document.layers) else {
        return Err(ImageError::Unsupported("expected an OCI or Docker schema 2 manifest"));
    };
    check_layer_count(layers.len())?;
    let bytes = read_document(store.blob(&config.digest.to_string())?)?;
    config.digest.verify(&bytes)?;
    let layers = layers.into_iter().map(|Descriptor { digest, size, .. }| Layer {
        name: digest.to_string(),
        size,
        digest,
        digest_is_of_tar: false,
    });
    Ok((parse_config(&bytes, architecture)?.0, layers.collect()))
}

pub(crate) fn check_layer_count(count: usize) -> Result<(), ImageError> {
    if count > MAX_LAYERS {
        return Err(ImageError::TooLarge { what: "layers", limit: MAX_LAYERS as u64 });
    }
    Ok(())
}

/// Prefers the lowest variant, which runs on the most CPUs.
fn select<'a>(all: &'a [Descriptor], architecture: &str) -> Result<&'a OciDigest, ImageError> {
    let mut by_variant: BTreeMap<Option<&str>, BTreeSet<&OciDigest>> = BTreeMap::new();
    for descriptor in all {
        let platform = descriptor.platform.as_ref();
        if platform.is_none_or(|platform| platform.matches(architecture)) {
            let variant = platform.and_then(|platform| platform.variant.as_deref());
            by_variant.entry(variant).or_default().insert(&descriptor.digest);
        }
    }
    let best = by_variant.into_values().next().unwrap_or_default();
    match best.first() {
        Some(digest) if best.len() == 1 => Ok(digest),
        Some(_) => Err(ImageError::Ambiguous(best.len())),
        None => {
            // Attestations are listed with the platform unknown/unknown.
            let platforms = all.iter().filter_map(|it| it.platform.as_ref());
            let available = platforms.filter(|it| it.os != "unknown").map(Platform::name);
            let available = available.take(20).collect();
            Err(ImageError::Platform { wanted: architecture.to_owned(), available })
        }
    }
}

/// Returns the configuration and the digests of the decompressed layers.
pub(crate) fn parse_config(
    json: &[u8],
    architecture: &str,
) -> Result<(Config, Vec<OciDigest>), ImageError> {
    let raw: RawConfig = parse("configuration", json)?;
    if !raw.platform.matches(architecture) {
        let available = vec![raw.platform.name()];
        return Err(ImageError::Platform { wanted: architecture.to_owned(), available });
    }
    let settings = raw.config.unwrap_or_default();
    let variable = |pair: &String| pair.split_once('=').map(|(a, b)| (a.to_owned(), b.to_owned()));
    let tcp_port = |port: &String| port.strip_suffix("/tcp").unwrap_or(port).parse().ok();
    let ports = settings.exposed_ports.unwrap_or_default();
    let mut healthcheck = settings.healthcheck.unwrap_or_default();
    let shell = settings.shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
    healthcheck.test = match healthcheck.test.as_deref() {
        Some([kind, words @ ..]) if kind == "CMD" => Some(words.to_vec()),
        Some([kind, words @ ..]) if kind == "CMD-SHELL" => Some([&shell[..], words].concat()),
        _ => None,
    };
    let config = Config {
        // `ENTRYPOINT [""]` resets the entry point of a base image.
        entrypoint: settings
            .entrypoint
            .into_iter()
            .flatten()
            .skip_while(String::is_empty)
            .collect(),
        command: settings.cmd.unwrap_or_default(),
        user: settings.user.unwrap_or_default(),
        stop_signal: settings.stop_signal.unwrap_or_default(),
        healthcheck,
        env: settings.env.iter().flatten().filter_map(variable).collect(),
        workdir: format!("/{}", normalize(&settings.working_dir.unwrap_or_default())),
        tcp_ports: ports.keys().filter_map(tcp_port).filter(|port| *port != 0).collect(),
        volumes: settings.volumes.unwrap_or_default().into_keys().collect(),
    };
    Ok((config, raw.rootfs.and_then(|rootfs| rootfs.diff_ids).unwrap_or_default()))
}
