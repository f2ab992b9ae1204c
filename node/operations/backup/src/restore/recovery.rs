//! `rungd --restore`: the checks before a data directory is touched, and the record of how far
//! the restore of a cluster has come.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rung_api::{BackupTarget, RestoredVariables};
use rung_control_plane::state::StoreKind;
use rung_host::cluster::protocol::BackupSource;
use rung_host::machine::data_dir::{DataDir, NodeFile, disk_failure};
use rung_proto::{Code, Digest, Failure};
use rung_repository::{RecoveryKey, Repository, parse_credentials, parse_target};
use rung_runtime::ChildSpec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::consistency::{self, Choice};
use super::{cluster, revocations, selection};
use crate::{Backups, Catalog, watermarks};

pub(super) const JOURNAL_FILE: &str = "restore.json";

/// Lists the restorable periods in a store's folder, as [`crate::StoreRestore::ranges`] does on a
/// running node.
pub type ListRanges =
    fn(StoreKind, Repository) -> BoxFuture<'static, Result<Vec<RangeInclusive<u64>>, Failure>>;

/// The flags of `rungd --restore`.
#[derive(Clone, Debug)]
pub struct RecoveryOptions {
    pub target: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub credentials_file: Option<PathBuf>,
    pub key_file: PathBuf,
    pub at_ms: Option<u64>,
    pub variables: Option<RestoredVariables>,
    pub list_ranges: ListRanges,
}

/// How far the restore into a data directory has come. It holds no secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Journal {
    pub target: String,
    pub at_ms: Option<u64>,
    /// Whether the certificates and DNS records are back.
    pub is_configured: bool,
    /// The apps and databases that are never restored again, even if they are removed.
    pub settled: BTreeSet<String>,
    /// Those of which nothing was restored. Each start with `--restore` tries them again.
    pub failed: BTreeSet<String>,
    /// Those of `settled` that were restored only in part.
    pub incomplete: BTreeSet<String>,
    /// Whether everything has been tried once.
    pub is_finished: bool,
}

/// The restore of a cluster from a target that has been opened and checked.
pub struct Recovery {
    pub(super) source: BackupSource,
    pub(super) catalog: Catalog,
    pub(super) bundles: BTreeSet<Digest>,
    pub(super) journal: Journal,
    /// By app.
    pub(super) points: BTreeMap<String, Choice>,
    /// Reports that `catalog` stands in for a damaged one.
    pub(super) fallback: Option<String>,
    /// Name the secrets of `catalog` that were replaced or revoked later.
    pub(super) notes: Vec<String>,
}

impl Recovery {
    /// Determines what is left to restore into a data directory, without changing it.
    ///
    /// # Errors
    /// When the directory holds another cluster, a restore is unfinished and `options` is `None`,
    /// or the target, the key, the time or the catalog cannot be used.
    pub async fn prepare(
        data: &Path,
        options: Option<&RecoveryOptions>,
    ) -> Result<Option<Self>, Failure> {
        let journal: Option<Journal> = read_json(&data.join(JOURNAL_FILE))?;
        let Some(options) = options else {
            return journal
                .filter(|it| !it.is_finished)
                .map_or(Ok(None), |it| Err(unfinished(data, &it)));
        };
        let RecoveryOptions { endpoint, region, at_ms, .. } = options;
        let target = parse_target(&options.target, endpoint.as_deref(), region.as_deref())?;
        let journal = match journal {
            Some(journal) if journal.target == target.url => journal,
            Some(journal) => {
                return Err(
                    occupied(data).because(format!("it was restored from {}", journal.target))
                );
            }
            None => {
                let node: Option<NodeFile> = read_json(&data.join("node.json"))?;
                if node.is_some_and(|node| node.joined || node.joining.is_some()) {
                    return Err(occupied(data));
                }
                Journal { target: target.url.clone(), at_ms: *at_ms, ..Journal::default() }
            }
        };
        if !journal.is_finished {
            if journal.at_ms != *at_ms {
                return Err(unfinished(data, &journal));
            }
            return Self::open(target, options, journal).await.map(Some);
        }
        if journal.failed.is_empty() {
            return Ok(None);
        }
        // The site is serving by now, so a target that is gone must not keep the node down.
        let opened = Self::open(target, options, Journal { at_ms: *at_ms, ..journal }).await;
        let report =
            |failure: &Failure| tracing::error!(%failure, "failed restores are not retried");
        Ok(opened.inspect_err(report).ok())
    }

