//! Files that apps give in `[static]`: every node that takes requests has them, and gives them
//! out without a process.
//!
//! Each release is there under a name of its own, `/static/@1a2b3c4d5e6f/app.css`, which
//! browsers keep for ever; `/static/app.css` is that of the current one.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_bundle::layer::Part;
use rung_bundle::store::remove_temporaries;
use rung_cdn::{Field, Head};
use rung_control_plane::State;
use rung_control_plane::state::{AppRecord, ReleaseRecord};
use rung_host::Host;
use rung_proto::{Digest, InstanceId, Role};
use rung_runtime::TaskSet;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, oneshot};

/// Files up to this size are held in memory, while all of them take no more than `MEMORY`.
const SMALL: u64 = 256 * 1024;
const MEMORY: u64 = 64 << 20;
/// Other files that one release may have. Each is held open.
const LARGE: usize = 1000;
const FILES: usize = 20_000;
/// Folders in folders that are looked into.
const DEPTH: usize = 16;
/// Seconds that browsers keep a file under its plain name.
const PLAIN_S: u64 = 60;
const FOREVER_S: u64 = 365 * 24 * 3600;
/// Hexadecimal digits of a release's digest in its name.
const VERSION: usize = 12;
/// Where bundles are unpacked for their files.
const DIRECTORY: &str = "edge";

/// A request for a file.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    pub app: &'a str,
    /// Path and query.
    pub path: &'a [u8],
    pub head_only: bool,
    pub fields: &'a [Field<'a>],
}

/// What comes of it.
pub enum Found {
    /// It is for no file that is known.
    Nothing,
    File {
        head: Vec<u8>,
        content: Content,
        range: Range<usize>,
    },
    /// The release is being unpacked: look again afterwards.
    Wait(BoxFuture<'static, ()>),
}

#[derive(Clone, Debug)]
pub enum Content {
    Memory(Bytes),
    Disk(Arc<File>),
}

/// The files of all apps.
pub struct Files {
    host: Arc<Host>,
    sites: ArcSwap<HashMap<String, Site>>,
    memory: Arc<AtomicU64>,
    /// That of the node. Balancers have one for each thread, which has other things to do.
    runtime: Handle,
    /// Unpacking continues when the request that started it is canceled.
    unpacking: TaskSet,
}

/// Those of one app.
struct Site {
    /// Where they are, with a final slash.
    path: String,
    current: String,
    /// The releases that are being rolled out. Their pages already name their files.
    incoming: Vec<String>,
    releases: HashMap<String, Arc<Shelf>>,
}

/// Those of one release, unpacked when somebody asks for one.
struct Shelf {
    digest: Digest,
    dir: String,
    files: OnceCell<Unpacked>,
}

struct Unpacked {
    items: HashMap<String, Item>,
    /// Bytes of memory that they hold, of all that is held.
    held: u64,
    memory: Arc<AtomicU64>,
}

impl Drop for Unpacked {
    fn drop(&mut self) {
        self.memory.fetch_sub(self.held, Relaxed);
    }
}

struct Item {
    size: usize,
    content: Content,
    /// Under its plain name, and under that of its release.
    heads: [Head; 2],
}

fn version(digest: Digest) -> String {
    digest.to_string().chars().take(VERSION).collect()
}

/// Whether the static files of a release are in its bucket, from which the S3 server serves them.
fn is_shared(release: &ReleaseRecord) -> bool {
    let both = release.manifest.local_bucket().zip(release.manifest.files.as_ref());
    both.is_some_and(|(bucket, files)| bucket.shares(&files.dir))
}

/// The bundle or layer with the static files of a release, once it is built.
fn source(release: &ReleaseRecord) -> Option<Digest> {
    let part = Part::of(&release.manifest.files.as_ref().filter(|_| !is_shared(release))?.dir);
    if release.manifest.build.is_none() {
        return Some(release.digest);
    }
    let layers = &release.builds.values().next()?.layers;
    Part::ALL.into_iter().zip(layers).find(|(it, _)| *it == part).map(|(_, layer)| *layer)
}

impl Files {
    /// Within the node's runtime.
    pub fn new(host: &Arc<Host>) -> Arc<Files> {
        // Left by a crash. The directory may not exist yet.
        let _ = rung_sched::blocking(|| remove_temporaries(&host.data.join(DIRECTORY)));
        let (host, runtime) = (Arc::clone(host), Handle::current());
        let (sites, memory, unpacking) = Default::default();
        Arc::new(Files { host, sites, memory, runtime, unpacking })
    }

