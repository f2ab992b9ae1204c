//! The web role of one node: which instances run, and their doors.

pub(crate) mod jobs;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rung_api::soft::{InstanceState, InstanceStatus};
use rung_bundle::{Owner, Store};
use rung_isolation::Isolator;
use rung_proto::run::RunStatus;
use rung_proto::{Code, Digest, Failure, InstanceId};
use rung_runtime::{ChildSpec, TaskSet};
use rung_transport::MeshStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tracing::warn;

use crate::directories::{Directories, ServeDirectory};
use crate::gate::{Door, Gate};
use crate::instance::{InstanceSpec, off_thread};
use crate::instance_set::{self, Desired};
use crate::logs::{AppLog, Logs};
use crate::ports::{PortLease, Ports};
use crate::process::{self, SessionFile};
use crate::relay::{self, RelayCounters};
use crate::releases::Releases;
use crate::retained::handover::Inheritance;
use crate::run::{self, Builder, Runs};
use crate::users::{UserPolicy, Users};
use crate::view::Means;
use crate::{Drained, Fetch, Publish, WebConfig, retained};

/// Why the role cannot start.
#[derive(Debug, thiserror::Error)]
#[error("{what} {path}: {source}")]
pub struct WebError {
    what: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl From<WebError> for Failure {
    fn from(error: WebError) -> Self {
        Failure::new(Code::DiskFailed, "the web role cannot start").because(error)
    }
}

fn web_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WebError {
    let path = path.to_owned();
    move |source| WebError { what, path, source }
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub starts: AtomicU64,
    pub crashes: AtomicU64,
    pub failed_checks: AtomicU64,
    pub relay: RelayCounters,
}

/// Counts since the role started, and what is open now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Metrics {
    /// Processes started, first starts included.
    pub starts: u64,
    /// Ends that nobody asked for, and starts that did not become healthy.
    pub crashes: u64,
    pub failed_checks: u64,
    pub streams_accepted: u64,
    pub streams_refused: u64,
    pub streams_unreachable: u64,
    /// Of requests over the mesh.
    pub bytes_to_instances: u64,
    pub bytes_from_instances: u64,
    /// Open now.
    pub streams_open: u64,
    pub instances_healthy: u64,
    pub instances: u64,
}

/// The resources that all instances share. They outlive the actors.
pub(crate) struct Shared {
    pub config: WebConfig,
    pub drained: Drained,
    pub releases: Releases,
    pub runs: Runs,
    pub builder: Builder,
    pub logs: Logs,
    pub users: Users,
    pub sessions: SessionFile,
    pub isolator: Isolator,
    pub peers: OnceLock<crate::container::FindPeers>,
    pub start_context: OnceLock<crate::predecessors::FindContext>,
    pub directories: Directories,
    pub volumes: crate::volume::Barriers,
    /// How apps see their folders.
    pub means: Means,
    pub counters: Counters,
    /// Set when the node shuts down, which leaves instances only seconds.
    pub is_stopping: AtomicBool,
    /// Read the output of processes to its end, even if their instance is gone by then.
    pub captures: TaskSet,
    ports: Arc<Mutex<Ports>>,
    /// Releases whose test command succeeded since this start.
    passed: Mutex<BTreeSet<Digest>>,
    /// Each instance writes its own entry, and the instance set adds and removes entries.
    pub status: watch::Sender<Vec<InstanceStatus>>,
    /// Has an entry for each lone instance.
    pub inheritances: watch::Sender<BTreeMap<InstanceId, Inheritance>>,
    /// The data path's snapshot of the instance set.
    pub gates: watch::Sender<BTreeMap<InstanceId, Arc<Gate>>>,
}

impl Shared {
    pub fn private_dir(&self, id: InstanceId) -> PathBuf {
        self.config.data_dir.join("run").join(id.to_string())
    }

    /// The user of an app, who can reach its folder.
    pub async fn user_of(self: &Arc<Self>, app: &str) -> Result<Owner, String> {
        let (shared, app) = (Arc::clone(self), app.to_owned());
        let asked = tokio::task::spawn_blocking(move || {
            let user = shared
                .users
                .of(&app)
                .map_err(|error| format!("cannot allocate a user for the app: {error}"))?;
            match closed_parent(&shared.config.data_dir) {
                Some(parent) if user.is_some() && shared.means == Means::Path => {
                    let parent = parent.display();
                    Err(format!(
                        "the app's user cannot traverse {parent}, which contains the node's data; \
                         run `chmod o+x {parent}`, or move the data directory"
                    ))
                }
                _ => Ok(user),
            }
        });
        asked.await.unwrap_or_else(|error| Err(format!("cannot look up the app's user: {error}")))
    }

