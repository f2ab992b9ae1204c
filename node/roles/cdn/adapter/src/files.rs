//! The `[static]` files of all apps on this node. `rung-static` decides which file a request
//! gets; this module follows the control state and does the blocking work.

mod release;
mod retained;
mod sites;

use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use rung_bundle::store::remove_temporaries;
use rung_cdn::Field;
use rung_control_plane::State;
use rung_host::Host;
use rung_proto::{Digest, InstanceId, Role};
use rung_runtime::TaskSet;
use rung_static::{Compression, Lookup, MemoryBudget, Response};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};

use release::{DIRECTORY, ReleaseFiles, remove_releases_except};
use sites::Sites;

/// Memory for small files and compressed variants. The rest is read from the disk.
const MEMORY_BYTES: u64 = 64 << 20;
/// With two, one large file does not hold up all others.
const CONCURRENT_COMPRESSIONS: usize = 2;

/// A GET or HEAD request.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    pub app: &'a str,
    /// Path and query.
    pub path: &'a [u8],
    pub head_only: bool,
    pub fields: &'a [Field<'a>],
}

/// The result of a lookup.
pub enum Found {
    /// The request is for the app.
    Nothing,
    File(Response),
    /// A release is being unpacked or a file compressed. Look again afterwards.
    Wait(BoxFuture<'static, ()>),
}

/// The files of all apps.
pub struct Files {
    host: Arc<Host>,
    sites: ArcSwap<Sites>,
    memory: Arc<MemoryBudget>,
    /// The node's runtime. Lookups run on the threads of a load balancer, which must not block.
    runtime: Handle,
    /// Work continues when the request that started it is canceled.
    tasks: TaskSet,
    compressions: Arc<Semaphore>,
}

impl Files {
    /// Within the node's runtime.
    pub fn new(host: &Arc<Host>) -> Arc<Files> {
        // Left by a crash. The directory may not exist yet.
        let _ = rung_sched::blocking(|| remove_temporaries(&host.data.join(DIRECTORY)));
        Arc::new(Files {
            host: Arc::clone(host),
            sites: ArcSwap::default(),
            memory: MemoryBudget::new(MEMORY_BYTES),
            runtime: Handle::current(),
            tasks: TaskSet::default(),
            compressions: Arc::new(Semaphore::new(CONCURRENT_COMPRESSIONS)),
        })
    }

    pub fn look(&self, wanted: &Wanted<'_>) -> Found {
        let sites = self.sites.load();
        let Some(site) = sites.get(wanted.app) else { return Found::Nothing };
        match site.look(wanted.path, wanted.head_only, wanted.fields) {
            Lookup::Response(response) => Found::File(response),
            Lookup::Miss => Found::Nothing,
            Lookup::Load(releases) => {
                let loads = releases.into_iter().map(|release| self.load(release));
                Found::Wait(join_all(loads).map(drop).boxed())
            }
            Lookup::Compress(compression) => {
                if compression.is_new() {
                    self.compress(compression.clone());
                }
                Found::Wait(compression.wait().boxed())
            }
        }
    }

    /// Switches to the releases of a state. Returns whether any earlier release is gone.
    pub fn follow(&self, state: &State) -> bool {
        let before = self.sites.load_full();
        let now = Arc::new(sites::of(state, &before));
        self.sites.store(Arc::clone(&now));
        if [Role::Lb, Role::Cdn].into_iter().any(|role| state.owns(self.host.id, role)) {
            let unloaded = sites::needed_soon(&now).filter(|release| release.claim_preload());
            unloaded.for_each(|release| drop(self.load(release)));
        }
        !sites::digests(&before).is_subset(&sites::digests(&now))
    }

    /// Removes the unpacked files of releases that are gone. This blocks.
    pub fn clean(&self) {
        let retained: Vec<Digest> = sites::digests(&self.sites.load()).into_iter().collect();
        remove_releases_except(&self.host.data.join(DIRECTORY), &retained);
    }

    /// The URL prefix of the files of an instance's release.
    pub fn url(&self, app: &str, instance: InstanceId) -> Option<String> {
        let state = self.host.control.state();
        let run = || state.runs.get(&instance).map(|run| run.release);
        let release = state.instances.get(&instance).map(|it| it.release).or_else(run)?;
        sites::url(state.apps.get(app)?.releases.get(&release)?)
    }

    /// Resolves when the release is loaded, or the attempt has failed.
    fn load(&self, release: &Arc<ReleaseFiles>) -> BoxFuture<'static, ()> {
        let (host, release) = (Arc::clone(&self.host), Arc::clone(release));
        let memory = Arc::clone(&self.memory);
        let (done, finished) = oneshot::channel::<()>();
        let work = async move {
            release.load(&host, memory).await;
            drop(done);
        };
        self.tasks.spawn_on(work, &self.runtime);
        finished.map(drop).boxed()
    }

    /// Each file is queued at most once per coding, which bounds the queue.
    fn compress(&self, compression: Compression) {
        let permits = Arc::clone(&self.compressions);
        let work = async move {
            let _permit = permits.acquire().await;
            // Fails only when the runtime stops.
            let _ = tokio::task::spawn_blocking(move || compression.run()).await;
        };
        self.tasks.spawn_on(work, &self.runtime);
    }
}