    /// Looks for what a request is about.
    pub fn look(&self, wanted: &Wanted<'_>) -> Found {
        let sites = self.sites.load();
        let Some(site) = sites.get(wanted.app) else { return Found::Nothing };
        let Some((shelf, name, versioned)) = site.place(wanted.path) else { return Found::Nothing };
        let incoming = site.incoming.iter().filter_map(|version| site.releases.get(version));
        let mut found = None;
        for shelf in std::iter::once(shelf).chain(incoming.filter(|_| !versioned)) {
            let Some(files) = shelf.files.get() else { return Found::Wait(self.unpacked(shelf)) };
            found = files.items.get(&name);
            if found.is_some() {
                break;
            }
        }
        let Some(item) = found else { return Found::Nothing };
        let head = &item.heads[usize::from(versioned)];
        // What is always new needs no clock.
        let (head, range) = head.respond(wanted.fields, wanted.head_only, item.size, 0);
        Found::File { head, content: item.content.clone(), range }
    }

    /// Knows the releases of a state from now on. Whether some of before are gone.
    pub fn follow(&self, state: &State) -> bool {
        let before = self.sites.load_full();
        let known = |app: &str, version: &str| before.get(app)?.releases.get(version).cloned();
        let sites = state.apps.values().filter_map(|app| {
            let site = site(app, |version| known(&app.name, version))?;
            Some((app.name.clone(), site))
        });
        let now: HashMap<String, Site> = sites.collect();
        let stays = |app: &String, version: &String| {
            now.get(app).is_some_and(|site| site.releases.contains_key(version))
        };
        let gone = before
            .iter()
            .any(|(app, site)| site.releases.keys().any(|version| !stays(app, version)));
        // Ahead of the first request, which would otherwise wait for it.
        if [Role::Lb, Role::Cdn].into_iter().any(|role| state.owns(self.host.id, role)) {
            for (app, site) in &now {
                let is_new =
                    |it: &&String| before.get(app).is_none_or(|old| !old.incoming.contains(it));
                let shelves =
                    site.incoming.iter().filter(is_new).filter_map(|it| site.releases.get(it));
                shelves.for_each(|shelf| drop(self.unpacked(shelf)));
            }
        }
        self.sites.store(Arc::new(now));
        gone
    }

    /// Removes what was unpacked of releases that are gone.
    pub fn clean(&self) {
        let sites = self.sites.load_full();
        let shelves = sites.values().flat_map(|site| site.releases.values());
        let retained: Vec<Digest> = shelves.map(|shelf| shelf.digest).collect();
        remove_releases_except(&self.host.data.join(DIRECTORY), &retained);
    }

    /// Where the processes of an instance's release have their files.
    pub fn url(&self, app: &str, instance: InstanceId) -> Option<String> {
        let state = self.host.control.state();
        let run = || state.runs.get(&instance).map(|run| run.release);
        let release = state.instances.get(&instance).map(|it| it.release).or_else(run)?;
        let release = state.apps.get(app)?.releases.get(&release)?;
        let files = release.manifest.files.as_ref()?;
        if is_shared(release) {
            return Some(files.path.clone());
        }
        Some(format!("{}/@{}", files.path, version(source(release)?)))
    }
}

/// Skips temporary directories: a release is being unpacked into each.
fn remove_releases_except(directory: &Path, retained: &[Digest]) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let digest = entry.file_name().to_str().and_then(|name| name.parse().ok());
        if digest.is_some_and(|digest| !retained.contains(&digest)) {
            // It is tried again when the next release goes.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn site(app: &AppRecord, known: impl Fn(&str) -> Option<Arc<Shelf>>) -> Option<Site> {
    let path = format!("{}/", app.manifest()?.files.as_ref()?.path);
    let current = app.current.or_else(|| app.releases.keys().next_back().copied())?;
    let current = version(source(app.releases.get(&current)?)?);
    let targets = app.targets.values().filter_map(|target| source(app.releases.get(target)?));
    let incoming = targets.map(version).collect();
    let releases = app.releases.values().filter_map(|release| {
        let files = release.manifest.files.as_ref()?;
        let digest = source(release)?;
        let version = version(digest);
        let shelf = known(&version).filter(|it| it.dir == files.dir).unwrap_or_else(|| {
            Arc::new(Shelf { digest, dir: files.dir.clone(), files: OnceCell::new() })
        });
        Some((version, shelf))
    });
    Some(Site { path, current, incoming, releases: releases.collect() })
}

impl Site {
    /// The release and the name of the file that a path means, and whether it names the release.
    fn place(&self, path: &[u8]) -> Option<(&Arc<Shelf>, String, bool)> {
        let path = path.split(|byte| *byte == b'?').next()?;
        let name = path.strip_prefix(self.path.as_bytes())?;
        let (release, name) = match name.strip_prefix(b"@") {
            Some(rest) if rest.get(VERSION) == Some(&b'/') => {
                (std::str::from_utf8(&rest[..VERSION]).ok()?, &rest[VERSION + 1..])
            }
            _ => (self.current.as_str(), name),
        };
        let versioned = path.len() > self.path.len() + name.len();
        Some((self.releases.get(release)?, decoded(name)?, versioned))
    }
}

/// Without percent-encoding. It is only looked up, never opened.
fn decoded(name: &[u8]) -> Option<String> {
    let mut bytes = Vec::with_capacity(name.len());
    let mut rest = name.iter();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => {
                let digits = [*rest.next()?, *rest.next()?];
                u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?
            }
            byte => *byte,
        });
    }
    String::from_utf8(bytes).ok()
}

