//! Detects truncated table and index files, which PostgreSQL would read as smaller tables.
//!
//! The file of a logged relation shrinks only when the relation is dropped or rewritten, or with a
//! truncation record in the WAL. Each server therefore compares its files with its own last sample,
//! and needs no other server for that.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::{fs, io};

use rung_proto::encoding;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Home, remove};
use crate::Problem;
use crate::server::sql::Admin;

pub(super) const SAMPLES: &str = "sizes";
/// The last sample. A power failure may legitimately undo growth that it has seen.
const LATEST: &str = "sizes/latest";
/// A sample that waits for a checkpoint.
const PENDING: &str = "sizes/pending";
/// A sample from before the last checkpoint, which has written all of its pages to the disk.
const DURABLE: &str = "sizes/durable";
/// Lists the truncated files until they are dropped or rewritten, or the server is rebuilt.
pub(super) const TRUNCATED: &str = "truncated";

const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
                        ELSE pg_current_wal_flush_lsn() END - '0/0'";
/// A primary holds this lock from before it logs a truncation until the file has shrunk.
const MAY_TRUNCATE: &str = "SELECT 1 FROM pg_locks WHERE NOT pg_is_in_recovery() \
                            AND locktype = 'relation' AND mode = 'AccessExclusiveLock' LIMIT 1";
/// The app's database, which is a server's only one besides those of `initdb`.
const DATABASE: &str = "SELECT oid, datname FROM pg_database WHERE oid >= 16384";

/// The bytes in all segments of each relation's main fork, by the number of its file.
pub(super) type Sizes = BTreeMap<u32, u64>;

#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    database: u32,
    /// Every truncation that `sizes` does not show is logged after this position.
    from: u64,
    /// The position after the files were measured.
    to: u64,
    sizes: Sizes,
    /// The files that were shorter before a start. Replay may have padded them with empty pages.
    at_start: Sizes,
}

impl Sample {
    /// The files that have shrunk, with their smallest known size.
    fn shrunk(&self, now: &Sizes) -> Sizes {
        let mut files = self.at_start.clone();
        for (file, before) in &self.sizes {
            let size = *now.get(file).unwrap_or(&0);
            files.extend((size < *files.get(file).unwrap_or(before)).then_some((*file, size)));
        }
        files
    }
}

