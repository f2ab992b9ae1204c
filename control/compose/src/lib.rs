//! Translates a repository's Compose file or Dockerfile into manifests, for `ctl init`.
//!
//! `select` finds the files, `load` reads them as `docker compose config` does, `layout` assigns
//! the services to apps, and `manifest` writes each app. All input comes through [`Source`].

mod dockerfile;
mod interpolate;
mod layout;
mod load;
mod manifest;
mod mounts;
mod scripts;
mod select;
mod service;
mod stores;
#[cfg(test)]
mod tests;
mod text;
mod variables;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};

pub use load::load;
pub use manifest::{overlay, render};
use rung_bundle::build::{PlanError, Source};
pub use text::to_name;
use toml::Table;

#[derive(Default)]
pub struct Options {
    pub name: String,
    pub domain: String,
    /// The Compose files to merge. Empty to search for them.
    pub files: Vec<String>,
    pub profiles: Vec<String>,
    /// Replaces the image of the main service.
    pub dockerfile: Option<String>,
    /// An image with one of these names is a published build of this repository.
    pub repository_names: Vec<String>,
    /// Whether this machine can build a Dockerfile.
    pub has_engine: bool,
    /// The manifest for a build from source, if one is possible.
    pub detected: Option<Table>,
    /// The variables that the repository's code reads.
    pub variables: BTreeSet<String>,
}

#[derive(Default, Debug)]
pub struct Translation {
    /// The Compose files that were read.
    pub files: Vec<String>,
    /// File names and contents, in the order of deployment. One without `[image]` is incomplete:
    /// see [`overlay`].
    pub manifests: Vec<(String, Table)>,
    /// The generated secrets that have the same value in several apps.
    pub shared: BTreeSet<String>,
    /// What each service became.
    pub services: BTreeMap<String, String>,
    /// Whether the repository declares a production image that must be built.
    pub needs_engine: bool,
    pub notes: Vec<String>,
}

impl Translation {
    fn note(&mut self, subject: &str, text: impl std::fmt::Display) {
        let note = text::show(&format!("{subject}: {text}."));
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    fn list(&mut self, subject: &str, text: &str, items: impl IntoIterator<Item = impl ToString>) {
        let items: Vec<_> = items.into_iter().map(|it| it.to_string()).collect();
        if !items.is_empty() {
            self.note(subject, format!("{text}: {}", items.join(", ")));
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Unreadable(#[from] PlanError),
    #[error("{place}: {reason}")]
    Invalid { place: String, reason: String },
    #[error("several Compose files fit: {}", .0.join(", "))]
    Ambiguous(Vec<String>),
}

fn invalid(place: &str, reason: impl ToString) -> Error {
    Error::Invalid { place: text::show(place), reason: text::show(&reason.to_string()) }
}

/// Returns `None` if the repository has neither a Compose file nor a Dockerfile.
///
/// # Errors
/// When a file is malformed, or the user must choose one.
pub fn translate(source: &dyn Source, options: &Options) -> Result<Option<Translation>, Error> {
    let files = select::compose_files(source, options)?;
    let dockerfile = options.dockerfile.clone().or_else(|| select::dockerfile(source));
    if files.is_empty() && dockerfile.is_none() {
        return Ok(None);
    }
    let mut out = Translation { files, ..Translation::default() };
    let mut layout = layout::Layout::new(source, options, dockerfile.as_deref(), &mut out)?;
    stores::replace(&mut layout, &mut out);
    variables::share_secrets(&mut layout, &mut out);
    for app in layout.in_order()? {
        let manifest = manifest::write(&layout, app, &mut out)?;
        out.manifests.push((layout.file_name(app), manifest));
    }
    Ok(Some(out))
}
