//! Reports the files that apps write outside their volumes and shared directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_api::soft::UnsavedFiles;
use rung_api::{Finding, Severity};
use rung_bundle::manifest::PlannedMount;
use rung_bundle::manifest::project::{STAGING, volume_key};
use rung_control_plane::queries::own_files;
use rung_control_plane::state::words::utc;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::service;
use rung_host::{Host, finding};
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_transport::{IncomingCall, Lane};
use rung_web::retained::{self, InstanceFiles};
use rung_web::unsaved::{FULL_SCAN, UnsavedScan, has_word, is_temporary};

const SCAN_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_EXAMPLES: usize = 3;
/// A path with one of these words is a database or an upload.
const DATA_WORDS: &str = "aof attachments db docx gif ibd jpeg jpg mdb media pdf png rdb sqlite \
    storage upload uploads wal webp wt";

/// Summarizes a scan. `mounts` are those of the next release, and whether each can adopt files.
pub fn report(
    node: &str,
    files: &InstanceFiles,
    scan: UnsavedScan,
    mounts: &[(PlannedMount, bool)],
    state: &State,
) -> UnsavedFiles {
    let service = UnsavedFiles::service_of(files.name());
    let covers = |mount: &PlannedMount, path: &str| {
        mount.target_for(service).is_some_and(|target| Path::new(path).starts_with(target))
    };
    let is_adoptable =
        |path: &String| mounts.iter().any(|(it, adopts)| *adopts && covers(it, path));
    let app = state.apps.get(files.app()).filter(|_| files.expires_ms.is_none());
    let is_lone = app.is_some_and(|app| own_files::is_lone(app, files.process(), state));
    let inherited = if is_lone { scan.data_paths() } else { BTreeSet::new() };
    let (adoptable, mut rest): (BTreeSet<_>, _) = scan.paths.into_iter().partition(is_adoptable);
    rest.retain(|path| !inherited.contains(path) || mounts.iter().any(|(it, _)| covers(it, path)));
    let has_data = rest.iter().any(|path| match service {
        None => is_data(path) || scan.databases.contains(path),
        // A project cannot turn the check off, so a name that suggests an upload is not enough.
        Some(_) => {
            (is_database(path) || scan.databases.contains(path))
                && !is_temporary(path)
                && !path.starts_with(STAGING)
                || mounts.iter().any(|(it, _)| covers(it, path))
        }
    });
    UnsavedFiles {
        app: files.app().to_owned(),
        id: format!("{node}/{}", files.name()),
        count: rest.len() as u64,
        has_data,
        examples: choose_examples(rest),
        adoptable: choose_examples(adoptable),
        inherited: choose_examples(inherited),
        expires_ms: files.expires_ms,
    }
}

/// Whether the app's current release lacks a directory, and may have written to its path.
fn is_new(mount: &PlannedMount, app: &str, state: &State) -> bool {
    state.apps.get(app).and_then(|it| it.current_manifest()).is_some_and(|current| {
        if let (PlannedMount::Service { name, .. }, Some(project)) = (mount, &current.project)
            && !project.services.contains_key(name)
        {
            return false;
        }
        // The directory of a named volume may have an earlier key.
        let named = current.declared().zip(volume_key(mount.dir()));
        !current.is_on_volume(mount.dir())
            && named.is_none_or(|(it, key)| !it.volumes.contains_key(key))
    })
}

