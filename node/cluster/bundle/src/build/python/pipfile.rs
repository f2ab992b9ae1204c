//! Converts `Pipfile.lock` or `Pipfile` to a requirements file. Pipenv itself no longer runs on
//! the Python versions that many of them name.

use serde_json::Value;

use crate::build::source::{broken_lock, strings};
use crate::build::{PlanError, Source};

/// The file that was read, and the requirements without development packages.
pub(super) fn requirements(source: &dyn Source) -> Result<(&'static str, String), PlanError> {
    let pipfile = source.toml("Pipfile")?.unwrap_or_default();
    let lock = source.json("Pipfile.lock").map_err(broken_lock("pipenv lock"))?.unwrap_or_default();
    let mut lines = Vec::new();
    for (position, index) in pipfile["source"].as_array().into_iter().flatten().enumerate() {
        // The default index is left to the node, which may have a mirror.
        let is_custom = |url: &&str| !url.contains("//pypi.org/") && !url.contains(".python.org/");
        let option = if position == 0 { "--index-url" } else { "--extra-index-url" };
        lines.extend(index["url"].as_str().filter(is_custom).map(|url| format!("{option} {url}")));
    }
    let locked = || lock["default"].as_object().into_iter().flatten();
    let names: std::collections::BTreeSet<_> = locked().map(|it| super::normalize(it.0)).collect();
    let declared = pipfile["packages"].as_object().into_iter().flatten();
    let unlocked = declared.filter(|(name, _)| !names.contains(&super::normalize(name)));
    lines.extend(locked().chain(unlocked).map(|(name, entry)| requirement(name, entry)));
    Ok((if lock.is_null() { "Pipfile" } else { "Pipfile.lock" }, lines.join("\n")))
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