    async fn open(
        target: BackupTarget,
        options: &RecoveryOptions,
        journal: Journal,
    ) -> Result<Self, Failure> {
        let key = RecoveryKey::parse(&read(&options.key_file)?)?;
        let credentials = match (target.url.starts_with("s3://"), &options.credentials_file) {
            (true, Some(file)) => parse_credentials(&read(file)?)?,
            (true, None) => {
                return Err(Failure::new(Code::Usage, "an S3 target needs credentials")
                    .next("add --credentials-file FILE"));
            }
            (false, _) => Default::default(),
        };
        let secrets = credentials.with_key(&key);
        let repository = Repository::open(&target, &secrets).await?;
        let mut catalogs = selection::Catalogs::list(&repository, options.at_ms).await?;
        let (mut catalog, mut notes) = (catalogs.next().await?, Vec::new());
        check_time(&repository, &catalog, options).await?;
        if options.at_ms.is_some() {
            let mut all = selection::Catalogs::list(&repository, None).await?;
            notes = revocations::apply(&mut catalog, &all.next().await?, options.variables)?;
            notes.extend(all.fallback);
        }
        let bundles = selection::stored_bundles(&repository).await?;
        let points = choose_points(&repository, &catalog, options).await?;
        Ok(Self {
            source: BackupSource { target, secrets },
            catalog,
            bundles,
            journal,
            points,
            fallback: catalogs.fallback,
            notes,
        })
    }

    /// The name of the cluster that wrote the backup.
    pub fn cluster_name(&self) -> &str {
        &self.catalog.cluster
    }

    /// Marks the data directory as that of a restore. It must precede the cluster's creation.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn begin(&self, data: &DataDir) -> Result<(), Failure> {
        data.write_json(JOURNAL_FILE, &self.journal)
    }

    /// The task that restores the configuration and every app, and then ends.
    pub fn spec(self, backups: &Backups) -> ChildSpec {
        cluster::spec(backups, Arc::new(self))
    }
}

async fn choose_points(
    repository: &Repository,
    catalog: &Catalog,
    options: &RecoveryOptions,
) -> Result<BTreeMap<String, Choice>, Failure> {
    let (watermarks, mut points) = (watermarks::load(repository).await?, BTreeMap::new());
    for name in selection::names(catalog) {
        let mut coverage = Vec::new();
        for store in selection::stores_of(catalog, &name) {
            let list = || (options.list_ranges)(store.kind, repository.folder(&store.folder));
            coverage.push(consistency::coverage(store, &watermarks, list).await?);
        }
        points.insert(name.clone(), consistency::choose(&coverage, &watermarks, options.at_ms));
    }
    Ok(points)
}

/// Refuses a time at which no app has all its stores. A single app, such as one that had just
/// been deployed, fails alone later.
async fn check_time(
    repository: &Repository,
    catalog: &Catalog,
    options: &RecoveryOptions,
) -> Result<(), Failure> {
    let mut by_owner: BTreeMap<&str, Result<(), Failure>> = BTreeMap::new();
    for (name, store) in catalog.stores.iter().filter(|_| options.at_ms.is_some()) {
        let folder = repository.folder(&store.folder);
        let ranges = (options.list_ranges)(store.kind, folder).await;
        let checked = ranges.and_then(|it| selection::check_time(name, &it, options.at_ms));
        let result = by_owner.entry(rung_api::app_of_database(&store.owner)).or_insert(Ok(()));
        if result.is_ok() {
            *result = checked;
        }
    }
    by_owner.into_values().reduce(Result::or).unwrap_or(Ok(()))
}

fn occupied(data: &Path) -> Failure {
    Failure::new(Code::Config, format!("{} holds another cluster", data.display()))
        .because("--restore creates a new cluster")
        .next("use an empty --data, or start this one without --restore; nothing was changed")
}

fn unfinished(data: &Path, journal: &Journal) -> Failure {
    let time =
        journal.at_ms.map(|ms| format!(" --at {}", rung_control_plane::state::words::utc(ms)));
    let flags = format!("--restore {}{}", journal.target, time.unwrap_or_default());
    Failure::new(Code::Config, format!("the restore into {} has not finished", data.display()))
        .because("some apps may be missing")
        .next(format!(
            "run the same command with `{flags}` again to resume it, or delete {} to start with \
             the data restored so far",
            data.join(JOURNAL_FILE).display()
        ))
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| {
        Failure::new(Code::Config, format!("{} cannot be read", path.display())).because(error)
    })
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Failure> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        Err(error) => return Err(disk_failure("reading", path, &error)),
    };
    serde_json::from_slice(&bytes).map_err(|error| {
        Failure::new(Code::DataCorrupt, format!("{} is damaged", path.display())).because(error)
    })
}
