//! Converts an OCI image into a layer, for `ctl deploy --image`.
//!
//! The image comes from an archive or a registry. Its layers are applied to an index in memory,
//! with file contents in one unnamed temporary file, so no path of the image ever reaches the
//! file system. Nodes receive an ordinary layer and know nothing about OCI.
//!
//! All functions block.

mod archive;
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

use std::io::Write;
use std::path::{Path, PathBuf};

use rung_bundle::Limits;
use rung_proto::Digest;

pub use error::ImageError;
pub use manifest::Template;
pub use oci::{Config, architecture};
pub use reference::Reference;
pub use registry::{Challenge, RegistryError, RegistryOptions};
pub use tree::Tree;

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

/// The layer that [`Image::flatten`] wrote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flattened {
    pub digest: Digest,
    /// The compressed size.
    pub bytes: u64,
    pub entries: usize,
    pub warnings: Vec<String>,
}

/// The step that [`Image::flatten`] begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// `layer` counts from one, and `size` is its stored size.
    Reading {
        layer: usize,
        layers: usize,
        size: u64,
    },
    Compressing,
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
        let (store, (config, layers)): (Box<dyn Store>, _) = match source {
            Source::Archive(path) => {
                let mut archive = Archive::open(path, limits)?;
                let image = archive.image(architecture)?;
                (Box::new(archive), image)
            }
            Source::Registry(reference) => {
                let mut registry = Registry::new(reference, options)?;
                let root = registry.root()?;
                let image = oci::resolve(&mut registry, &root, architecture)?;
                (Box::new(registry), image)
            }
        };
        Ok(Self { config, layers, store, limits: *limits })
    }

    /// Writes the image's root file system to `out` as a layer of `app`. Nothing is written
    /// until all digests are verified.
    ///
    /// # Errors
    /// When a layer cannot be read, is damaged, or exceeds the limits.
    pub fn flatten(
        &mut self,
        app: &str,
        out: impl Write,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Flattened, ImageError> {
        let mut tree = Tree::new(&self.limits)?;
        for (index, layer) in self.layers.iter().enumerate() {
            progress(Progress::Reading {
                layer: index + 1,
                layers: self.layers.len(),
                size: layer.size,
            });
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
        progress(Progress::Compressing);
        tree.write(app, out)
    }
}
