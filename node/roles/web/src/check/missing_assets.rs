//! Lists the files that a static site's pages load in vain. Many working sites have some, so they
//! do not stop a deploy.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use rung_bundle::Manifest;

use super::site::{is_unreachable, page_links, page_resources};
use super::{Finding, read_start};

const MAX_PAGES: usize = 50;
const MAX_ASSETS: usize = 5000;
const MAX_SHOWN: usize = 5;

pub(super) fn warning(folder: &Path, manifest: &Manifest) -> Option<Finding> {
    let missing = find(folder, manifest).filter(|it| !it.is_empty())?;
    let mut list = missing[..missing.len().min(MAX_SHOWN)].join(", ");
    if missing.len() > MAX_SHOWN {
        list += &format!(" and {} more", missing.len() - MAX_SHOWN);
    }
    Some(Finding {
        problem: format!("the pages load files that are not served: {list}"),
        fix: "correct those URLs, or add the files to [static] dir and check .rungignore".into(),
    })
}

/// Follows links from the home page.
fn find(folder: &Path, manifest: &Manifest) -> Option<Vec<String>> {
    let files = manifest.files.as_ref().filter(|_| !manifest.has_web())?;
    let (root, prefix) = (folder.join(&files.dir), format!("{}/", files.path));
    let served = |url: &str| -> Option<PathBuf> {
        let name = url.split('?').next()?.strip_prefix(&prefix)?;
        let name = percent_decode_str(name).decode_utf8().ok()?;
        let index = if name.is_empty() || name.ends_with('/') { "index.html" } else { "" };
        let name = format!("{}{index}", name.trim_start_matches('/'));
        let is_hidden = name.split('/').any(|it| it.starts_with('.') && it != ".well-known");
        let file = root.join(&name);
        (!is_hidden && file.is_file() && !is_unreachable(folder, &root, manifest, &name))
            .then_some(file)
    };
    let home = served(&prefix).or_else(|| Some(root.join(files.fallback.as_ref()?)))?;
    let (mut pages, mut assets) = (vec![(prefix.clone(), home)], BTreeSet::new());
    for index in 0..MAX_PAGES {
        let Some((url, file)) = pages.get(index) else { break };
        let html = read_start(file).unwrap_or_default();
        let found = page_resources(&html, &manifest.domain, url);
        assets.extend(found.into_iter().take(MAX_ASSETS - assets.len()));
        for link in page_links(&html, &manifest.domain, url) {
            if let Some(file) = served(&link)
                && file.extension().is_some_and(|it| it == "html" || it == "htm")
                && pages.len() < MAX_PAGES
                && pages.iter().all(|it| it.1 != file)
            {
                pages.push((link, file));
            }
        }
    }
    Some(assets.into_iter().filter(|url| served(url).is_none()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_assets_of_linked_pages_are_resolved_as_in_a_browser() {
        let text = "name = 'a'\ndomain = 'a.test'\n[static]\ndir = '.'\npath = '/shop'\n[build]";
        let manifest = rung_bundle::parse_manifest(text).unwrap();
        let folder = tempfile::tempdir().unwrap();
        for (name, html) in [
            (
                "index.html",
                "<a href=b/><img src='b\\ä 1.png?2'><img src='{{a}}.png'><img :src=a.b>",
            ),
            ("b/index.html", "<a href=../><a href=c.html><img src='ä 2.PNG'><script src=/a.js>"),
            ("b/c.html", "<img src=../vendor/a.png><img src=//cdn.test/a.png>"),
            ("b/ä 1.png", ""),
            ("vendor/a.png", ""),
            ("unlinked.html", "<img src=gone.png>"),
        ] {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, html).unwrap();
        }
        let expected = ["/a.js", "/shop/b/%C3%A4%202.PNG", "/shop/vendor/a.png"];
        assert_eq!(find(folder.path(), &manifest).unwrap(), expected);
    }
}