/// Scans this node's instances of an app, whose next release mounts `dirs`.
async fn scan(host: &Host, app: String, dirs: Vec<PlannedMount>) -> Vec<UnsavedFiles> {
    let (state, base) = (host.control.state(), host.data.join("web"));
    let (me, node) = (host.id, host.name().to_owned());
    let work = move || {
        let volume = state.volumes.get(&app).and_then(|it| it.current);
        let adopts = |mount: &PlannedMount| {
            is_new(mount, &app, &state)
                && volume.is_none_or(|volume| {
                    let root = rung_web::volume::path(&base, &app, volume.id);
                    volume.node == me
                        && root
                            .join(mount.dir().trim_start_matches('/'))
                            .symlink_metadata()
                            .is_err()
                })
        };
        let dirs = Vec::from_iter(dirs.iter().map(|it| (it.clone(), adopts(it))));
        let mut all = retained::running(&base);
        all.extend(if dirs.iter().any(|it| it.1) { retained::stopped(&base) } else { Vec::new() });
        let reports = all.iter().filter(|it| it.app() == app);
        let reports = reports.map(|it| report(&node, it, it.scan(FULL_SCAN), &dirs, &state));
        Vec::from_iter(reports.filter(|it| it.count > 0 || !it.adoptable.is_empty()))
    };
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}

/// Lets other nodes request a scan of one app.
pub fn serve(host: &Arc<Host>) -> Result<(), Failure> {
    let scanner = Arc::clone(host);
    let handler = rung_runtime::service(move |call: IncomingCall| {
        // Without directories, the request is only the name.
        let name = |_| (String::from_utf8_lossy(&call.body).into_owned(), Vec::new());
        let (app, dirs): (String, Vec<_>) = encoding::decode(&call.body).unwrap_or_else(name);
        let host = Arc::clone(&scanner);
        async move { Ok(Bytes::from(encoding::encode(&scan(&host, app, dirs).await))) }
    });
    host.serve_calls(service::UNSAVED_FILES, "unsaved-files", handler)
}

/// Scans an app on all nodes, because the published scans can be minutes old. They stand in for a
/// node that does not respond, unless a new volume would then start without its files.
pub async fn current(
    host: &Host,
    app: &str,
    dirs: &[PlannedMount],
) -> Result<Vec<UnsavedFiles>, Failure> {
    let (state, view) = (host.control.state(), host.view());
    let adopts = dirs.iter().any(|it| is_new(it, app, &state));
    let hosts = |node: NodeId| state.instances_of(app).any(|it| it.node == node);
    let nodes = state.nodes.keys().filter(|it| adopts || view.is_up(**it) && hosts(**it));
    let nodes = Vec::from_iter(nodes.copied());
    let scans = join_all(nodes.iter().map(|node| scan_node(host, *node, app, dirs))).await;
    let mut reports = Vec::new();
    for (node, scan) in nodes.into_iter().zip(scans) {
        if scan.is_none() && adopts {
            let what = format!("{} did not list the files of {app}", state.node_name(node));
            return Err(Failure::new(Code::Unreachable, what)
                .because("the new volume may need them")
                .next("start or remove that node and try again, or deploy with --adopt none"));
        }
        let published = || view.soft.get(&node).map(|soft| soft.unsaved.clone());
        reports.extend(scan.or_else(published).into_iter().flatten().filter(|it| it.app == app));
    }
    Ok(reports)
}

async fn scan_node(
    host: &Host,
    node: NodeId,
    app: &str,
    dirs: &[PlannedMount],
) -> Option<Vec<UnsavedFiles>> {
    if node == host.id {
        return tokio::time::timeout(SCAN_TIMEOUT, scan(host, app.into(), dirs.into())).await.ok();
    }
    let body: Vec<u8> = if dirs.is_empty() { app.into() } else { encoding::encode(&(app, dirs)) };
    let call =
        host.mesh.call(node, Lane::Calls, service::UNSAVED_FILES, Bytes::from(body), SCAN_TIMEOUT);
    encoding::decode(&call.await.ok()?).ok()
}

