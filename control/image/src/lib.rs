//! Converts an OCI image into layers, for `ctl deploy`.
//!
//! The image comes from an archive, a registry or a container engine. Its layers are applied to an
//! index in memory, with file contents in one unnamed temporary file, so no path of the image ever
//! reaches the file system. Nodes receive ordinary layers and know nothing about OCI.
//!
//! All functions block.

mod archive;
mod cache;
mod engine;
mod entries;
mod error;
mod manifest;
mod oci;
mod reference;
mod registry;
mod stream;
#[cfg(test)]
mod tests;
mod tree;

use std::fs::File;
use std::path::{Path, PathBuf};

use rung_bundle::Limits;

pub use cache::LayerCache;
pub use engine::{Engine, EngineError, INSTALL_ENGINE};
pub use error::ImageError;
pub use manifest::{Mode, Recipe, Secret, Template};
pub use oci::{Config, Healthcheck, architecture};
pub use reference::Reference;
pub use registry::{Challenge, RegistryError, RegistryOptions};
pub use tree::Tree;
pub use tree::split::Layer;

use archive::Archive;
use oci::Store;
use registry::Registry;
use stream::Verified;

/// The location of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// An OCI layout archive or the output of `docker save`, optionally compressed.
    Archive(PathBuf),
    Registry(Reference),
}

impl Source {
    /// Interprets the argument of `--image`. A name that looks like a file is never sent to a
    /// registry, even if the file does not exist.
    ///
    /// # Errors
    /// When the argument is neither a file nor a valid reference.
    pub fn parse(argument: &str) -> Result<Self, ImageError> {
        let path = Path::new(argument);
        let suffixes = [".tar", ".tgz", ".gz", ".zst", ".oci"];
        if path.is_file()
            || argument.starts_with(['.', '/'])
            || suffixes.iter().any(|suffix| argument.ends_with(suffix))
        {
            return Ok(Source::Archive(path.to_owned()));
        }
        argument.parse().map(Source::Registry)
    }
}

/// An image whose configuration has been read. Its layers are read by [`Image::flatten`].
pub struct Image {
    pub config: Config,
    layers: Vec<oci::Layer>,
    store: Box<dyn Store>,
    limits: Limits,
}

impl Image {
    /// Selects the Linux image for `architecture`, such as `amd64`.
    ///
    /// # Errors
    /// When the source cannot be read, is damaged, or has no single image for the platform.
    pub fn open(
        source: &Source,
        architecture: &str,
        options: &RegistryOptions,
        limits: &Limits,
    ) -> Result<Self, ImageError> {
        match source {
            Source::Archive(path) => {
                let file = File::open(path)
                    .map_err(|source| ImageError::Read { path: path.clone(), source })?;
                Self::from_archive(file, path, architecture, limits)
            }
            Source::Registry(reference) => {
                let mut registry = Registry::new(reference, options)?;
                let root = registry.root()?;
                let (config, layers) = oci::resolve(&mut registry, &root, architecture)?;
                Ok(Self { config, layers, store: Box::new(registry), limits: *limits })
            }
        }
    }

    /// Reads an open archive. Errors refer to it as `name`.
    ///
    /// # Errors
    /// See [`Image::open`].
    pub fn from_archive(
        file: File,
        name: &Path,
        architecture: &str,
        limits: &Limits,
    ) -> Result<Self, ImageError> {
        let mut archive = Archive::new(file, name, limits)?;
        let (config, layers) = archive.image(architecture)?;
        Ok(Self { config, layers, store: Box::new(archive), limits: *limits })
    }

    /// Identifies the result of [`Image::flatten`].
    pub fn fingerprint(&self) -> String {
        self.layers
            .iter()
            .fold(self.config.workdir.clone(), |all, it| format!("{all} {}", it.digest))
    }

    /// Verifies and applies all layers. Before each, `progress` receives the stored bytes that
    /// have been read, and their total.
    ///
    /// # Errors
    /// When a layer cannot be read, is damaged, or exceeds the limits.
    pub fn flatten(&mut self, progress: &mut dyn FnMut(u64, u64)) -> Result<Tree, ImageError> {
        let size =
            |layers: &[oci::Layer]| layers.iter().map(|it| it.size).fold(0, u64::saturating_add);
        let mut tree = Tree::new(&self.limits)?;
        for (index, layer) in self.layers.iter().enumerate() {
            progress(size(&self.layers[..index]), size(&self.layers));
            if layer.size > self.limits.decompressed {
                return Err(ImageError::TooLarge {
                    what: "bytes",
                    limit: self.limits.decompressed,
                });
            }
            let blob = std::io::Read::take(self.store.blob(&layer.name)?, layer.size);
            if layer.digest_is_of_tar {
                let mut tar = Verified::new(stream::decompress(blob)?, &layer.digest);
                tree.apply(&mut tar)?;
                tar.finish()?;
            } else {
                let mut blob = Verified::new(blob, &layer.digest);
                tree.apply(stream::decompress(&mut blob)?)?;
                blob.finish()?;
            }
        }
        tree.create_directory(&self.config.workdir)?;
        Ok(tree)
    }
}