impl Files {
    /// Ends when the files of a release are there, or cannot be had.
    fn unpacked(&self, shelf: &Arc<Shelf>) -> BoxFuture<'static, ()> {
        let (host, shelf) = (Arc::clone(&self.host), Arc::clone(shelf));
        let memory = Arc::clone(&self.memory);
        let (done, finished) = oneshot::channel::<()>();
        let work = async move {
            let _done = done;
            let files = shelf.files.get_or_try_init(|| unpack(&host, &shelf, memory)).await;
            if let Err(why) = files {
                let digest = shelf.digest;
                tracing::warn!(%digest, why, "a release's files are not here; the app is asked");
            }
        };
        self.unpacking.spawn_on(work, &self.runtime);
        finished.map(drop).boxed()
    }
}

async fn unpack(host: &Host, shelf: &Shelf, memory: Arc<AtomicU64>) -> Result<Unpacked, String> {
    let digest = shelf.digest;
    host.bundles.fetch(digest).await?;
    let (data, store, dir) = (Arc::clone(&host.data), host.bundles.store(), shelf.dir.clone());
    let done = tokio::task::spawn_blocking(move || {
        let parent = data.make_private_dir(DIRECTORY).map_err(|error| error.to_string())?;
        let target = parent.join(digest.to_string());
        if !target.is_dir() {
            store.unpack(digest, &target, None).map_err(|error| error.to_string())?;
        }
        inside(&target, &dir).and_then(|dir| index(&dir, memory)).map_err(|error| error.to_string())
    });
    done.await.map_err(|error| error.to_string())?
}

/// Resolves a directory of a release. The links of a build result may lead anywhere.
fn inside(release: &Path, dir: &str) -> io::Result<PathBuf> {
    let resolved = release.join(dir).canonicalize()?;
    match resolved.starts_with(release.canonicalize()?) {
        true => Ok(resolved),
        false => Err(io::Error::other(format!("{dir} is a link that leads out of the release"))),
    }
}

/// Every file below a folder by its name.
fn index(dir: &Path, memory: Arc<AtomicU64>) -> io::Result<Unpacked> {
    let mut unpacked = Unpacked { items: HashMap::new(), held: 0, memory };
    let mut large = 0;
    let mut folders = vec![(dir.to_owned(), String::new(), 0)];
    while let Some((folder, prefix, depth)) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let Some(name) = entry.file_name().to_str().map(|name| format!("{prefix}{name}"))
            else {
                continue;
            };
            let kind = entry.file_type()?;
            if kind.is_dir() && depth < DEPTH {
                folders.push((entry.path(), format!("{name}/"), depth + 1));
            } else if kind.is_file() && unpacked.items.len() < FILES && large < LARGE {
                let item = item(&entry.path(), &name, &unpacked.memory)?;
                match &item.content {
                    Content::Memory(bytes) => unpacked.held += bytes.len() as u64,
                    Content::Disk(_) => large += 1,
                }
                unpacked.items.insert(name, item);
            }
        }
    }
    Ok(unpacked)
}

