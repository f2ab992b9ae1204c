//! The facts from a database's catalog that the sessions of one node share.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How soon a definition that was changed through another node is noticed.
const TTL: Duration = Duration::from_secs(5);
/// A catalog that loads more slowly is not reloaded after each step of a migration.
const SLOW_LOAD: Duration = Duration::from_millis(500);

/// These run in a client's session, whatever its settings are.
pub(super) const LOAD: [&str; 6] = [
    "BEGIN ISOLATION LEVEL READ COMMITTED",
    "SET LOCAL statement_timeout = 0",
    "SET LOCAL jit = off",
    "SET LOCAL search_path = pg_catalog, pg_temp",
    include_str!("catalog.sql"),
    "COMMIT",
];

pub(super) type Name = Vec<u8>;

#[derive(Default)]
pub(super) struct Catalog {
    /// The settings that have a default for the database or its role.
    pub defaults: Vec<Name>,
    /// The settings that each function may change.
    pub setters: HashMap<Name, Vec<Name>>,
    /// The functions that may write system catalogs, and the tables whose defaults call them.
    pub catalog_writers: HashSet<Name>,
    /// The app may write the table that forces a two-phase commit.
    pub has_two_phase: bool,
    /// Row-level security applies to the app, which owns its tables.
    pub has_policies: bool,
    /// The procedures that can run in a transaction block.
    pub atomic_procedures: HashSet<Name>,
    /// The table and schema of each table, constraint and unique index; empty if ambiguous.
    pub owners: HashMap<Name, [Name; 2]>,
    /// The same names by their hash, with which Citus abbreviates long ones.
    pub hashes: HashMap<Name, Name>,
}

/// A catalog whose rows are arriving.
pub(super) struct Load {
    catalog: Catalog,
    started: Instant,
}

impl Load {
    pub fn add_row(&mut self, body: &[u8]) {
        let catalog = &mut self.catalog;
        // The column count and the value's length come first.
        let fields = body.get(6..).unwrap_or_default().split(|byte| *byte == 0);
        match Vec::from_iter(fields)[..] {
            [b"default", name] => catalog.defaults.push(name.into()),
            [b"policies"] => catalog.has_policies = true,
            [b"two-phase"] => catalog.has_two_phase = true,
            [b"writer", name] => drop(catalog.catalog_writers.insert(name.into())),
            [b"setter", name, setting] => {
                catalog.setters.entry(name.into()).or_default().push(setting.into());
            }
            [b"procedure", name] => drop(catalog.atomic_procedures.insert(name.into())),
            [b"name", name, hash, table, schema] => {
                catalog.owners.insert(name.into(), [table.into(), schema.into()]);
                catalog.hashes.insert(hash.into(), name.into());
            }
            _ => {}
        }
    }
}

/// The latest catalog of one database.
#[derive(Default)]
pub struct CatalogCache(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    catalog: Arc<Catalog>,
    expires: Option<Instant>,
    invalidated: Option<Instant>,
    is_slow: bool,
    is_reloading: bool,
}

impl CatalogCache {
    fn lock(&self) -> MutexGuard<'_, Cached> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Also returns a [`Load`] if the caller must reload the catalog.
    pub(super) fn get(&self) -> (Arc<Catalog>, Option<Load>) {
        let (mut cached, started) = (self.lock(), Instant::now());
        let is_due = match cached.expires {
            Some(expires) if started < expires => false,
            // Other sessions do not wait for a routine reload.
            Some(at) if started < at + TTL => !std::mem::replace(&mut cached.is_reloading, true),
            _ => true,
        };
        (Arc::clone(&cached.catalog), is_due.then(|| Load { catalog: Catalog::default(), started }))
    }

    pub(super) fn store(&self, load: Load) -> Arc<Catalog> {
        let (mut cached, catalog) = (self.lock(), Arc::new(load.catalog));
        if cached.invalidated < Some(load.started) {
            (cached.catalog, cached.expires) = (Arc::clone(&catalog), Some(Instant::now() + TTL));
            (cached.is_slow, cached.is_reloading) = (load.started.elapsed() > SLOW_LOAD, false);
        }
        catalog
    }

    pub(super) fn invalidate(&self) {
        let mut cached = self.lock();
        if !cached.is_slow {
            (cached.expires, cached.invalidated) = (None, Some(Instant::now()));
        }
    }
}
