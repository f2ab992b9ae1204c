//! Checks that the home page of a static site can load its scripts and style sheets.

use std::path::Path;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use rung_bundle::Manifest;
use rung_bundle::layer::Part;

use super::{Finding, read_start};
use crate::home_page::{local_path, style_sources};

const MAX_ANCHORS: usize = 200;
const SOURCE_SUFFIXES: [&str; 4] = [".jsx", ".ts", ".tsx", ".vue"];
const IMAGE_TYPES: [&str; 7] = ["avif", "gif", "jpeg", "jpg", "png", "svg", "webp"];
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');

pub(super) fn finding(folder: &Path, manifest: &Manifest) -> Option<Finding> {
    let files = manifest.files.as_ref().filter(|_| !manifest.has_web())?;
    let root = folder.join(&files.dir);
    let page = files.fallback.as_deref().unwrap_or("index.html");
    let html = read_start(&root.join(page))?;
    let prefix = format!("{}/", files.path);
    let urls = page_assets(&html, &manifest.domain, &prefix);
    let assets: Vec<_> = urls.iter().filter_map(|it| it.split('?').next()).collect();
    let is_source = |path: &&str| SOURCE_SUFFIXES.iter().any(|it| path.ends_with(it));
    if assets.iter().any(is_source) || html.contains("\"%PUBLIC_URL%") {
        return Some(Finding {
            problem: format!("{page} loads source code that browsers cannot run"),
            fix: "add [build], and set [static] dir to the build's output".into(),
        });
    }
    let is_unreachable = |name: &&str| is_unreachable(folder, &root, manifest, name);
    let names = assets.iter().filter_map(|it| it.strip_prefix(&prefix));
    if let Some(name) = names.map(|it| it.trim_start_matches('/')).find(is_unreachable) {
        return Some(Finding {
            problem: format!(
                "{page} loads {name}, but links and a build's dependencies are not served"
            ),
            fix: "copy the site to a new directory with `cp -RL` in [build] after, and name that \
                  in [static] dir"
                .into(),
        });
    }
    // Many working sites have a dead link. If all are dead, the directory or base path is wrong.
    let exists = |path: &&str| {
        let path = percent_decode_str(path).decode_utf8_lossy();
        let file = path.strip_prefix(&prefix).map(|it| root.join(it.trim_start_matches('/')));
        file.is_some_and(|file| file.is_file())
    };
    let first = assets.first().filter(|_| !assets.iter().any(exists))?;
    let is_leftover = has_remote_styles(&html, &manifest.domain)
        && assets.iter().all(|it| it.ends_with(".css"))
        && style_sources::are_absent(vec![folder.into()], &urls);
    (!is_leftover).then(|| Finding {
        problem: format!("no script or style sheet of {page} is served, such as {first}"),
        fix: "check [static] dir and path against the build's output and base path, and check \
              .rungignore"
            .into(),
    })
}

/// Load balancers follow no links, and have only one layer of a build.
pub(super) fn is_unreachable(folder: &Path, root: &Path, manifest: &Manifest, name: &str) -> bool {
    let mut parents = Path::new(name).ancestors().filter(|it| it.file_name().is_some());
    let is_dependency = manifest.build.is_some() && root == folder && Part::of(name) != Part::App;
    root.join(name).is_file() && (is_dependency || parents.any(|it| root.join(it).is_symlink()))
}

/// The path and query of each local script and style sheet of the page at `path`.
pub fn page_assets(html: &str, host: &str, path: &str) -> Vec<String> {
    resources(html, host, path, false)
}

/// Like [`page_assets`], with images.
pub fn page_resources(html: &str, host: &str, path: &str) -> Vec<String> {
    resources(html, host, path, true)
}

