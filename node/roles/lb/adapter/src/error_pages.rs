//! The actor that loads the error pages of apps from their bundles into memory, so that a
//! balancer has them when no instance runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_bundle::{ArchiveError, StoreError};
use rung_control_plane::state::{AppRecord, ReleaseRecord};
use rung_host::Host;
use rung_lb::{CustomPage, PageKind, RoutingTable};
use rung_proto::{Digest, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// By app: the pages, and the bundle that they were read from.
pub type Loaded = BTreeMap<String, (Digest, Vec<CustomPage>)>;

/// The control state has changed, or a retry is due.
struct Reconcile;

struct ErrorPages {
    host: Arc<Host>,
    loaded: watch::Sender<Loaded>,
    retry: Timer,
    /// Set after a failure, so that changes of the state do not repeat it at once.
    paused_until: Option<tokio::time::Instant>,
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("{0}")]
    Fetch(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

pub fn spec(role: Role, host: Arc<Host>, loaded: watch::Sender<Loaded>) -> ChildSpec {
    ChildSpec::actor(format!("{}-error-pages", role.name()), move |cx| {
        cx.watch(host.control.watch_state(), || Reconcile);
        cx.notify(Reconcile);
        let retry = cx.timer(|| Reconcile);
        ErrorPages { host: Arc::clone(&host), loaded: loaded.clone(), retry, paused_until: None }
    })
}

/// Gives each route the pages of its app.
pub fn add_to(table: &mut RoutingTable, loaded: &Loaded) {
    for route in &mut table.apps {
        if let Some((_, pages)) = loaded.get(&route.name) {
            route.error_pages.clone_from(pages);
        }
    }
}

impl Actor for ErrorPages {
    type Message = Reconcile;
    const INTERRUPTIBLE: bool = true;

    /// An app keeps the pages of its previous release until the new ones are loaded.
    async fn handle(&mut self, Reconcile: Reconcile, _: &Context<Reconcile>) -> TaskResult {
        if self.paused_until.is_some_and(|until| tokio::time::Instant::now() < until) {
            return Ok(());
        }
        let state = self.host.control.state();
        let wanted: BTreeMap<_, _> =
            state.apps.iter().filter_map(|(name, app)| Some((name, pages_of(app)?))).collect();
        self.loaded.send_if_modified(|loaded| {
            let before = loaded.len();
            loaded.retain(|app, _| wanted.contains_key(app));
            loaded.len() != before
        });
        for (app, (digest, paths)) in wanted {
            let is_loaded = self.loaded.borrow().get(app).is_some_and(|it| it.0 == digest);
            if is_loaded {
                continue;
            }
            match load(&self.host, digest, paths).await {
                Ok(pages) => self.loaded.send_modify(|loaded| {
                    loaded.insert(app.clone(), (digest, pages));
                }),
                Err(error) => {
                    tracing::warn!(role = "lb", app, %error, "cannot load the app's error pages; retrying");
                    self.paused_until = Some(tokio::time::Instant::now() + RETRY_DELAY);
                    self.retry.set(RETRY_DELAY);
                }
            }
        }
        Ok(())
    }
}

/// The bundle and the `[web.error_pages]` of the release that routes the app's requests.
fn pages_of(app: &AppRecord) -> Option<(Digest, &BTreeMap<String, String>)> {
    let ReleaseRecord { digest, manifest, .. } = match app.current {
        Some(current) => app.releases.get(&current)?,
        None => app.releases.values().next_back()?,
    };
    let paths = &manifest.web.proxy.as_ref()?.error_pages;
    (!paths.is_empty()).then_some((*digest, paths))
}

async fn load(
    host: &Host,
    digest: Digest,
    paths: &BTreeMap<String, String>,
) -> Result<Vec<CustomPage>, LoadError> {
    host.bundles.fetch(digest).await.map_err(LoadError::Fetch)?;
    let (store, wanted) = (host.bundles.store(), BTreeSet::from_iter(paths.values().cloned()));
    let read = tokio::task::spawn_blocking(move || -> Result<_, LoadError> {
        Ok(rung_bundle::error_pages::read(store.open_bundle(digest)?, store.limits(), &wanted)?)
    });
    let files: BTreeMap<String, Bytes> =
        read.await??.into_iter().map(|(path, body)| (path, body.into())).collect();
    let pages = paths.iter().filter_map(|(key, path)| {
        let body = files.get(path)?.clone();
        Some(CustomPage { kind: kind(key)?, content_type: content_type(path, &body), body })
    });
    Ok(pages.collect())
}

fn kind(key: &str) -> Option<PageKind> {
    match key {
        "maintenance" => Some(PageKind::Maintenance),
        "default" => Some(PageKind::Default),
        status => status.parse().ok().map(PageKind::Status),
    }
}

/// A page in another encoding than UTF-8 must declare it, with a byte order mark or a `meta` tag.
fn content_type(path: &str, body: &[u8]) -> &'static str {
    let extension = path.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    match (extension.as_str(), std::str::from_utf8(body).is_ok()) {
        ("json", _) => "application/json",
        ("txt", true) => "text/plain; charset=utf-8",
        ("txt", false) => "text/plain",
        (_, true) => "text/html; charset=utf-8",
        (_, false) => "text/html",
    }
}
