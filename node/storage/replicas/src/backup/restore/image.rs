//! The SQLite files that a restore installs. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};

use rung_proto::{Code, Failure};
use rung_sql::Executor;
use rung_sql::sharding::{JoinError, SlotSet, join_shards};
use rusqlite::{Connection, OptionalExtension};

use crate::backup::offsite::{disk_failure, require_space, stored_bytes};
use crate::backup::sharded;

/// How far the counters of a restored database skip ahead of those of the live one, which keeps
/// serving until the switch.
pub(super) const COUNTER_GAP: u32 = 1_000_000;

/// A database at one point in time: one file with all rows, or one for each shard.
#[derive(Clone)]
pub struct Image {
    pub first: PathBuf,
    others: BTreeMap<u32, PathBuf>,
}

/// Why replayed shards do not form one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mismatch {
    MissingRows,
    /// See [`JoinError::Migrated`]. Their files are unchanged.
    Migration,
}

/// How thoroughly SQLite checks a file. Both read every page in use.
#[derive(Clone, Copy)]
pub enum Check {
    /// The structure of tables and indexes, for pages whose hashes were verified.
    Structure,
    /// Also that indexes match their tables.
    Full,
}

/// Counters of the live database that must not repeat: sessions cache the schema by its version,
/// and shards refuse rows that were sent at an earlier position of shard 0's log.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    version: i64,
    changes: i64,
}

impl Counters {
    /// An upper bound for a database that is lost: on average, the counters advance far less than
    /// once per millisecond.
    pub fn unreadable() -> Self {
        let now = rung_host::machine::clock::now_ms().cast_signed();
        Self { version: now, changes: now }
    }

    pub fn read(connection: &Connection) -> rusqlite::Result<Self> {
        Ok(Self { version: meta(connection, "version")?, changes: meta(connection, "changes")? })
    }
}

impl Image {
    pub fn whole(file: PathBuf) -> Self {
        Self { first: file, others: BTreeMap::new() }
    }

    /// Combines replayed shards, the most recent one last. They stay separate if they are the
    /// `wanted` shards and consistent. Otherwise they are joined, which reconciles the slots that
    /// were moving.
    pub fn assemble(
        replayed: Vec<(u32, PathBuf)>,
        wanted: &BTreeSet<u32>,
    ) -> Result<Result<Self, Mismatch>, Failure> {
        let Some((_, first)) = replayed.iter().find(|(shard, _)| *shard == 0).cloned() else {
            return Ok(Err(Mismatch::MissingRows));
        };
        let (mut parts, mut others) = (Vec::new(), BTreeMap::new());
        for (shard, file) in replayed {
            // A new shard is empty until it takes part.
            if is_split(&file).map_err(corrupt)? {
                parts.push(file.clone());
                others.insert(shard, file);
            }
        }
        let are_wanted = wanted.len() > 1 && others.keys().eq(wanted);
        if others.remove(&0).is_none() {
            return Ok(Ok(Self::whole(first)));
        }
        if are_wanted && are_consistent(&parts).map_err(corrupt)? {
            return Ok(Ok(Self { first, others }));
        }
        // The rows of the other shards, and a journal.
        require_space(&first, 2 * total_bytes(others.values())?)?;
        match join_shards(&first, &parts) {
            Ok(()) => others.values().try_for_each(std::fs::remove_file).map_err(disk_failure)?,
            Err(JoinError::Moved) => return Ok(Err(Mismatch::MissingRows)),
            Err(JoinError::Migrated) => return Ok(Err(Mismatch::Migration)),
            Err(error) => return Err(corrupt(error)),
        }
        Ok(Ok(Self::whole(first)))
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.first).chain(self.others.values())
    }

    pub(super) fn bytes(&self) -> Result<u64, Failure> {
        total_bytes(self.files())
    }

    /// Checks replayed files. A store that was never written gets its catalog.
    pub fn check(&self, depth: Check) -> Result<(), Failure> {
        self.files().try_for_each(|file| open_checked(file, depth)?.install().map_err(corrupt))
    }

    /// Makes it the successor of a live database, with a file for each of its shards.
    pub(super) fn succeed(
        &mut self,
        live: Counters,
        shards: &BTreeSet<u32>,
    ) -> Result<(), Failure> {
        let mut first = open(&self.first)?;
        let own = Counters::read(first.connection()).map_err(corrupt)?;
        let next = |live: i64, own: i64| live.max(own).saturating_add(COUNTER_GAP.into());
        let (version, changes) = (next(live.version, own.version), next(live.changes, own.changes));
        let mut script = format!("UPDATE _rung_meta SET value = {version} WHERE key = 'version';");
        // An archive includes the fence of a move to PostgreSQL.
        script += "DELETE FROM _rung_meta WHERE key = 'has_moved';";
        if !self.others.is_empty() {
            // The shards may be seconds apart, so their reservations of serial values are void.
            script += &format!(
                "REPLACE INTO _rung_meta (key, value)
                 VALUES ('changes', {changes}), ('restored', {changes});
                 DELETE FROM _rung_meta WHERE key GLOB 'range/*'; DELETE FROM _rung_taken"
            );
        }
        for file in self.files() {
            open(file)?.connection().execute_batch(&script).map_err(corrupt)?;
        }
        let last = shards.last().map_or(0, |last| u16::try_from(*last).unwrap_or(u16::MAX));
        if last == 0 || !self.others.is_empty() {
            return Ok(());
        }
        // Shard 0 gets all rows, and the keepers distribute them as in a split.
        let mut predecessor = open(Path::new(":memory:"))?;
        predecessor.install().map_err(corrupt)?;
        let set = "INSERT INTO _rung_meta (key, value) VALUES ('changes', ?1)";
        predecessor.connection().execute(set, [changes]).map_err(corrupt)?;
        sharded::prepare(&mut first, &predecessor, last)?;
        for shard in shards.range(1..) {
            let file = self.first.with_file_name(format!("empty-{shard}.db"));
            open(&file)?.install().map_err(corrupt)?;
            self.others.insert(*shard, file);
        }
        Ok(())
    }
}

