//! Backs up the shards of a test database, and restores them in place.

use std::path::PathBuf;

use rung_shard::Cancel;
use rung_sql::Executor;
use rung_sql::sharding::join_shards;
use rusqlite::Connection;
use rusqlite::backup::StepResult;

use crate::cluster::PATIENCE;
use crate::sharded::Sharded;

pub struct Backup {
    /// One per shard. The first has all rows.
    files: Vec<PathBuf>,
    _dir: tempfile::TempDir,
}

impl Backup {
    pub fn take(database: &Sharded, shards: usize) -> Self {
        let (dir, cancel) = (tempfile::tempdir().unwrap(), Cancel::new());
        let files: Vec<_> = (0..shards).map(|it| dir.path().join(it.to_string())).collect();
        for (number, file) in files.iter().enumerate() {
            let mut file = Connection::open(file).unwrap();
            let work = move |shard: &mut Executor| copy(shard.connection(), &mut file);
            let copied = database.shard(number).alone(PATIENCE, &cancel, work);
            database.cluster.runtime.block_on(copied).unwrap();
        }
        if shards > 1 {
            join_shards(&files[0], &files).unwrap();
        }
        Self { files, _dir: dir }
    }

    pub fn restore(self, database: &Sharded) {
        let (last_shard, cancel) = (self.files.len() as u16 - 1, Cancel::new());
        let file = Connection::open(&self.files[0]).unwrap();
        let restored = database.shard(0).alone(PATIENCE, &cancel, move |shard| {
            let version = shard.catalog().unwrap().version as i64 + 1;
            file.execute("UPDATE _rung_meta SET value = ?1 WHERE key = 'version'", [version])
                .unwrap();
            let mut backup = Executor::new(file).unwrap();
            if last_shard > 0 {
                backup.prepare_as_first_shard(shard, last_shard).unwrap();
            }
            copy(backup.connection(), shard.connection_mut());
            // A restored store begins without the values that its sequences have in memory.
            for sequence in shard.catalog().unwrap().sequences.values() {
                shard
                    .connection()
                    .query_row("SELECT rung_restarted(?1)", [sequence.oid], |_| Ok(()))
                    .unwrap();
            }
        });
        database.cluster.runtime.block_on(restored).unwrap();
        if last_shard > 0 {
            database.run_keepers();
        }
    }
}

fn copy(from: &Connection, to: &mut Connection) {
    assert_eq!(rusqlite::backup::Backup::new(from, to).unwrap().step(-1), Ok(StepResult::Done));
}
