//! The actor that fetches the compiled geolocation database and maps it to data centers.

use std::sync::Arc;
use std::time::Duration;

use rung_api::{Finding, GeoDatabase, GeoRouting, Severity};
use rung_bundle::archive::{Item, visit};
use rung_bundle::{ArchiveError, Store, StoreError};
use rung_geo::{GeoMap, TableError};
use rung_host::finding;
use rung_proto::Digest;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::{JoinError, spawn_blocking};

use crate::DnsRole;

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// What the name server locates clients with.
#[derive(Default)]
pub struct GeoStatus {
    /// The previous map stays in use until its replacement has been loaded.
    pub map: Option<Arc<GeoMap>>,
    error: Option<String>,
}

impl GeoStatus {
    pub fn finding(&self) -> Option<Finding> {
        let message = format!("the geolocation database is not loaded: {}", self.error.as_ref()?);
        Some(finding(Severity::Problem, "dns", message, "run `ctl dc geo FILE` again"))
    }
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
    Table(#[from] TableError),
    #[error("its layer has no table")]
    NoTable,
    #[error(transparent)]
    Task(#[from] JoinError),
}

enum GeoMessage {
    StateChanged,
    Retry,
}

struct GeoLoader {
    role: Arc<DnsRole>,
    /// The configuration that was last loaded or tried.
    attempted: Option<GeoRouting>,
    retry: Timer,
}

pub fn spec(role: Arc<DnsRole>) -> ChildSpec {
    ChildSpec::actor("dns-geo", move |cx| {
        cx.watch(role.host.control.watch_state(), || GeoMessage::StateChanged);
        cx.notify(GeoMessage::StateChanged);
        let retry = cx.timer(|| GeoMessage::Retry);
        GeoLoader { role: Arc::clone(&role), attempted: None, retry }
    })
}

impl Actor for GeoLoader {
    type Message = GeoMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: GeoMessage, _: &Context<GeoMessage>) -> TaskResult {
        let wanted = self.role.host.control.state().geo.clone();
        if matches!(message, GeoMessage::StateChanged) && self.attempted.as_ref() == Some(&wanted) {
            return Ok(());
        }
        self.attempted = Some(wanted.clone());
        match self.load(wanted).await {
            Ok(map) => {
                self.role.geo.send_replace(GeoStatus { map, error: None });
            }
            Err(error) => {
                let error = error.to_string();
                self.role.geo.send_if_modified(|status| {
                    if status.error.as_ref() != Some(&error) {
                        tracing::warn!(role = "dns", error, "cannot load the geolocation database");
                    }
                    status.error = Some(error);
                    false
                });
                self.retry.set(RETRY_DELAY);
            }
        }
        Ok(())
    }
}

impl GeoLoader {
    async fn load(&self, geo: GeoRouting) -> Result<Option<Arc<GeoMap>>, LoadError> {
        let Some(digest) = geo.digest() else { return Ok(None) };
        let bundles = &self.role.host.bundles;
        bundles.fetch(digest).await.map_err(LoadError::Fetch)?;
        let store = bundles.store();
        let map = spawn_blocking(move || read(&store, digest, &geo)).await??;
        tracing::info!(role = "dns", ranges = map.ranges(), "loaded the geolocation database");
        Ok(Some(Arc::new(map)))
    }
}

/// Frees the map when the node loses the role.
impl Drop for GeoLoader {
    fn drop(&mut self) {
        let host = &self.role.host;
        if !host.control.state().owns(host.id, rung_proto::Role::Dns) {
            self.role.geo.send_replace(GeoStatus::default());
        }
    }
}

fn read(store: &Store, digest: Digest, geo: &GeoRouting) -> Result<GeoMap, LoadError> {
    let layer = store.get(digest);
    if matches!(layer, Err(StoreError::WrongDigest { .. })) {
        store.remove(digest)?;
    }
    let mut map = None;
    visit(&layer?[..], store.limits(), &mut |item| {
        if let Item::File { path, content, .. } = item {
            if path == GeoDatabase::LAYER_FILE {
                map = Some(GeoMap::load(&mut *content, &geo.locations));
            }
            std::io::copy(content, &mut std::io::sink()).map_err(ArchiveError::Damaged)?;
        }
        Ok(())
    })?;
    Ok(map.ok_or(LoadError::NoTable)??)
}
