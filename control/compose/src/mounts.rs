//! Sorts mounts into data, configuration, source, and what a cluster cannot provide.

use std::collections::BTreeSet;

use rung_bundle::build::Source;
use serde_json::Value;
use toml::Table;

use crate::Translation;
use crate::layout::{App, Layout};
use crate::service::Service;
use crate::text::{entries, groups, is, is_within, join, string};

const OUTSIDE: &str = r"^(/|~|\.\.(/|$))";
const MAX_CONFIGURATION_BYTES: usize = 64 * 1024;

fn has_code(source: &dyn Source, path: &str) -> bool {
    let code = r"\.(py|rb|php|[jt]sx?|go|rs|java|exs?|vue|html)$|^(package\.json|Gemfile)$";
    source.list(path).iter().any(|it| is(code, it))
}

pub fn is_source(source: &dyn Source, service: &Service, mount: &Value) -> bool {
    let Some(path) = mount["path"].as_str().filter(|it| !is(OUTSIDE, it)) else { return false };
    let context = service.origin("context");
    path.is_empty()
        || service.stage.is_some()
            && (is_within(context, path)
                || is("(^|/)src$", path)
                || has_code(source, path) && !is_data(path))
}

/// Such directories often hold an `index.php` or a generated settings file.
fn is_data(path: &str) -> bool {
    is("data|upload|media|storage|files|plugins|config|content", path)
}

pub fn configuration(source: &dyn Source, service: &Service) -> String {
    let mounts = entries(&service.keys["volumes"]).filter(|it| !is_source(source, service, it.1));
    let paths = mounts.filter_map(|it| it.1["path"].as_str()).filter(|it| !is(OUTSIDE, it));
    let files = paths.flat_map(|path| {
        source.list(path).into_iter().chain([String::new()]).map(move |it| join(path, &it))
    });
    let files =
        files.filter(|it| is(r"(\.(conf|cfg|ini|ya?ml|toml|json|template)|Caddyfile)$", it));
    let texts = files.take(16).filter_map(|it| source.text(&it).ok().flatten());
    texts.filter(|it| it.len() <= MAX_CONFIGURATION_BYTES).map(|it| it + "\n").collect()
}

/// Returns `[volume] dirs` and `[image] copy`.
pub fn sort(layout: &Layout, app: &App, out: &mut Translation) -> (Vec<String>, Table) {
    let (source, mut dirs, mut copies) = (layout.source, BTreeSet::new(), Table::new());
    for service in &app.services {
        dirs.extend(service.stage.iter().flat_map(|stage| stage.volumes.clone()));
        for (target, mount) in entries(&service.keys["volumes"]) {
            let mut note = |text: String| out.note(&service.name, text);
            let (path, is_read_only) = (string(&mount["path"]), mount["read_only"] == true);
            let is_file = is(r"[^/]\.[a-z]\w{1,6}$", target) && source.list(path).is_empty();
            if mount["path"].is_null() {
                // These volumes only shield installed dependencies from a source mount.
                if is(r"/(node_modules|\.?venv|vendor|bundle|\.next|__pycache__)$", target) {
                    continue;
                }
            } else if is(OUTSIDE, path) {
                note(format!(
                    "the host path {path} is refused, since an app cannot use a node's files"
                ));
                if is_read_only || is_file || is("^/($|(etc|proc|sys|dev|run|var/run)(/|$))", path)
                {
                    continue;
                }
            } else if is_source(source, service, mount) {
                note(format!(
                    "the source mount at {target} was dropped; files written there are lost"
                ));
                continue;
            } else if is_file && (!source.has(path) || is(r"\.(db|sqlite3?|log)$", path)) {
                note(format!(
                    "the mount of {path} is not honored. Keep data in a directory of [volume], or list configuration in [image] copy"
                ));
                continue;
            } else if source.has(path)
                && (is_read_only
                    || matches!(source.read(path), Ok(Some(_)))
                    || is("^/(etc/|docker-entrypoint|usr/share/nginx)", target)
                    || has_code(source, path) && !is_data(path))
            {
                if layout.is_production || !app.is_main {
                    note(format!("each deploy copies {path} to {target}; changes there are lost"));
                    copies.insert(target.clone(), path.into());
                }
                continue;
            } else if source.list(path).iter().any(|it| !it.starts_with('.')) {
                note(format!("the files in {path} are not copied into the volume; use `ctl run`"));
            }
            let is_same = |it: &Value| {
                it["path"] == mount["path"] && it["name"] == mount["name"] && it["name"] != ""
            };
            let others = layout.others(app).flat_map(|it| &it.services);
            for other in others.filter(|it| entries(&it.keys["volumes"]).any(|it| is_same(it.1))) {
                note(format!(
                    "{target} is not shared with {}: a volume belongs to one app",
                    other.name
                ));
            }
            dirs.insert(target.clone());
        }
    }
    (outermost(&dirs), copies)
}

pub fn outermost(dirs: &BTreeSet<String>) -> Vec<String> {
    let is_nested = |dir: &String| dirs.iter().any(|it| it != dir && is_within(dir, it));
    dirs.iter().filter(|dir| !is_nested(dir)).cloned().collect()
}

/// For a build from source: moves the image's data directories into the app's folder.
pub fn move_into_folder(
    service: &Service,
    dirs: &mut [String],
    env: &mut Table,
    out: &mut Translation,
) {
    let stage = service.stage.clone().unwrap_or_default();
    let mounted = entries(&service.keys["volumes"]).filter(|it| it.1["path"] == "").map(|it| it.0);
    let roots: Vec<_> = mounted
        .chain(&stage.source_directory)
        .chain([&stage.workdir])
        .filter(|it| !it.is_empty())
        .collect();
    for dir in dirs {
        let inside = roots.iter().find_map(|it| dir.strip_prefix(it.as_str())?.strip_prefix('/'));
        let new = inside.map_or(format!("volumes{dir}"), str::to_owned);
        if inside.is_none() {
            out.note(&service.name, format!("{dir} became {new}; check that the app writes there"));
        }
        let moved = |value: &str| {
            let [scheme, path] = groups(r"^([\w+]+:(?:///)?)?(/.*)", value)?;
            is_within(path, dir)
                .then(|| format!("{scheme}{}", path.replacen(dir.as_str(), &new, 1)))
        };
        for (name, value) in stage.env.iter().chain(&service.env) {
            if env.get(name).is_none_or(|it| it.as_str() == Some(value.as_str())) {
                env.extend(moved(value).map(|it| (name.clone(), it.into())));
            }
        }
        *dir = new;
    }
}