    /// Removes what a process that is gone left: its record and its folder.
    pub async fn tidy(self: &Arc<Self>, id: InstanceId) {
        self.directories.stop(id);
        let shared = Arc::clone(self);
        let work = move || {
            shared.sessions.remove(id);
            retained::retire(&shared.private_dir(id));
        };
        // Fails only when the runtime ends.
        let _ = tokio::task::spawn_blocking(work).await;
    }

    pub fn take_port(&self) -> Option<PortLease> {
        PortLease::take(&self.ports, self.config.host)
    }

    pub fn has_passed(&self, digest: Digest) -> bool {
        self.passed.lock().contains(&digest)
    }

    pub fn set_passed(&self, digest: Digest) {
        self.passed.lock().insert(digest);
    }

    pub fn publish(&self, status: InstanceStatus) {
        self.status.send_if_modified(|all| {
            match all.binary_search_by_key(&status.id, |s| s.id) {
                Ok(at) if all[at] == status => return false,
                Ok(at) => all[at] = status,
                Err(at) => all.insert(at, status),
            }
            true
        });
    }

    pub fn forget(&self, id: InstanceId) {
        self.status.send_if_modified(|all| {
            let before = all.len();
            all.retain(|status| status.id != id);
            all.len() != before
        });
    }

    /// Removes unpacked releases other than `keep`. Blocks on the disk.
    pub fn collect_releases(&self, keep: &BTreeSet<Digest>, computed: Instant) {
        self.passed.lock().retain(|d| keep.contains(d));
        if let Err(error) = self.releases.gc(keep, computed) {
            warn!(%error, "old releases could not be removed");
        }
    }
}

/// A handle on the web role. Clones share it. It starts instances only while its
/// [`WebRole::actor`] runs.
#[derive(Clone)]
pub struct WebRole {
    pub(crate) shared: Arc<Shared>,
    desired: watch::Sender<Desired>,
    relays: TaskSet,
    runtime: tokio::runtime::Handle,
}

impl WebRole {
    /// Prepares the directories, ends what a killed node left running, and
    /// starts the role with nothing to run. Needs a tokio runtime with I/O and
    /// time.
    ///
    /// # Errors
    /// When the data directory cannot be used.
    pub async fn start(
        config: WebConfig,
        store: Store,
        fetch: Fetch,
        publish: Publish,
        drained: Drained,
        serve_directory: ServeDirectory,
    ) -> Result<Self, WebError> {
        let dir = config.data_dir.clone();
        let opening = tokio::task::spawn_blocking(move || open(config, store, fetch));
        let opened =
            opening.await.map_err(io::Error::other).map_err(web_error("cannot open", &dir))?;
        let Opened { config, releases, users, sessions, means } = opened?;
        let first_user =
            if let UserPolicy::PerApp { first, .. } = config.user { Some(first) } else { None };
        let isolator =
            rung_sched::blocking(|| Isolator::probe(&config.exec_helper, &dir, first_user, means));
        let shared = Shared {
            is_stopping: AtomicBool::new(false),
            ports: Arc::new(Mutex::new(Ports::new(config.port_range.clone(), config.node.0))),
            logs: Logs::new(config.data_dir.join("logs")),
            volumes: crate::volume::Barriers::default(),
            runs: Runs::default(),
            builder: Builder::new(config.data_dir.join("cache"), publish),
            directories: Directories::new(serve_directory, config.data_dir.join("scratch")),
            drained,
            releases,
            users,
            sessions,
            isolator: isolator.map_err(web_error("cannot start processes for", &dir))?,
            peers: OnceLock::new(),
            start_context: OnceLock::new(),
            means,
            counters: Counters::default(),
            captures: TaskSet::new(),
            passed: Mutex::default(),
            status: watch::channel(Vec::new()).0,
            gates: watch::Sender::default(),
            inheritances: watch::Sender::default(),
            config,
        };
        Ok(Self {
            shared: Arc::new(shared),
            desired: watch::Sender::default(),
            relays: TaskSet::new(),
            runtime: tokio::runtime::Handle::current(),
        })
    }

