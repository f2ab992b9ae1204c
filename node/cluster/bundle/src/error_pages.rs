//! Reads the files that `[web.error_pages]` names from a bundle, without unpacking it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use crate::archive::{ArchiveError, Item, Limits, visit};

/// The largest error page. Every load balancer holds the pages of every app in memory.
pub const MAX_PAGE_BYTES: u64 = 256 * 1024;

/// The contents of the files at `paths`. A file that is missing or too large is left out.
///
/// # Errors
/// When the bundle is damaged before the last of these files.
pub fn read<R: Read>(
    bundle: R,
    limits: &Limits,
    paths: &BTreeSet<String>,
) -> Result<BTreeMap<String, Vec<u8>>, ArchiveError> {
    let mut pages = BTreeMap::new();
    let visited = visit(bundle, limits, &mut |item| {
        let Item::File { path, content, .. } = item else { return Ok(()) };
        if paths.contains(path) {
            let mut page = Vec::new();
            let mut limited = Read::take(&mut *content, MAX_PAGE_BYTES + 1);
            limited.read_to_end(&mut page).map_err(ArchiveError::Damaged)?;
            if page.len() as u64 <= MAX_PAGE_BYTES {
                pages.insert(path.to_owned(), page);
            }
        }
        if pages.len() == paths.len() {
            // Any error stops the visit.
            return Err(ArchiveError::NoManifest);
        }
        io::copy(content, &mut io::sink()).map(drop).map_err(ArchiveError::Damaged)
    });
    match visited {
        Err(error) if pages.len() < paths.len() => Err(error),
        _ => Ok(pages),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{PackError, pack_to_vec};

    #[test]
    fn pages_are_checked_when_packed_and_read_from_the_bundle() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| fs::write(folder.path().join(name), bytes).unwrap();
        let pack = || pack_to_vec(folder.path(), &Limits::default());
        let manifest = "name = 'a'\ndomain = 'a.test'\n[web]\ncommand = 'x'\n\
                        error_pages = { 502 = 'down.html' }";
        write("rung.toml", manifest.as_bytes());
        write("app.js", b"code");
        assert!(matches!(pack(), Err(PackError::ErrorPageMissing(_))));
        write("down.html", &vec![b'x'; MAX_PAGE_BYTES as usize + 1]);
        assert!(matches!(pack(), Err(PackError::ErrorPageTooLarge(_))));
        write("down.html", b"down");
        let (_, bundle) = pack().unwrap();
        for paths in [vec!["down.html"], vec!["down.html", "absent.html"]] {
            let paths = paths.into_iter().map(str::to_owned).collect();
            let pages = read(&bundle[..], &Limits::default(), &paths).unwrap();
            assert_eq!(Vec::from_iter(pages), [("down.html".to_owned(), b"down".to_vec())]);
        }
    }
}