fn resources(html: &str, host: &str, path: &str, includes_images: bool) -> Vec<String> {
    let (mut base, mut assets) = (Some(path.to_owned()), Vec::new());
    for tag in tags(html) {
        let url = |name| {
            let value = attribute(tag, name).map(str::trim);
            let value = value.filter(|it| !matches!(*it, "" | "#"))?;
            // Browsers normalize URLs in the same way.
            let value = value.replace('\\', "/");
            local_path(host, base.as_deref()?, &utf8_percent_encode(&value, ESCAPED).to_string())
        };
        let is_script = matches!(attribute(tag, "type"), None | Some("module" | "text/javascript"));
        match tag.split_whitespace().next() {
            Some("base") if tag.contains("href=") => base = url("href"),
            Some("script") if is_script => assets.extend(url("src")),
            Some("link") if tag.contains("stylesheet") => assets.extend(url("href")),
            Some("img") if includes_images => assets.extend(url("src").filter(|it| is_image(it))),
            _ => {}
        }
    }
    assets
}

/// As opposed to an expression that a script evaluates.
fn is_image(url: &str) -> bool {
    let extension = url.split('?').next().and_then(|it| it.rsplit('.').next()).unwrap_or_default();
    !url.contains('{') && IMAGE_TYPES.iter().any(|it| it.eq_ignore_ascii_case(extension))
}

/// The distinct local targets of the first links of the page at `path`.
pub fn page_links(html: &str, host: &str, path: &str) -> Vec<String> {
    let mut links = Vec::new();
    for tag in tags(html).filter(|it| it.split_whitespace().next() == Some("a")).take(MAX_ANCHORS) {
        let link = attribute(tag, "href").and_then(|url| local_path(host, path, url));
        let new = link.filter(|it| !links.contains(it));
        links.extend(new);
    }
    links
}

/// Whether the page loads a style sheet from another host, other than for fonts or icons.
pub fn has_remote_styles(html: &str, host: &str) -> bool {
    let links = tags(html).filter(|it| it.starts_with("link") && it.contains("stylesheet"));
    links.filter_map(|it| attribute(it, "href")).any(|url| {
        ["https://", "//"].iter().any(|it| url.starts_with(it))
            && ![host, "font", "icon"].iter().any(|it| url.contains(it))
    })
}

fn tags(html: &str) -> impl Iterator<Item = &str> {
    let markup = html.split("-->").filter_map(|it| it.split("<!--").next());
    markup.flat_map(|it| it.split('<')).filter_map(|it| Some(it.split_once('>')?.0))
}

fn attribute<'a>(tag: &'a str, name: &str) -> Option<&'a str> {
    let value = tag.split_once(&format!("{name}="))?.1;
    match value.strip_prefix(['"', '\'']) {
        Some(quoted) => quoted.split(['"', '\'']).next(),
        None => value.split_whitespace().next(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unbuilt_page_a_wrong_base_path_and_unreachable_files_are_found() {
        let text = "name = 'a'\ndomain = 'a.test'\n[static]\ndir = '.'\npath = '/shop'\n[build]";
        let manifest = rung_bundle::parse_manifest(text).unwrap();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("a.js"), "").unwrap();
        std::fs::create_dir(folder.path().join("vendor")).unwrap();
        std::fs::write(folder.path().join("vendor/b.js"), "").unwrap();
        std::os::unix::fs::symlink("vendor", folder.path().join("linked")).unwrap();
        for (html, is_broken) in [
            ("<link rel=stylesheet href=''><script src='#'>", false),
            ("<script src=a.js><script src=vendor/b.js>", true),
            ("<script src=a.js><script src=linked/b.js>", true),
            ("<script src=/shop/a.js?v=1></script><link rel=stylesheet href=gone.css>", false),
            ("<!-- <script src='gone.js'> --><script src='//cdn.test/a.js'>", false),
            ("<script src='./a.js'><script type='text/babel' src='b.jsx'>", false),
            ("<script src='a.js'><script type='module' src='main.tsx'>", true),
            ("<script src=\"/a.js\">", true),
            ("<link rel=stylesheet href=gone.css>", true),
            ("<link rel=stylesheet href=gone.css><link rel=stylesheet href=//cdn.test/b>", false),
            ("<script src=' .\\%61.js'>", false),
            ("<script src='{{site.url}}/a.js'>", true),
            ("<script src='a b.js'>", true),
            ("<base href='/'><script src='a.js'>", true),
        ] {
            std::fs::write(folder.path().join("index.html"), html).unwrap();
            assert_eq!(finding(folder.path(), &manifest).is_some(), is_broken, "{html}");
        }
    }
}
