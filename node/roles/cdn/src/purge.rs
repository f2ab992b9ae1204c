//! Which stored responses a purge names.

mod matching;

use rung_api::Purge;

use crate::cache::parts;
use crate::store::Page;
pub use matching::page_tag;
use matching::{matches_url, stored_tag};

/// Whether a purge is about what is stored under `key`.
pub fn names(purge: &Purge, key: &[u8], page: &Page) -> bool {
    let Some((app, _, host, path)) = parts(key) else { return false };
    match purge {
        Purge::App(name) => app == name,
        Purge::Url { host: wanted, path: wanted_path } => {
            matches_url((wanted, wanted_path), (host, path))
        }
        Purge::Tag(tag) => match page {
            Page::Passing => false,
            Page::Objects(objects) => {
                let wanted = stored_tag(tag, app);
                objects.iter().flat_map(|object| &object.tags).any(|own| **own == *wanted)
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_purged_with_every_scheme_and_port_and_nothing_else_is() {
        let named =
            |url: &str, key: &str| names(&Purge::url(url).unwrap(), key.as_bytes(), &Page::Passing);
        for key in ["photos\0s\0photos.test\0/a", "photos\0p\0photos.test:8080\0/a"] {
            assert!(named("photos.test/a", key) && named("photos.test/*", key));
            assert!(!named("photos.test/", key) && !named("photos.test/a?b", key));
            assert!(!named("hotos.test/a", key) && !named("photos.test/b*", key));
        }
    }
}