    /// The actor `instances`, which supervises one actor for each instance. Stopping it kills
    /// their processes; call [`WebRole::stop`] first to drain them.
    pub fn actor(&self) -> ChildSpec {
        instance_set::spec(Arc::clone(&self.shared), self.desired.subscribe())
    }

    /// Makes the instances of this node those of `wanted`: new ones start, those
    /// that are absent or marked are drained and stopped. Returns at once. Does
    /// nothing after [`WebRole::stop`] was called.
    pub fn reconcile(&self, wanted: Vec<InstanceSpec>) {
        self.desired.send_if_modified(|desired| desired.replace(wanted));
    }

    /// Names the lone instances, whose data files pass from one start to the next. Call it before
    /// [`WebRole::reconcile`] lists them.
    pub fn set_inheritances(&self, all: BTreeMap<InstanceId, Inheritance>) {
        self.shared.inheritances.send_if_modified(|old| std::mem::replace(old, all) != *old);
    }

    /// Names the apps that exist, with the layers that are likely to be needed again. Their build
    /// caches and unpacked layers stay on the disk while nothing uses them.
    pub fn retain(&self, apps: BTreeMap<String, Vec<Digest>>) {
        self.desired.send_if_modified(|desired| desired.retain(apps));
    }

    /// The phase of every listed run.
    pub fn runs(&self) -> watch::Receiver<Vec<RunStatus>> {
        self.shared.runs.subscribe()
    }

    /// Serves a client that attaches to a run; see [`rung_proto::run`]. Returns at once.
    pub fn attach(&self, id: InstanceId, stream: impl AsyncRead + AsyncWrite + Send + 'static) {
        self.relays.spawn_on(run::attach(Arc::clone(&self.shared), id, stream), &self.runtime);
    }

    /// Whether the last call of [`WebRole::reconcile`] listed the instance. It keeps the
    /// specification that it was first listed with.
    pub fn is_listed(&self, id: InstanceId) -> bool {
        self.desired.borrow().contains(id)
    }

    /// What every instance does, by id.
    pub fn status(&self) -> watch::Receiver<Vec<InstanceStatus>> {
        self.shared.status.subscribe()
    }

    /// Where an instance listens, if it takes requests now. A balancer of this
    /// node connects there itself, and closes idle connections when it lets go:
    /// an instance that drains waits for every connection to end.
    pub fn local_address(&self, id: InstanceId) -> Option<SocketAddr> {
        let (id, port) = id.split_port();
        let door = self.shared.gates.borrow().get(&id)?.door();
        match door {
            Door::Open(address) => Some((address.ip(), port.unwrap_or(address.port())).into()),
            Door::Closed | Door::Draining => None,
        }
    }

    /// Records that an instance has responded to a load balancer on this node, or that one waits.
    pub fn note_response(&self, id: InstanceId, has_responded: bool) {
        if let Some(gate) = self.shared.gates.borrow().get(&id.split_port().0) {
            if has_responded { gate.note_response() } else { gate.note_waiting() }
        }
    }

    /// Serves a stream that a balancer on another node opened; see
    /// [`crate::relay`] for its header and its codes. Returns at once; the relay
    /// runs on the caller's runtime, which drives the stream.
    pub fn serve_stream(&self, header: &Bytes, mut stream: MeshStream) {
        let found = relay::parse_stream_header(header).and_then(|(id, long_lived)| {
            let (id, port) = id.split_port();
            let gate = Arc::clone(self.shared.gates.borrow().get(&id)?);
            Some((gate, port, long_lived))
        });
        let Some((gate, port, long_lived)) = found else {
            self.shared.counters.relay.refused.fetch_add(1, Ordering::Relaxed);
            stream.abort(relay::REFUSED);
            return;
        };
        let shared = Arc::clone(&self.shared);
        let relay = async move {
            relay::relay(stream, &gate, port, long_lived, &shared.counters.relay).await;
        };
        self.relays.spawn(relay);
    }

    /// The files of an app's log, the newest first; `None` if the name is invalid.
    pub fn log_paths(&self, app: &str) -> Option<Vec<PathBuf>> {
        self.shared.logs.paths(app)
    }

    /// The log of an app that ran on this node.
    pub fn logs(&self, app: &str) -> Option<Arc<AppLog>> {
        self.shared.logs.get(app)
    }

