//! Workspaces of npm, Yarn, pnpm and Bun, whose packages are installed together.

use std::collections::BTreeSet;
use std::path::Path;

use rung_bundle::build::{Folder, Source};
use serde_json::Value;

use super::config::{Build, Config};
use super::project::{Pattern, Project, find, is_plain, split};

const MAX_PACKAGES: usize = 500;
const MAX_DEPTH: usize = 3;

/// The patterns for the directories of its packages. Empty unless it is a workspace.
fn patterns(source: &dyn Source) -> Vec<String> {
    let package = source.json("package.json").ok().flatten().unwrap_or_default();
    let pnpm = source.text("pnpm-workspace.yaml").ok().flatten().unwrap_or_default();
    let listed = find(r"(?s)^packages:(.*?)(?:^\w|\z)", &pnpm).unwrap_or_default();
    let text =
        format!("{} {listed}", package.get("workspaces").map(Value::to_string).unwrap_or_default());
    Pattern::new(r"(?:^|[^!\w./*-])(?:\./)?([\w*][\w./*-]*)")
        .all(&text)
        .map(str::to_owned)
        .collect()
}

fn is_member(dir: &str, patterns: &[String]) -> bool {
    patterns.iter().any(|it| {
        it.split_once('*')
            .map_or(dir == it.trim_end_matches('/'), |(prefix, _)| dir.starts_with(prefix))
    })
}

/// The directories and manifests of its packages.
fn packages<'a>(top: &'a Project) -> Vec<(&'a str, Value)> {
    let patterns = patterns(top.source);
    let paths = top
        .paths(r"/package\.json$")
        .into_iter()
        .filter(|it| is_member(split(it).0, &patterns))
        .take(MAX_PACKAGES);
    paths.filter_map(|path| Some((split(path).0, top.source.json(path).ok()??))).collect()
}

/// The services of a workspace that does not start one itself.
pub fn services<'a>(top: &'a Project) -> Vec<&'a str> {
    let starts =
        |it: &Value| ["start", "preview"].iter().any(|name| it["scripts"][name].is_string());
    let is_app = top.has("Procfile")
        || top.source.json("package.json").is_ok_and(|it| it.as_ref().is_some_and(starts));
    let packages = if is_app { Vec::new() } else { packages(top) };
    packages.into_iter().filter(|it| starts(&it.1)).map(|it| it.0).collect()
}

/// Has the build install the workspace around `folder`.
pub fn configure(folder: &Path, config: &mut Config) -> Option<()> {
    let mut parents = folder.ancestors().skip(1).take(MAX_DEPTH);
    let root = parents
        .find(|it| !patterns(&Folder(it)).is_empty())
        .filter(|_| folder.join("package.json").is_file())?;
    let dir = folder
        .strip_prefix(root)
        .ok()?
        .to_str()
        .filter(|it| is_plain(it) && is_member(it, &patterns(&Folder(root))))?;
    let (source, up) = (Folder(root), vec![".."; dir.split('/').count()].join("/"));
    let top = Project::read(root, &source).ok()?;
    if !top.source.json("package.json").ok()??["scripts"]["build"].is_string() {
        let mut order = Vec::new();
        visit(dir, &packages(&top), &mut BTreeSet::new(), &mut order);
        config
            .after_build
            .splice(0..0, order.iter().map(|it| format!("npm --prefix {up}/{it} run build")));
    }
    for pattern in config.ignore.iter_mut().chain(&mut config.build_outputs) {
        *pattern = pattern.replacen(
            '/',
            &format!("/{dir}/"),
            usize::from(pattern.starts_with(['/', '!'])),
        );
    }
    config.note(format!(
        "{dir} is part of a workspace. [build] root uploads and installs all of it."
    ));
    (config.root, config.build) = (Some(up), Build::Detected);
    Some(())
}

/// Adds the packages with a build script that `dir` needs, each after its own dependencies.
fn visit<'a>(
    dir: &str,
    all: &[(&'a str, Value)],
    seen: &mut BTreeSet<&'a str>,
    order: &mut Vec<&'a str>,
) {
    let Some((dir, package)) =
        all.iter().find(|it| it.0 == dir && is_plain(dir) && seen.insert(it.0))
    else {
        return;
    };
    for (other, sibling) in all {
        let needs = |name: &str| {
            ["dependencies", "devDependencies"].iter().any(|it| package[it][name].is_string())
        };
        if sibling["name"].as_str().is_some_and(needs) {
            visit(other, all, seen, order);
        }
    }
    order.extend(package["scripts"]["build"].is_string().then_some(dir));
}
