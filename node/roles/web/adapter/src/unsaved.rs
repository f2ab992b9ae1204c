//! The warning about files that apps write outside their shared directories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::{State, View};
use rung_host::doctor::finding;
use rung_proto::api::{Finding, Severity};
use rung_proto::soft::UnsavedFiles;
use rung_runtime::TaskResult;

use crate::WebRole;

/// The pause between scans grows with the number of directory entries that the last one read.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
const INTERVAL_PER_ENTRY: Duration = Duration::from_millis(50);
const MAX_EXAMPLES: usize = 3;
/// Limits the size of the soft state.
const MAX_APPS: usize = 16;

/// Scans the instances of this node and publishes the result. Never ends.
pub async fn publish(role: Arc<WebRole>) -> TaskResult {
    let mut interval = MIN_INTERVAL;
    loop {
        tokio::time::sleep(interval.min(MAX_INTERVAL)).await;
        interval = MIN_INTERVAL;
        let state = role.host.control.state();
        let mut apps: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
        for placed in state.instances.values().filter(|placed| placed.node == role.host.id) {
            let app = state.apps.get(&placed.app);
            let Some(release) = app.and_then(|app| app.releases.get(&placed.release)) else {
                continue;
            };
            let scan = role.web.scan_unsaved(placed.id, release.manifest.image.is_some()).await;
            interval += INTERVAL_PER_ENTRY * scan.visited as u32;
            apps.entry(&placed.app).or_default().extend(scan.paths);
        }
        let apps = apps.into_iter().filter(|(_, paths)| !paths.is_empty()).take(MAX_APPS);
        let unsaved = apps.map(|(app, paths)| UnsavedFiles {
            app: app.clone(),
            count: paths.len() as u64,
            examples: paths.into_iter().take(MAX_EXAMPLES).collect(),
        });
        let unsaved: Vec<_> = unsaved.collect();
        role.host.soft.update(|mine| mine.unsaved = unsaved);
    }
}

/// One finding for each app.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut apps: BTreeMap<&str, (u64, BTreeSet<&str>)> = BTreeMap::new();
    let nodes = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    let reports = nodes.flat_map(|(_, soft)| &soft.unsaved);
    for report in reports.filter(|report| state.apps.contains_key(&report.app)) {
        let (count, examples) = apps.entry(&report.app).or_default();
        *count += report.count;
        examples.extend(report.examples.iter().map(String::as_str));
    }
    let describe = |(app, (count, examples)): (&str, (u64, BTreeSet<&str>))| {
        let examples: Vec<_> = examples.into_iter().take(MAX_EXAMPLES).collect();
        let files = if count == 1 { "1 file".to_owned() } else { format!("{count} files") };
        let message = format!(
            "{app} has written {files} into its own folder, which other instances do not see and \
             the next restart discards: {}",
            examples.join(", ")
        );
        let directory = examples.iter().find_map(|path| top_directory(path)).unwrap_or("media");
        let next = format!(
            "to keep uploads, set `[files] dirs = [{directory:?}]` in its rung.toml and deploy; \
             write temporary files to $TMPDIR"
        );
        finding(Severity::Warning, "unsaved-files", message, &next)
    };
    apps.into_iter().map(describe).collect()
}

/// The top-level directory of a path in an app's folder, or the parent of one in an image.
fn top_directory(path: &str) -> Option<&str> {
    let split = if path.starts_with('/') { path.rsplit_once('/') } else { path.split_once('/') };
    split.map(|(directory, _)| directory).filter(|directory| !directory.is_empty())
}