fn total_bytes<'a>(files: impl Iterator<Item = &'a PathBuf>) -> Result<u64, Failure> {
    files.map(|file| stored_bytes(file)).sum()
}

fn corrupt(why: impl Display) -> Failure {
    Failure::new(Code::DataCorrupt, "the restored data is not a valid database")
        .because(why)
        .next("restore an earlier time with --at")
}

/// Indexes may need functions that only the executor defines.
pub fn open(file: &Path) -> Result<Executor, Failure> {
    Executor::new(Connection::open(file).map_err(corrupt)?).map_err(corrupt)
}

fn open_checked(file: &Path, depth: Check) -> Result<Executor, Failure> {
    let executor = open(file)?;
    executor.rebuild_regex_indexes().map_err(corrupt)?;
    let connection = executor.connection();
    let pragma = match depth {
        Check::Structure => "quick_check",
        Check::Full => "integrity_check",
    };
    // A check that reads the clock may no longer hold for a stored row.
    connection.pragma_update(None, "ignore_check_constraints", true).map_err(corrupt)?;
    let result: String =
        connection.pragma_query_value(None, pragma, |row| row.get(0)).map_err(corrupt)?;
    if result == "ok" { Ok(executor) } else { Err(corrupt(result)) }
}

/// Copies the file of `ctl db backup` to `copy`, and checks it.
pub(super) fn from_dump(dump: &Path, copy: PathBuf) -> Result<Image, Failure> {
    let unusable = |why: &dyn Display| {
        Failure::new(Code::Usage, format!("{} is not a usable backup", dump.display())).because(why)
    };
    let mut source = std::fs::File::open(dump).map_err(|error| unusable(&error))?;
    let metadata = source.metadata().ok().filter(std::fs::Metadata::is_file);
    let bytes = metadata.ok_or_else(|| unusable(&"it is not a regular file"))?.len();
    // The copy must be writable even if the dump is not.
    let mut target = std::fs::File::create(&copy).map_err(disk_failure)?;
    require_space(&copy, bytes)?;
    std::io::copy(&mut source, &mut target).map_err(disk_failure)?;
    drop(target);
    let executor = open_checked(&copy, Check::Full).map_err(|failure| unusable(&failure.why))?;
    match meta(executor.connection(), "version").map_err(|error| unusable(&error))? {
        0 => Err(unusable(&"it is empty, or `ctl db backup` did not write it")),
        _ => Ok(Image::whole(copy)),
    }
}

fn is_split(file: &Path) -> rusqlite::Result<bool> {
    Connection::open(file)?.table_exists(None, "_rung_slots")
}

/// A value of `_rung_meta`, or 0.
fn meta(connection: &Connection, key: &str) -> rusqlite::Result<i64> {
    if !connection.table_exists(None, "_rung_meta")? {
        return Ok(0);
    }
    let query = "SELECT value FROM _rung_meta WHERE key = ?1";
    Ok(connection.query_row(query, [key], |row| row.get(0)).optional()?.unwrap_or(0))
}

/// Whether each slot is on exactly one shard, and all shards have the same schema and reference
/// rows.
fn are_consistent(files: &[PathBuf]) -> rusqlite::Result<bool> {
    let (mut covered, mut owned, mut positions) = (SlotSet::default(), 0, BTreeSet::new());
    for file in files {
        let connection = Connection::open(file)?;
        let is_moving = connection.prepare("SELECT 1 FROM _rung_parcels")?.exists([])?;
        if is_moving || meta(&connection, "restoring")? == 1 {
            return Ok(false);
        }
        positions.insert(meta(&connection, "changes")?);
        let mut ranges = connection.prepare("SELECT first, last FROM _rung_slots")?;
        for range in ranges.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))? {
            let (first, last): (u16, u16) = range?;
            covered.insert(first, last);
            owned += (first..=last).len();
        }
    }
    Ok(positions.len() == 1 && covered == SlotSet::all() && owned == covered.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_installed_separately_only_if_nothing_was_in_transit() {
        let is_consistent_after = |change: &str| {
            let dir = tempfile::tempdir().unwrap();
            let files = [("0, 99", ""), ("100, 16383", change)].map(|(slots, change)| {
                let (file, script) = (
                    dir.path().join(slots),
                    format!(
                        "CREATE TABLE _rung_meta (key, value); CREATE TABLE _rung_parcels (data);
                     CREATE TABLE _rung_slots (first, last);
                     INSERT INTO _rung_slots VALUES ({slots}); {change}"
                    ),
                );
                Connection::open(&file).unwrap().execute_batch(&script).unwrap();
                file
            });
            are_consistent(&files).unwrap()
        };
        assert!(is_consistent_after(""));
        for change in [
            "UPDATE _rung_slots SET first = 99",
            "UPDATE _rung_slots SET first = 101",
            "INSERT INTO _rung_parcels VALUES (1)",
            "INSERT INTO _rung_meta VALUES ('changes', 1)",
            "INSERT INTO _rung_meta VALUES ('restoring', 1)",
        ] {
            assert!(!is_consistent_after(change), "{change}");
        }
    }
}
