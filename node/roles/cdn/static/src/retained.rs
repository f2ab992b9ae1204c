//! Which deleted files a purge names: those that only earlier releases still serve.

use std::sync::Arc;

use rung_compress::Coding;

use crate::file_set::FileSet;
use crate::names::{below, decode};
use crate::site::{Availability, Mount, Release, Site};

/// The name of a file, and a release that serves it.
type Retained<'a, R> = (String, &'a Mount<R>);

/// The files of one release that a purged path names.
enum Named {
    /// The files that can be the response for one URL.
    Files(Vec<String>),
    /// All names with this beginning.
    Starting(String),
}

impl<R: Release> Site<R> {
    /// The files that `target` names and the current release lacks, each with a release that
    /// serves it. A final `*` matches any rest of a path.
    ///
    /// # Errors
    /// The releases to load first.
    pub fn retained(&self, target: &str) -> Result<Vec<Retained<'_, R>>, Vec<&Arc<R>>> {
        let others = self.recent.iter().chain(&self.older);
        let named = Vec::from_iter(others.filter_map(|it| Some((it, self.named(it, target)?))));
        let Some(current) = self.current.as_ref().filter(|_| !named.is_empty()) else {
            return Ok(Vec::new());
        };
        let present = loaded(current).ok_or_else(|| vec![&current.release])?;
        let (mut found, mut not_loaded) = (Vec::new(), Vec::new());
        for (mount, named) in named {
            let mut names: Vec<String> = match (named, loaded(mount)) {
                (Named::Files(names), _) if names.iter().any(|it| present.get(it).is_some()) => {
                    continue;
                }
                (_, None) => {
                    not_loaded.push(&mount.release);
                    continue;
                }
                (Named::Files(names), Some(files)) => {
                    let all = names.iter().flat_map(|it| with_precompressed(it));
                    all.filter(|it| files.get(it).is_some()).collect()
                }
                (Named::Starting(start), Some(files)) => {
                    files.names().filter(|it| it.starts_with(&start)).map(str::to_owned).collect()
                }
            };
            names.retain(|it| present.get(it).is_none() && !mount.withdrawn.contains(it));
            found.extend(names.into_iter().map(|name| (name, mount)));
        }
        if not_loaded.is_empty() { Ok(found) } else { Err(not_loaded) }
    }

    fn named(&self, mount: &Mount<R>, target: &str) -> Option<Named> {
        let path = target.split('?').next()?;
        let (path, is_wildcard) = path.strip_suffix('*').map_or((path, false), |it| (it, true));
        if is_wildcard && mount.prefix.starts_with(path) {
            return Some(Named::Starting(String::new()));
        }
        let versioned = self.mounts().find_map(|it| it.versioned(path.as_bytes()));
        let rest = decode(versioned.or_else(|| below(path.as_bytes(), &mount.prefix))?)?;
        let name = rest.trim_start_matches('/');
        if is_wildcard {
            return Some(Named::Starting(name.to_owned()));
        }
        let index = format!("{}/index.html", name.trim_end_matches('/'));
        let index = index.trim_start_matches('/').to_owned();
        Some(Named::Files(vec![name.to_owned(), format!("{name}.html"), index]))
    }
}

fn loaded<R: Release>(mount: &Mount<R>) -> Option<&FileSet> {
    if let Availability::Ready(files) = mount.release.files() { Some(files) } else { None }
}

fn with_precompressed(name: &str) -> impl Iterator<Item = String> {
    let suffixes = std::iter::once("").chain(Coding::ALL.map(Coding::suffix));
    suffixes.map(move |suffix| format!("{name}{suffix}"))
}
