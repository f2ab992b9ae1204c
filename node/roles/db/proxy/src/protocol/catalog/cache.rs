//! Loads a database's catalog in the background, once for each version that a client needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rung_postgres::{Connection, HAS_VERSION, Home, VERSION, connect_as_app};
use rung_runtime::TaskSet;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

use super::Catalog;
use crate::protocol::classifier::Effects;
use crate::protocol::link::Link;
use crate::protocol::reads::Reason;

/// Changes with `ALTER DATABASE ... SET` and `ALTER ROLE ... SET`, which fire no event trigger.
pub const DEFAULTS: &str = "(SELECT coalesce(sum(pg_catalog.hashtext(setconfig::text)), 0) \
                            FROM pg_catalog.pg_db_role_setting)";
/// Overrides the app's defaults.
const SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET LOCAL jit = off; \
    SET LOCAL statement_timeout = 0; SET LOCAL search_path = pg_catalog, pg_temp; \
    SET LOCAL client_encoding = 'UTF8'; SET LOCAL enable_nestloop = off;";
/// While a catalog is in use, its version is checked twice in this time.
const MAX_AGE: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The way to a database's primary.
pub trait Primary: Send + Sync {
    /// Changes when another server becomes the primary.
    fn id(&self) -> Option<(u64, u64)>;

    fn connect(&self) -> BoxFuture<'_, Option<Connection>>;
}

#[derive(Default)]
struct Cached {
    catalog: Option<Arc<Catalog>>,
    /// The values of [`VERSION`] and [`DEFAULTS`].
    stamp: Vec<String>,
    /// When the last successful check on the primary began.
    checked: Option<Instant>,
    /// When the last load began.
    loaded: Option<Instant>,
    invalidated: Option<Instant>,
}

/// The catalog that a node's clients of one database share. Without clients, it does nothing.
#[derive(Default)]
pub struct CatalogCache {
    database: String,
    /// Without it, the catalog is only checked through links that callers supply.
    primary: Option<Box<dyn Primary>>,
    cached: Mutex<Cached>,
    /// With the [`Primary::id`] of its server.
    link: tokio::sync::Mutex<Option<((u64, u64), Link)>>,
    loading: tokio::sync::Mutex<()>,
    is_refreshing: AtomicBool,
    tasks: TaskSet,
}

impl CatalogCache {
    pub fn new(database: &str, primary: Box<dyn Primary>) -> Arc<Self> {
        Arc::new(Self { database: database.into(), primary: Some(primary), ..Self::default() })
    }

    fn checked_within(&self, age: Duration) -> Option<Arc<Catalog>> {
        let cached = self.cached.lock();
        let checked = cached.checked.filter(|_| cached.checked > cached.invalidated)?;
        cached.catalog.clone().filter(|_| checked.elapsed() < age)
    }

    /// Records that the schema has probably changed.
    pub fn invalidate(&self) {
        self.cached.lock().invalidated = Some(Instant::now());
    }

    /// The last catalog, whose version the caller must verify. Starts a check if one is due.
    pub fn latest(self: &Arc<Self>) -> Option<Arc<Catalog>> {
        self.checked_within(MAX_AGE / 2).or_else(|| {
            if self.primary.is_some() && !self.is_refreshing.swap(true, Ordering::AcqRel) {
                let cache = Arc::clone(self);
                self.tasks.spawn(async move {
                    let began = Instant::now();
                    // During a long migration, loads take at most half of the time.
                    let loaded = cache.current().await;
                    sleep(loaded.map_or(MAX_AGE / 10, |_| began.elapsed())).await;
                    cache.is_refreshing.store(false, Ordering::Release);
                });
            }
            self.cached.lock().catalog.clone()
        })
    }

    /// The last catalog, if it was current a moment ago.
    pub(crate) fn recent(self: &Arc<Self>) -> Option<Arc<Catalog>> {
        self.latest().and(self.checked_within(MAX_AGE))
    }