/// A warning for each app with unsaved files, and an entry for each retained instance.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let nodes = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    let reports = nodes.flat_map(|(_, soft)| &soft.unsaved);
    let reports = reports.filter(|report| state.apps.contains_key(&report.app));
    let retained = reports.clone().filter_map(|it| {
        let ((node, name), until) = (it.id.split_once('/')?, utc(it.expires_ms?));
        let examples = it.examples.join(", ");
        let message = format!("{node} retains web/retained/{name} until {until}: {examples}");
        Some(finding(Severity::Ok, "retained-files", message, "").of_app(&it.app).on_node(node))
    });
    let unreplicated = reports.clone().filter(|it| !it.inherited.is_empty()).filter_map(|it| {
        let ((node, _), examples) = (it.id.split_once('/')?, it.inherited.join(", "));
        let message =
            format!("{} has data that exists only on {node}, without a backup: {examples}", it.app);
        let found = finding(Severity::Warning, "local-data", message, &advice(&it.inherited));
        Some(found.of_app(&it.app).on_node(node))
    });
    warnings(state, reports).into_iter().chain(unreplicated).chain(retained).collect()
}

/// One warning for each app whose running instances have written files.
pub fn warnings<'a>(
    state: &State,
    reports: impl Iterator<Item = &'a UnsavedFiles>,
) -> Vec<Finding> {
    let mut apps: BTreeMap<&str, (u64, BTreeSet<String>)> = BTreeMap::new();
    for report in reports.filter(|it| it.expires_ms.is_none() && it.count > 0) {
        let (count, examples) = apps.entry(&report.app).or_default();
        *count += report.count;
        examples.extend(report.examples.iter().cloned());
    }
    let days = UnsavedFiles::RETENTION_DAYS;
    let describe = |(app, (count, examples)): (&str, (u64, BTreeSet<String>))| {
        let examples = choose_examples(examples);
        let files = if count == 1 { "1 file".to_owned() } else { format!("{count} files") };
        let message = format!(
            "{app} has written {files} into its own folder, which other instances do not see and \
             every deploy, restart or change of variables discards (its node retains a copy for {days} days): {}",
            examples.join(", ")
        );
        let next = match state.apps.get(app).and_then(|it| it.manifest()?.project.as_ref()) {
            Some(_) => "to keep them, mount a volume at their directory and deploy".to_owned(),
            None => advice(&examples),
        };
        finding(Severity::Warning, "unsaved-files", message, &next).of_app(app)
    };
    apps.into_iter().map(describe).collect()
}

fn advice(examples: &[String]) -> String {
    if let Some(database) = examples.iter().find(|path| is_database(path)) {
        let parent = database.rsplit_once('/').map(|(it, _)| it);
        let parent = parent.filter(|it| !it.is_empty() && !is_temporary(database));
        let first = if parent.is_some() { "" } else { "move it into a directory, " };
        return format!(
            "to keep a SQLite database, {first}set `[volume] dirs = [{:?}]` in its \
             rung.toml and deploy; or use [db]",
            parent.unwrap_or("data")
        );
    }
    let directory = examples.iter().find_map(|path| top_directory(path)).unwrap_or("media");
    format!(
        "to keep future uploads, set `[files] dirs = [{directory:?}]` in its rung.toml and deploy; \
         `[volume] dirs` also keeps the existing ones; write temporary files to $TMPDIR"
    )
}

/// A project's mounted files come first, then databases, and then uploads.
fn choose_examples(paths: BTreeSet<String>) -> Vec<String> {
    let mut paths = Vec::from_iter(paths);
    paths.sort_by_cached_key(|path| {
        (!path.starts_with(STAGING), !is_database(path), !is_data(path))
    });
    paths.truncate(MAX_EXAMPLES);
    paths
}

fn is_data(path: &str) -> bool {
    has_word(path, &Vec::from_iter(DATA_WORDS.split(' ')))
}

fn is_database(path: &str) -> bool {
    [".db", ".db3", ".sqlite", ".sqlite3", "-wal"].iter().any(|suffix| path.ends_with(suffix))
}

/// The top-level directory of a path in an app's folder, or the parent of one in an image.
fn top_directory(path: &str) -> Option<&str> {
    let split = if path.starts_with('/') { path.rsplit_once('/') } else { path.split_once('/') };
    split.map(|(directory, _)| directory).filter(|directory| !directory.is_empty())
}