    /// Counts for the metrics page.
    pub fn metrics(&self) -> Metrics {
        let counters = &self.shared.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let gates = self.shared.gates.borrow().clone();
        let is_healthy = |status: &&InstanceStatus| status.state == InstanceState::Healthy;
        let healthy = self.shared.status.borrow().iter().filter(is_healthy).count();
        Metrics {
            starts: read(&counters.starts),
            crashes: read(&counters.crashes),
            failed_checks: read(&counters.failed_checks),
            streams_accepted: read(&counters.relay.accepted),
            streams_refused: read(&counters.relay.refused),
            streams_unreachable: read(&counters.relay.unreachable),
            bytes_to_instances: read(&counters.relay.to_instances),
            bytes_from_instances: read(&counters.relay.from_instances),
            streams_open: gates.values().map(|gate| gate.streams() as u64).sum(),
            instances_healthy: healthy as u64,
            instances: gates.len() as u64,
        }
    }

    /// Drains and stops every instance, and starts none any more. What still
    /// runs after `within` is killed.
    pub async fn stop(&self, within: Duration) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.desired.send_modify(Desired::close);
        let mut status = self.status();
        let mut runs = self.runs();
        let all_gone = async {
            drop(status.wait_for(Vec::is_empty).await);
            drop(runs.wait_for(Vec::is_empty).await);
        };
        if tokio::time::timeout(within, all_gone).await.is_err() {
            let shared = Arc::clone(&self.shared);
            off_thread(move || shared.sessions.kill(None)).await;
        }
        let network = self.shared.isolator.network();
        off_thread(move || network.close()).await;
    }
}

struct Opened {
    config: WebConfig,
    releases: Releases,
    users: Users,
    sessions: SessionFile,
    means: Means,
}

/// Ends what the node's life before left running, and removes what its apps wrote beside
/// their releases. It writes nothing, so that a node whose disk an app has filled can start.
/// `dir` is the role's directory, which need not be there. Blocks for up to 10 seconds.
///
/// # Errors
/// When something cannot be read or removed.
pub fn make_room(dir: &Path) -> io::Result<()> {
    process::end_recorded(&dir.join("sessions.json"))?;
    empty_dir(&dir.join("run"))
}

/// Blocks on the disk, and on processes of before that are being ended.
fn open(config: WebConfig, store: Store, fetch: Fetch) -> Result<Opened, WebError> {
    let dir = &config.data_dir;
    make_dir(dir, 0o700)?;
    make_dir(&dir.join("releases"), 0o700)?;
    make_dir(&dir.join("run"), 0o700)?;
    make_dir(&dir.join("retained"), 0o700)?;
    make_dir(&dir.join("logs"), 0o700)?;
    make_dir(&dir.join("cache"), 0o700)?;
    make_dir(&dir.join("scratch"), 0o700)?;
    make_dir(&dir.join("volumes"), 0o700)?;
    let path = dir.join("sessions.json");
    let sessions = SessionFile::open(path.clone()).map_err(web_error("cannot use", &path))?;
    let path = dir.join("run");
    empty_dir(&path).map_err(web_error("cannot empty", &path))?;
    let path = dir.join("users.json");
    let users = Users::open(config.user, path.clone(), &config.node_name)
        .map_err(web_error("cannot use", &path))?;
    let path = dir.join("releases");
    let releases =
        Releases::open(path.clone(), store, fetch).map_err(web_error("cannot use", &path))?;
    let means = if config.user == UserPolicy::Same { Means::Path } else { Means::find(dir) };
    if means == Means::Path {
        // Apps pass through here to their private folder.
        make_dir(dir, 0o711)?;
        make_dir(&dir.join("run"), 0o711)?;
        make_dir(&dir.join("volumes"), 0o711)?;
    }
    Ok(Opened { config, releases, users, sessions, means })
}

fn make_dir(path: &Path, mode: u32) -> Result<(), WebError> {
    let make = || {
        fs::DirBuilder::new().recursive(true).mode(mode).create(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    };
    make().map_err(web_error("cannot create", path))
}

fn empty_dir(path: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        retained::retire(&entry?.path());
    }
    Ok(())
}

/// A directory above `dir` that other users may not pass.
fn closed_parent(dir: &Path) -> Option<PathBuf> {
    let closed = |parent: &&Path| {
        fs::metadata(parent).is_ok_and(|metadata| metadata.permissions().mode() & 0o001 == 0)
    };
    dir.ancestors().skip(1).find(closed).map(Path::to_owned)
}
