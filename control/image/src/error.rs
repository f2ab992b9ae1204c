//! Errors, and how `ctl` reports them.

use std::io;
use std::path::PathBuf;

use rung_bundle::{ManifestError, PackError};
use rung_proto::{Code, Failure};

use crate::engine::{EngineError, INSTALL_ENGINE};
use crate::registry::RegistryError;

/// Why an image cannot be deployed.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("{reference:?} is neither a file nor an image reference: {why}")]
    Reference { reference: String, why: &'static str },
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot read {path}: {source}")]
    Input { path: PathBuf, source: io::Error },
    #[error("[image] has neither dockerfile nor reference")]
    NoSource,
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("{0} is not an image archive: it has neither index.json nor manifest.json")]
    NotAnImage(PathBuf),
    #[error("the archive does not contain {0:?}")]
    Missing(String),
    #[error("the image's {what} is invalid: {source}")]
    Json { what: &'static str, source: serde_json::Error },
    #[error("the image is not supported: {0}")]
    Unsupported(&'static str),
    #[error("there is no image for linux/{wanted}, only for {available:?}")]
    Platform { wanted: String, available: Vec<String> },
    #[error("the nodes that run apps have different architectures: {0}")]
    MixedNodes(String),
    #[error("the archive or index contains {0} images for this platform; export only one")]
    Ambiguous(usize),
    #[error("the image is damaged: expected the digest {expected}, got {actual}")]
    Digest { expected: String, actual: String },
    #[error("the image is damaged or incomplete: {}", .0.to_string().escape_debug())]
    Damaged(#[source] io::Error),
    #[error("the image's entry {path:?} is invalid: {why}")]
    Entry { path: String, why: &'static str },
    #[error("the image exceeds the limit of {limit} {what}")]
    TooLarge { what: &'static str, limit: u64 },
    #[error("cannot write a temporary file: {0}")]
    Spool(#[source] io::Error),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error("the image has no directory {0}")]
    StaticMissing(String),
    #[error("{dir} leads through a symbolic link to /{target}")]
    StaticLink { dir: String, target: String },
    #[error("the image has neither ENTRYPOINT nor CMD")]
    NoCommand,
    #[error("the image's settings are not valid in rung.toml: {0}")]
    Settings(String),
    #[error(transparent)]
    Pack(PackError),
}

impl ImageError {
    /// Classifies an error of a reader, which may wrap a failed download or an exceeded limit.
    pub(crate) fn from_read(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(ImageError::Damaged)
    }
}

impl From<PackError> for ImageError {
    fn from(error: PackError) -> Self {
        match error {
            PackError::TooLarge { what, limit } => ImageError::TooLarge { what, limit },
            PackError::Write(error) => ImageError::Spool(error),
            error => ImageError::Pack(error),
        }
    }
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        let (code, next) = match &error {
            ImageError::Manifest(error) => return error.clone().into(),
            ImageError::Reference { .. } | ImageError::Read { .. } => (
                Code::Usage,
                "specify an image archive, or a reference such as ghcr.io/acme/shop:1",
            ),
            ImageError::Registry(RegistryError::Denied { .. }) => (
                Code::NotFound,
                "check the name, and log in with `docker login`; credential helpers are not \
                 supported, but an archive from `docker save` always works",
            ),
            ImageError::Registry(RegistryError::NotFound(_)) => {
                (Code::NotFound, "check the image's name and tag")
            }
            ImageError::Registry(_) => {
                (Code::Unreachable, "try again, or deploy an archive from `docker save`")
            }
            ImageError::Input { .. } => (
                Code::InvalidManifest,
                "correct the path in [image]; it is relative to the manifest",
            ),
            ImageError::StaticMissing(_) => (
                Code::InvalidManifest,
                "correct [static] dir, or create the files when the image is built",
            ),
            ImageError::StaticLink { .. } => {
                (Code::InvalidManifest, "set [static] dir to the link's target")
            }
            ImageError::NoSource => (Code::InvalidManifest, "set one of them, or add --image"),
            ImageError::Engine(EngineError::Unknown(_)) => (Code::Usage, "unset RUNG_ENGINE"),
            ImageError::Engine(EngineError::Failed(..)) => {
                (Code::InvalidBundle, "see its output above; RUNG_ENGINE selects another engine")
            }
            ImageError::Engine(_) => (Code::Precondition, INSTALL_ENGINE),
            ImageError::Spool(_) => (Code::DiskFailed, "set TMPDIR to a folder with free space"),
            ImageError::NoCommand | ImageError::Settings(_) => {
                (Code::InvalidManifest, "set [web] command in rung.toml, or correct the image")
            }
            ImageError::Platform { .. } => {
                (Code::InvalidBundle, "build the image for the platform of the nodes")
            }
            ImageError::MixedNodes(_) => (
                Code::Precondition,
                "limit the roles web and worker to one architecture, with `ctl role rm NODE ROLE`",
            ),
            ImageError::TooLarge { .. } => (Code::InvalidBundle, "build a smaller image"),
            _ => (Code::InvalidBundle, "export the image again with `docker save`"),
        };
        Failure::new(code, "the image cannot be deployed").because(error).next(next)
    }
}