fn item(path: &Path, name: &str, memory: &AtomicU64) -> io::Result<Item> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    let mut hash = blake3::Hasher::new();
    let fits = length <= SMALL && memory.load(Relaxed) + length <= MEMORY;
    let content = if fits {
        let mut bytes = Vec::with_capacity(usize::try_from(length).unwrap_or(0));
        file.read_to_end(&mut bytes)?;
        hash.update(&bytes);
        memory.fetch_add(bytes.len() as u64, Relaxed);
        Content::Memory(bytes.into())
    } else {
        io::copy(&mut file, &mut hash)?;
        Content::Disk(Arc::new(file))
    };
    let etag = format!("\"{}\"", &hash.finalize().to_hex()[..20]);
    let kind = mime_guess::from_path(name).first_or_octet_stream();
    let kind = match kind.type_() == mime_guess::mime::TEXT {
        true => format!("{kind}; charset=utf-8"),
        false => kind.to_string(),
    };
    let head = |caching: String, fresh_s| {
        let fields: [Field<'_>; 4] = [
            (b"cache-control", caching.as_bytes()),
            (b"etag", etag.as_bytes()),
            (b"accept-ranges", b"bytes"),
            (b"content-type", kind.as_bytes()),
        ];
        Head::of_file(&fields, fresh_s)
    };
    let heads = [
        head(format!("public, max-age={PLAIN_S}"), PLAIN_S),
        head(format!("public, max-age={FOREVER_S}, immutable"), FOREVER_S),
    ];
    Ok(Item { size: usize::try_from(length).unwrap_or(usize::MAX), content, heads })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(dir: &Path, name: &str, size: usize) {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x".repeat(size)).unwrap();
    }

    #[test]
    fn files_are_found_by_their_names_and_nothing_else_is() {
        let dir = tempfile::tempdir().unwrap();
        text(dir.path(), "app.css", 3);
        text(dir.path(), "img/a b.png", 5);
        text(dir.path(), "film.mp4", SMALL as usize + 1);
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("link")).unwrap();
        let memory = Arc::new(AtomicU64::new(0));
        let unpacked = index(dir.path(), Arc::clone(&memory)).unwrap();
        let items = &unpacked.items;
        let mut names: Vec<&str> = items.keys().map(String::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["app.css", "film.mp4", "img/a b.png"]);
        assert_eq!(memory.load(Relaxed), 8);
        assert!(matches!(items["film.mp4"].content, Content::Disk(_)));
        let (head, range) = items["app.css"].heads[1].respond(&[], false, 3, 0);
        let head = String::from_utf8(head).unwrap();
        assert!(head.contains("content-type: text/css; charset=utf-8\r\n"), "{head}");
        assert!(head.contains("immutable") && head.contains("age: 0\r\n"), "{head}");
        assert_eq!(range, 0..3);
        drop(unpacked);
        assert_eq!(memory.load(Relaxed), 0);
    }

    #[test]
    fn the_static_directory_may_be_a_link_only_within_the_release() {
        let dir = tempfile::tempdir().unwrap();
        text(dir.path(), "release/assets/app.css", 3);
        let release = dir.path().join("release");
        std::os::unix::fs::symlink("assets", release.join("near")).unwrap();
        std::os::unix::fs::symlink(dir.path(), release.join("far")).unwrap();
        assert!(inside(&release, "near").unwrap().ends_with("release/assets"));
        assert!(inside(&release, "far").unwrap_err().to_string().contains("leads out"));
    }

    #[test]
    fn cleaning_removes_old_releases_but_not_one_that_is_being_unpacked() {
        let dir = tempfile::tempdir().unwrap();
        let (old, current) = (Digest([1; 32]), Digest([2; 32]));
        let names = [old.to_string(), current.to_string(), ".tmp-1-0".to_owned()];
        names.iter().for_each(|name| text(&dir.path().join(name), "app.css", 3));
        remove_releases_except(dir.path(), &[current]);
        assert_eq!(names.map(|name| dir.path().join(name).exists()), [false, true, true]);
    }

    #[test]
    fn a_path_names_a_file_of_the_current_release_or_of_one_that_it_names() {
        let shelf = |byte| {
            let (digest, dir) = (Digest([byte; 32]), "static".to_owned());
            (version(digest), Arc::new(Shelf { digest, dir, files: OnceCell::new() }))
        };
        let site = Site {
            path: "/static/".to_owned(),
            current: version(Digest([2; 32])),
            incoming: Vec::new(),
            releases: [shelf(1), shelf(2)].into(),
        };
        let place = |path: &str| {
            let (shelf, name, versioned) = site.place(path.as_bytes())?;
            Some((shelf.digest.0[0], name, versioned))
        };
        let name = "a b.css".to_owned();
        assert_eq!(place("/static/a%20b.css?v=2"), Some((2, name.clone(), false)));
        assert_eq!(place("/static/@010101010101/a%20b.css"), Some((1, name, true)));
        assert_eq!(place("/static/@010101010109/a.css"), None);
        assert_eq!(place("/staticx/a.css"), None);
        assert_eq!(place("/static/%f"), None);
    }
}
