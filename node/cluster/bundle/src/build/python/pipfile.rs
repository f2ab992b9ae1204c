//! Converts `Pipfile.lock` or `Pipfile` to a requirements file. Pipenv itself no longer runs on
//! the Python versions that many of them name.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::compatibility::portable;
use crate::build::source::{broken_lock, strings};
use crate::build::{PlanError, Source};

/// The file that was read, and the requirements without development packages. Those that name an
/// index or have hashes follow again, in groups that can be installed together.
pub(super) fn requirements(
    source: &dyn Source,
) -> Result<(&'static str, String, Vec<String>), PlanError> {
    let pipfile = source.toml("Pipfile")?.unwrap_or_default();
    let lock = source.json("Pipfile.lock").map_err(broken_lock("pipenv lock"))?.unwrap_or_default();
    let indexes = pipfile["source"].as_array().or(lock["_meta"]["sources"].as_array());
    let indexes = || indexes.into_iter().flatten();
    let option = |position: usize, index: &Value| {
        // The default index is left to the node, which may have a mirror.
        let is_custom = |url: &&str| !url.contains("//pypi.org/") && !url.contains(".python.org/");
        let name = if position == 0 { "--index-url" } else { "--extra-index-url" };
        index["url"].as_str().filter(is_custom).map(|url| format!("{name} {url}\n"))
    };
    let all: String = indexes().enumerate().filter_map(|(at, index)| option(at, index)).collect();
    let locked = || lock["default"].as_object().into_iter().flatten();
    let names: BTreeSet<_> = locked().map(|it| super::normalize(it.0)).collect();
    let declared = pipfile["packages"].as_object().into_iter().flatten();
    let unlocked = declared.filter(|(name, _)| !names.contains(&super::normalize(name)));
    let (mut lines, mut groups) = (Vec::new(), BTreeMap::new());
    for (name, entry) in locked().chain(unlocked) {
        let line = requirement(name, entry);
        let index = entry.get("index").and_then(|name| indexes().find(|it| it["name"] == *name));
        let has_hashes = strings(&entry["hashes"]).next().is_some() && entry["version"].is_string();
        let is_restricted = has_hashes || index.is_some() && indexes().count() > 1;
        if is_restricted && !line.contains('/') && portable(&line, false).is_some() {
            let options = index.map_or(all.clone(), |index| option(0, index).unwrap_or_default());
            *groups.entry((options.clone(), has_hashes)).or_insert(options) += &format!("{line}\n");
        }
        lines.push(line);
    }
    let origin = if lock.is_null() { "Pipfile" } else { "Pipfile.lock" };
    Ok((origin, all + &lines.join("\n"), groups.into_values().collect()))
}

fn requirement(name: &str, entry: &Value) -> String {
    let extras = strings(&entry["extras"]).collect::<Vec<_>>().join(",");
    let extras = if extras.is_empty() { extras } else { format!("[{extras}]") };
    let optional =
        |prefix, key| entry[key].as_str().map(|it| format!("{prefix}{it}")).unwrap_or_default();
    let package = if let Some(url) = entry["git"].as_str() {
        let (commit, folder) = (optional("@", "ref"), optional("#subdirectory=", "subdirectory"));
        format!("{name}{extras} @ git+{}{commit}{folder}", url.trim_start_matches("git+"))
    } else if let Some(path) = entry["path"].as_str().or(entry["file"].as_str()) {
        let option = if entry["editable"] == true { "-e " } else { "" };
        let base = if path.starts_with(['.', '/']) || path.contains(':') { "" } else { "./" };
        format!("{option}{base}{path}{extras}")
    } else {
        let version = entry.as_str().or(entry["version"].as_str()).filter(|it| *it != "*");
        format!("{name}{extras}{}", version.unwrap_or_default())
    };
    let keys = ["sys_platform", "os_name", "platform_system", "platform_machine", "python_version"];
    let short = keys.iter().filter_map(|key| Some(format!("{key} {}", entry[*key].as_str()?)));
    let markers: Vec<_> =
        short.chain(entry["markers"].as_str().map(|it| format!("({it})"))).collect();
    if markers.is_empty() { package } else { format!("{package} ; {}", markers.join(" and ")) }
}