impl Home {
    /// Samples are written without fsync, so a power failure may leave an unreadable one.
    fn load<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        encoding::decode(&fs::read(self.0.join(name)).ok()?).ok()
    }

    fn store(&self, name: &str, sample: &Sample) -> io::Result<()> {
        let new = self.0.join(name).with_extension("new");
        fs::create_dir_all(self.0.join(SAMPLES))?;
        fs::write(&new, encoding::encode(sample)).and_then(|()| fs::rename(new, self.0.join(name)))
    }

    /// The position at which the last complete checkpoint began, and then the sizes.
    fn measure(&self, database: u32) -> io::Result<(u64, Sizes)> {
        let (mut redo, mut sizes) = ([0; 8], Sizes::new());
        fs::File::open(self.data().join("global/pg_control"))?.read_exact_at(&mut redo, 40)?;
        for file in fs::read_dir(self.data().join(format!("base/{database}")))? {
            let file = file?;
            // Other forks and temporary tables have letters in their names.
            let number =
                file.file_name().to_str().and_then(|it| it.split('.').next()?.parse().ok());
            match number.map(|number| (number, file.metadata())) {
                Some((number, Ok(found))) => *sizes.entry(number).or_default() += found.len(),
                Some((_, Err(error))) if error.kind() != io::ErrorKind::NotFound => Err(error)?,
                _ => {}
            }
        }
        Ok((u64::from_ne_bytes(redo), sizes))
    }

    /// Notes the files that have shrunk while the server was down, for the next check. Blocks.
    pub(crate) fn measure_before_start(&self) -> io::Result<()> {
        // The previous release rewinds or copies a directory without removing its samples.
        let modified = |path| fs::metadata(path).and_then(|it| it.modified()).ok();
        let labels = ["backup_label", "backup_label.old"].map(|it| modified(self.data().join(it)));
        if labels.into_iter().max().flatten() > modified(self.0.join(SAMPLES)) {
            super::remove_all(&self.0.join(SAMPLES))?;
        }
        let samples = [LATEST, PENDING, DURABLE].map(|name| self.load::<Sample>(name));
        remove(&self.0.join(LATEST)).and(remove(&self.0.join(PENDING)))?;
        let Some(newest) = samples.iter().flatten().next() else { return Ok(()) };
        let (redo, sizes) = self.measure(newest.database)?;
        let durable = samples.into_iter().flatten().find(|it| it.to <= redo);
        durable
            .map_or(Ok(()), |it| self.store(DURABLE, &Sample { at_start: it.shrunk(&sizes), ..it }))
    }

    /// Writes nothing on an idle server.
    fn record(&self, sample: &Sample, previous: &Sample, redo: u64) -> io::Result<()> {
        let pending = self.load::<Sample>(PENDING);
        let durable =
            [sample, previous].into_iter().chain(&pending).find(|it| (1..=redo).contains(&it.to));
        if let Some(durable) = durable.filter(|it| self.load(DURABLE).as_ref() != Some(*it)) {
            self.store(DURABLE, durable)?;
        }
        if pending.as_ref().is_none_or(|it| it.to <= redo && it != sample) {
            self.store(PENDING, sample)?;
        }
        if sample == previous { Ok(()) } else { self.store(LATEST, sample) }
    }

    /// Marks the running server as damaged if it has truncated files. Only the periodic check
    /// `records` its sample.
    pub(crate) async fn check_sizes(&self, server: &Admin, records: bool) -> Result<(), Problem> {
        let [oid, name, ..] = &server.rows(DATABASE).await?.concat()[..] else { return Ok(()) };
        let database =
            oid.parse().map_err(|error| Problem::Unexpected(format!("{oid}: {error}")))?;
        let position = server.value(POSITION).await?;
        let (may_truncate, home) = (server.ask(MAY_TRUNCATE).await?.is_some(), self.clone());
        let (previous, known, (redo, sizes)) = blocking(move || {
            let previous = home.load::<Sample>(LATEST).or_else(|| home.load(DURABLE));
            let known: BTreeSet<u32> = home.load(TRUNCATED).unwrap_or_default();
            let previous = previous.filter(|it| it.database == database).unwrap_or_default();
            Ok((previous, known, home.measure(database)?))
        })
        .await?;
        let (to, mut shrunk) = (server.value(POSITION).await?, previous.shrunk(&sizes));
        // Unlogged files shrink without a record. A `DROP` removes the marker, so read it before
        // the catalog.
        shrunk.retain(|file, _| !self.data().join(format!("base/{database}/{file}_init")).exists());
        // The files that a committed relation still uses, with its name.
        let (mut used, files) =
            (BTreeMap::<u32, _>::new(), Vec::from_iter(shrunk.keys().chain(&known)));
        if !files.is_empty() {
            let query = format!(
                "SELECT file, name FROM unnest(ARRAY{files:?}::oid[]) file, \
                 pg_filenode_relation(0, file) name WHERE name IS NOT NULL"
            );
            let rows = Admin::in_database(&self.run(), name).await?.rows(&query).await?;
            used.extend(rows.iter().filter_map(|it| Some((it[0].parse().ok()?, it[1].clone()))));
        }
        // No checkpoint completes between a truncation's record and its effect.
        let (from, home) = (if may_truncate { redo } else { position }, self.clone());
        let sample = Sample { database, from, to, sizes, at_start: Sizes::new() };
        blocking(move || {
            shrunk.retain(|file, _| used.contains_key(file));
            home.remove_logged_truncations(database, &mut shrunk, previous.from..to)?;
            used.retain(|file, _| shrunk.contains_key(file) || known.contains(file));
            let truncated = BTreeSet::from_iter(used.keys().copied());
            if truncated != known && truncated.is_empty() {
                remove(&home.0.join(TRUNCATED))?;
            } else if truncated != known {
                tracing::error!(role = "db", relations = ?used, "files are truncated");
                home.write(TRUNCATED, encoding::encode(&truncated)).map_err(io::Error::other)?;
            }
            if records { home.record(&sample, &previous, redo) } else { Ok(()) }
        })
        .await
    }

    /// Checks the running server's files before a backup reads them.
    pub(crate) async fn verify_files(&self) -> Result<(), Problem> {
        let server = Admin::connect(self).await?;
        Box::pin(self.check_sizes(&server, false)).await?;
        server.refuse_if_truncated().await
    }
}

impl Admin {
    /// Fails if the last check of this server, which may be on another node, found a truncated file.
    pub(crate) async fn refuse_if_truncated(&self) -> Result<(), Problem> {
        let marker = format!("SELECT size FROM pg_stat_file('../{TRUNCATED}', true)");
        let problem = "the primary has a truncated file, which its node's log names; unless an \
                       intact replica takes over, REINDEX the index or run `ctl backup restore`";
        self.ask(&marker).await?.map_or(Ok(()), |_| Err(Problem::Damaged(problem.to_owned())))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other).flatten();
    done.map_err(|error| Problem::io("the sizes of the files cannot be checked", error))
}