    /// A catalog with all definitions that were committed before this call, or `None` if the
    /// primary does not respond. Concurrent callers share one check, which outlives them.
    pub async fn current(self: &Arc<Self>) -> Option<Arc<Catalog>> {
        let (called, cache) = (Instant::now(), Arc::clone(self));
        let (result, received) = tokio::sync::oneshot::channel();
        self.tasks.spawn(async move {
            let mut slot = cache.link.lock().await;
            // The server may have closed an idle session.
            for _ in 0..1 + usize::from(slot.is_some()) {
                if cache.cached.lock().checked <= Some(called) && !result.is_closed() {
                    *slot = cache.check_primary(slot.take()).await;
                }
            }
            let cached = cache.cached.lock();
            let _ = result.send(cached.catalog.clone().filter(|_| cached.checked > Some(called)));
        });
        timeout(LOAD_TIMEOUT, received).await.ok()?.ok()?
    }

    async fn check_primary(&self, open: Option<((u64, u64), Link)>) -> Option<((u64, u64), Link)> {
        let primary = self.primary.as_ref()?;
        let (began, id) = (Instant::now(), primary.id()?);
        let login = async { Link::own(primary.connect().await?, &self.database).await.ok() };
        let mut link = match open.filter(|(known, _)| *known == id) {
            Some((_, link)) => link,
            None => timeout(CHECK_TIMEOUT, login).await.ok()??,
        };
        self.check(&mut link, Some(began)).await.ok().map(|_| (id, link))
    }

    /// Whether a database has code that keeps its callers from moving to another server, or `None`
    /// if the local server does not respond.
    pub async fn has_stateful_code(&self, home: &Home, database: &str) -> Option<bool> {
        let server = Box::new(connect_as_app(&home.socket()).await.ok()?);
        let mut link = timeout(CHECK_TIMEOUT, Link::own(server, database)).await.ok()?.ok()?;
        Some(self.check(&mut link, None).await.ok()?.of_any.has_any(Effects::SESSION))
    }

    /// The catalog of the link's server. `began` is `None` if that may be a replica.
    pub(crate) async fn check<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        link: &mut Link<S>,
        began: Option<Instant>,
    ) -> Result<Arc<Catalog>, Reason> {
        let called = Some(Instant::now());
        let stamp = async {
            link.query(format!("{SETTINGS} SELECT {HAS_VERSION} AS rung_catalog").as_bytes());
            let version = if link.rows().await? == ["t"] { VERSION } else { "NULL" };
            let query =
                format!("{SETTINGS} SELECT unnest(ARRAY[{version}, {DEFAULTS}]) AS rung_catalog;");
            link.query(query.as_bytes());
            link.rows().await.map(|stamp| (query, stamp))
        };
        let (query, stamp) =
            timeout(CHECK_TIMEOUT, stamp).await.map_err(|_| Reason::Unavailable)??;
        let _only_one = self.loading.lock().await;
        {
            let mut cached = self.cached.lock();
            let is_same = |it: &Arc<Catalog>| {
                (it.version.is_some() || cached.loaded > called) && cached.stamp == stamp
            };
            if let Some(catalog) = cached.catalog.clone().filter(is_same) {
                cached.checked = cached.checked.max(began);
                return Ok(catalog);
            }
        }
        let loaded = Some(Instant::now());
        let (stamp, catalog) = load(link, &query).await.inspect_err(|why| {
            tracing::warn!(role = "db", database = self.database, %why, "the catalog was not loaded");
        })?;
        let mut cached = self.cached.lock();
        (cached.catalog, cached.stamp, cached.checked) = (Some(Arc::clone(&catalog)), stamp, began);
        cached.loaded = loaded;
        Ok(catalog)
    }
}

/// Reads the two rows of `stamp_query` and the catalog from one snapshot.
async fn load<S: AsyncRead + AsyncWrite + Unpin>(
    link: &mut Link<S>,
    stamp_query: &str,
) -> Result<(Vec<String>, Arc<Catalog>), Reason> {
    link.query([stamp_query, include_str!("catalog.sql")].concat().as_bytes());
    let rows = timeout(LOAD_TIMEOUT, link.rows()).await.map_err(|_| Reason::Unavailable)??;
    let build = move || {
        let (stamp, rows) = rows.split_at_checked(2)?;
        Some((stamp.to_vec(), Arc::new(Catalog::new(stamp[0].parse().ok(), rows)?)))
    };
    tokio::task::spawn_blocking(build).await.ok().flatten().ok_or(Reason::Failed)
}
