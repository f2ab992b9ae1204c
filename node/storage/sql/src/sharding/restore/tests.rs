use std::path::{Path, PathBuf};

use super::*;
use crate::sharding::coordination::from_json;
use crate::sharding::tests::{execute, file, rows_of};
use crate::sharding::{JoinError, join_shards};

fn database(table: &str, rows: usize) -> Executor {
    file(&format!(
        "CREATE TABLE {table} (id serial PRIMARY KEY); CREATE TABLE settings (name text);
         COMMENT ON TABLE {table} IS 'shard key: id';
         INSERT INTO {table} SELECT generate_series(1, {rows})"
    ))
}

fn step<T: serde::de::DeserializeOwned>(file: &mut Executor, step: &RestoreStep) -> T {
    let share = file.share().unwrap().unwrap();
    from_json(file.restore_step(&share, step, &Context::new("", "")).unwrap().as_bytes()).unwrap()
}

/// Packs slots into a parcel, and returns it with the command that takes it.
fn give(from: &mut Executor, first: u16, last: u16) -> (String, Vec<u8>) {
    from.run_internal(&format!("RUNG SHARD GIVE {first} {last} 1")).unwrap();
    let query = "DELETE FROM _rung_parcels RETURNING data";
    let parcel = from.connection().query_row(query, [], |row| row.get(0)).unwrap();
    (format!("RUNG SHARD TAKE {first} {last} {}", from.share_report().unwrap().changes), parcel)
}

fn take(to: &mut Executor, (command, parcel): &(String, Vec<u8>)) -> Result<(), SqlError> {
    let parameters =
        Parameters { values: vec![Some(parcel.clone().into())], formats: Formats(vec![1]) };
    let context = Context { is_internal: true, ..Context::new("", "") };
    let (statement, formats) = (crate::parse(command)?.remove(0), Formats::default());
    to.execute(&statement, &[], &parameters, &formats, &context, &mut NoRows).map(drop)
}

fn count(file: &Executor, table: &str) -> rusqlite::Result<i64> {
    file.connection().query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0))
}

/// Two shards with half of the slots each.
fn shards() -> (Executor, Executor) {
    let (mut first, mut second) = (database("old", 100), file(""));
    first.run_internal("RUNG SHARD BEGIN 0").unwrap();
    let catalog = first.catalog().unwrap();
    let schema = quoted_string(&write_catalog(first.connection(), &catalog).unwrap());
    second.run_internal(&format!("RUNG SHARD BEGIN 1 {schema}")).unwrap();
    take(&mut second, &give(&mut first, 8192, 16_383)).unwrap();
    (first, second)
}

#[test]
fn no_restored_row_is_served_before_the_other_shards_are_empty() {
    let (mut replaced, mut second) = shards();
    let in_transit = give(&mut replaced, 0, 99);
    let mut first = database("new", 50);
    first.prepare_as_first_shard(&replaced, 1).unwrap();
    for query in ["SELECT * FROM settings", "SELECT * FROM new WHERE id = 1"] {
        assert_eq!(execute(&mut first, query).unwrap_err().state, SqlState::ROWS_ELSEWHERE);
    }

    let pending: PendingRestore = step(&mut first, &RestoreStep::Pending);
    let (position, discard) = (pending.position, RestoreStep::Discard(pending));
    assert!(step::<i64>(&mut second, &RestoreStep::Position) < position);
    step::<()>(&mut second, &discard);
    assert_eq!(step::<i64>(&mut second, &RestoreStep::Position), position);
    assert!(count(&second, "old").is_err());
    assert!(take(&mut second, &in_transit).is_err() && take(&mut first, &in_transit).is_err());

    let finish = RestoreStep::Finish { position };
    step::<()>(&mut first, &finish);
    assert_eq!(rows_of(&mut first, "SELECT * FROM new").unwrap().1, 50);
    take(&mut second, &give(&mut first, 8192, 16_383)).unwrap();
    // A former keeper may repeat its steps.
    step::<()>(&mut second, &discard);
    step::<()>(&mut first, &finish);
    assert_eq!(first.share_report().unwrap().slots, "0-8191");
    let moved = count(&second, "new").unwrap();
    assert!(moved > 0 && moved + count(&first, "new").unwrap() == 50);
}

#[test]
fn a_backup_that_some_shard_would_refuse_is_refused_first() {
    let (current, _) = shards();
    let mut backup = database("new", 1);
    execute(&mut backup, "ALTER TABLE settings ADD id int REFERENCES new").unwrap();
    let error = backup.prepare_as_first_shard(&current, 1).unwrap_err();
    assert!(error.message.contains("settings_id_fkey"), "{error}");
    // The rows use the sequence values of so many former shards that none are left.
    let mut backup = database("new", 1);
    execute(&mut backup, "CREATE TABLE s (id smallserial); INSERT INTO s VALUES (1000)").unwrap();
    let error = backup.prepare_as_first_shard(&current, 5).unwrap_err();
    assert!(error.message.contains("no values left"), "{error}");
}

#[test]
fn files_from_before_and_after_a_restore_are_not_joined() {
    let dir = tempfile::tempdir().unwrap();
    let save = |file: &Executor, name: &str| -> PathBuf {
        let path = dir.path().join(name);
        file.connection().execute("VACUUM INTO ?1", [path.to_str()]).unwrap();
        path
    };
    let join = |first: &Path, second: &Path| join_shards(first, &[first.into(), second.into()]);
    let (replaced, mut second) = shards();
    let old = (save(&replaced, "old-0"), save(&second, "old-1"));
    let mut first = database("old", 50);
    first.prepare_as_first_shard(&replaced, 1).unwrap();
    let pending: PendingRestore = step(&mut first, &RestoreStep::Pending);
    step::<()>(&mut first, &RestoreStep::Finish { position: pending.position });
    step::<()>(&mut second, &RestoreStep::Discard(pending));
    take(&mut second, &give(&mut first, 8192, 16_383)).unwrap();
    let new = (save(&first, "new-0"), save(&second, "new-1"));
    assert_eq!(join(&old.0, &new.1), Err(JoinError::Moved));
    assert_eq!(join(&new.0, &old.1), Err(JoinError::Moved));
    assert_eq!(join(&new.0, &new.1), Ok(()));
}
