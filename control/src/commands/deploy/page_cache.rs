//! Warns when `[cdn]` meets a framework whose `s-maxage` assumes a CDN that it can purge.

use std::path::PathBuf;

use rung_bundle::Manifest;
use rung_bundle::build::{Folder, Source};

use crate::output::Screen;

/// The name, the package, and the prefix of the variables of each framework.
const FRAMEWORKS: [(&str, &str, &str); 2] =
    [("Next.js", "next", "NEXT_"), ("Nuxt", "nuxt", "NUXT_")];

/// `folders` hold the app's source.
pub fn warn(screen: &Screen, manifest: &Manifest, folders: &[PathBuf]) {
    if let Some(name) = framework(manifest, folders) {
        screen.note(&format!(
            "warning: {name} sends s-maxage with cached pages, so [cdn] keeps serving them after \
             the app has revalidated them\n  \
             fix: run `ctl cdn purge` after such a change, or remove [cdn]"
        ));
    }
}

fn framework(manifest: &Manifest, folders: &[PathBuf]) -> Option<&'static str> {
    manifest.cdn.as_ref().filter(|_| manifest.has_web())?;
    let read = |folder: &PathBuf| (&Folder(folder) as &dyn Source).json("package.json").ok()?;
    let packages = Vec::from_iter(folders.iter().filter_map(read));
    let found = FRAMEWORKS.into_iter().find(|&(_, package, prefix)| {
        let mut sections =
            packages.iter().flat_map(|it| [&it["dependencies"], &it["devDependencies"]]);
        sections.any(|it| it[package].is_string())
            || manifest.web.command.split([' ', '/', '.']).any(|word| word == package)
            || manifest.env.keys().any(|name| name.starts_with(prefix))
    });
    found.map(|(name, ..)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_framework_with_the_cdn_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let found = |command: &str, rest: &str| {
            let text = format!("name = 'a'\ndomain = 'a.test'\nweb.command = '{command}'\n{rest}");
            framework(&rung_bundle::parse_manifest(&text).unwrap(), &[folder.path().into()])
        };
        assert_eq!(found("node a.js", "[cdn]"), None);
        assert_eq!(found("node .next/standalone/server.js", "[cdn]"), Some("Next.js"));
        std::fs::write(folder.path().join("package.json"), r#"{"dependencies": {"nuxt": "4"}}"#)
            .unwrap();
        assert_eq!([found("node a.js", "[cdn]"), found("node a.js", "")], [Some("Nuxt"), None]);
    }
}
