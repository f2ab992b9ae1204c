//! The warning about files that apps write outside their shared directories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_control_plane::{State, View};
use rung_host::doctor::finding;
use rung_host::protocol::service;
use rung_proto::api::{Finding, Severity};
use rung_proto::soft::UnsavedFiles;
use rung_proto::{Failure, NodeId, encoding};
use rung_runtime::TaskResult;
use rung_transport::{IncomingCall, Lane};

use crate::WebRole;

/// The pause between scans grows with the number of directory entries that the last one read.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
const INTERVAL_PER_ENTRY: Duration = Duration::from_millis(50);
const SCAN_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_EXAMPLES: usize = 3;
/// Limits the size of the soft state.
const MAX_APPS: usize = 16;

/// Scans the instances of this node and publishes the result. Never ends.
pub async fn publish(role: Arc<WebRole>) -> TaskResult {
    let mut interval = MIN_INTERVAL;
    loop {
        tokio::time::sleep(interval.min(MAX_INTERVAL)).await;
        let (unsaved, visited) = scan(&role, None).await;
        interval = MIN_INTERVAL + INTERVAL_PER_ENTRY * visited as u32;
        role.host.soft.update(|mine| mine.unsaved = unsaved);
    }
}

/// Scans this node's instances of one app, or of all. Also returns the number of entries read.
async fn scan(role: &WebRole, only: Option<&str>) -> (Vec<UnsavedFiles>, usize) {
    let (state, mut visited) = (role.host.control.state(), 0);
    let mut apps: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for placed in state.instances.values() {
        if placed.node != role.host.id || only.is_some_and(|app| app != placed.app) {
            continue;
        }
        let app = state.apps.get(&placed.app);
        let Some(release) = app.and_then(|app| app.releases.get(&placed.release)) else { continue };
        let scan = role.web.scan_unsaved(placed.id, release.manifest.image.is_some()).await;
        visited += scan.visited;
        apps.entry(&placed.app).or_default().extend(scan.paths);
    }
    let apps = apps.into_iter().filter(|(_, paths)| !paths.is_empty()).take(MAX_APPS);
    let unsaved = apps.map(|(app, paths)| UnsavedFiles {
        app: app.clone(),
        count: paths.len() as u64,
        examples: choose_examples(paths),
    });
    (unsaved.collect(), visited)
}

/// Lets other nodes request a scan of one app.
pub fn serve(role: &Arc<WebRole>) -> Result<(), Failure> {
    let scanner = Arc::clone(role);
    let handler = rung_runtime::service(move |call: IncomingCall| {
        let (role, app) = (Arc::clone(&scanner), String::from_utf8_lossy(&call.body).into_owned());
        async move { Ok(Bytes::from(encoding::encode(&scan(&role, Some(&app)).await.0))) }
    });
    role.host.serve_calls(service::UNSAVED_FILES, "unsaved-files", handler)
}

/// The finding for one app from a new scan, because the published one can be minutes old. The
/// published one stands in for a node that does not respond.
pub async fn current_findings(role: &WebRole, app: &str) -> Vec<Finding> {
    let (state, view) = (role.host.control.state(), role.host.view());
    let placed = state.instances.values().filter(|it| it.app == app && view.is_up(it.node));
    let nodes: BTreeSet<NodeId> = placed.map(|it| it.node).collect();
    let scans = join_all(nodes.iter().map(|node| scan_node(role, *node, app))).await;
    let published = |node: &NodeId| view.soft.get(node).map(|soft| soft.unsaved.clone());
    let reports = nodes.iter().zip(scans).filter_map(|(node, it)| it.or_else(|| published(node)));
    let reports: Vec<_> = reports.flatten().collect();
    summarize(reports.iter().filter(|report| report.app == app))
}

async fn scan_node(role: &WebRole, node: NodeId, app: &str) -> Option<Vec<UnsavedFiles>> {
    if node == role.host.id {
        return Some(tokio::time::timeout(SCAN_TIMEOUT, scan(role, Some(app))).await.ok()?.0);
    }
    if role.host.control.state().format < 16 {
        return None;
    }
    let body = Bytes::from(app.to_owned());
    let call = role.host.mesh.call(node, Lane::Calls, service::UNSAVED_FILES, body, SCAN_TIMEOUT);
    encoding::decode(&call.await.ok()?).ok()
}

/// One finding for each app.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let nodes = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    let reports = nodes.flat_map(|(_, soft)| &soft.unsaved);
    summarize(reports.filter(|report| state.apps.contains_key(&report.app)))
}

fn summarize<'a>(reports: impl Iterator<Item = &'a UnsavedFiles>) -> Vec<Finding> {
    let mut apps: BTreeMap<&str, (u64, BTreeSet<String>)> = BTreeMap::new();
    for report in reports {
        let (count, examples) = apps.entry(&report.app).or_default();
        *count += report.count;
        examples.extend(report.examples.iter().cloned());
    }
    let describe = |(app, (count, examples)): (&str, (u64, BTreeSet<String>))| {
        let examples = choose_examples(examples);
        let files = if count == 1 { "1 file".to_owned() } else { format!("{count} files") };
        let message = format!(
            "{app} has written {files} into its own folder, which other instances do not see and \
             every deploy, restart or change of variables discards: {}",
            examples.join(", ")
        );
        let next = advice(&examples);
        finding(Severity::Warning, "unsaved-files", message, &next)
    };
    apps.into_iter().map(describe).collect()
}

fn advice(examples: &[String]) -> String {
    if let Some(database) = examples.iter().find(|path| is_database(path)) {
        let parent = database.rsplit_once('/').map(|(it, _)| it).filter(|it| !it.is_empty());
        let first = if parent.is_some() { "" } else { "move it into a directory, " };
        return format!(
            "to keep a SQLite database from now on, {first}set `[volume] dirs = [{:?}]` in its \
             rung.toml and deploy; or use [db]",
            parent.unwrap_or("data")
        );
    }
    let directory = examples.iter().find_map(|path| top_directory(path)).unwrap_or("media");
    format!(
        "to keep future uploads, set `[files] dirs = [{directory:?}]` in its rung.toml and deploy; \
         write temporary files to $TMPDIR"
    )
}

/// Databases come first.
fn choose_examples(paths: BTreeSet<String>) -> Vec<String> {
    let mut paths = Vec::from_iter(paths);
    paths.sort_by_key(|path| !is_database(path));
    paths.truncate(MAX_EXAMPLES);
    paths
}

fn is_database(path: &str) -> bool {
    [".db", ".db3", ".sqlite", ".sqlite3", "-wal"].iter().any(|suffix| path.ends_with(suffix))
}

/// The top-level directory of a path in an app's folder, or the parent of one in an image.
fn top_directory(path: &str) -> Option<&str> {
    let split = if path.starts_with('/') { path.rsplit_once('/') } else { path.split_once('/') };
    split.map(|(directory, _)| directory).filter(|directory| !directory.is_empty())
}
