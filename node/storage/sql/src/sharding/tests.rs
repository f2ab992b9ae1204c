use std::ops::ControlFlow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rusqlite::Connection;

use crate::sharding::coordination::{Request, from_json, to_json};
use crate::sharding::{JoinError, PARCEL_HEAD, SLOTS, ShareReport, SlotSet, join_shards};
use crate::{
    Complete, Context, Executor, Formats, Parameters, ResultColumn, RowSink, SqlError, parse,
};

/// `DataRow` messages, and how many.
#[derive(Debug, Default)]
struct Messages(Vec<u8>, usize);

impl RowSink for Messages {
    fn columns(&mut self, _: &[ResultColumn]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn row(&mut self, data: &[u8], fields: usize) -> ControlFlow<()> {
        self.0.push(b'D');
        self.0.extend_from_slice(&(data.len() as u32 + 6).to_be_bytes());
        self.0.extend_from_slice(&(fields as u16).to_be_bytes());
        self.0.extend_from_slice(data);
        self.1 += 1;
        ControlFlow::Continue(())
    }
}

fn run(
    file: &mut Executor,
    text: &str,
    data: Option<&[u8]>,
    is_internal: bool,
) -> Result<(Complete, Messages), SqlError> {
    let context = Context { is_internal, ..Context::new("", "") };
    let values = data.map(|data| Some(data.to_vec().into())).into_iter().collect();
    let parameters = Parameters { values, formats: Formats(vec![1]) };
    let (mut complete, mut rows) = (Complete::default(), Messages::default());
    for statement in parse(text)? {
        rows = Messages::default();
        let formats = Formats::default();
        file.connection().execute_batch("BEGIN").unwrap();
        let done = file.execute(&statement, &[], &parameters, &formats, &context, &mut rows);
        let end = if done.is_ok() { "COMMIT" } else { "ROLLBACK" };
        file.connection().execute_batch(end).unwrap();
        complete = done?;
    }
    Ok((complete, rows))
}

pub(crate) fn execute(file: &mut Executor, text: &str) -> Result<Complete, SqlError> {
    run(file, text, None, false).map(|(complete, _)| complete)
}

pub(crate) fn rows_of(file: &mut Executor, text: &str) -> Result<(Vec<u8>, usize), SqlError> {
    run(file, text, None, false).map(|(_, rows)| (rows.0, rows.1))
}

pub(crate) fn file(schema: &str) -> Executor {
    let mut file = Executor::new(Connection::open_in_memory().unwrap()).unwrap();
    file.install().unwrap();
    execute(&mut file, schema).unwrap();
    file
}

/// The fields of the first row that a command of Rung's own gives.
fn ask(file: &mut Executor, text: &str) -> Vec<u8> {
    let (_, rows) = run(file, text, None, true).unwrap();
    let length = u32::from_be_bytes(rows.0[7..11].try_into().unwrap()) as usize;
    rows.0[11..11 + length].to_vec()
}

fn tell(file: &mut Executor, text: &str, data: Option<&[u8]>) {
    run(file, text, data, true).unwrap();
}

fn report(file: &mut Executor) -> ShareReport {
    serde_json::from_slice(&ask(file, "RUNG SHARD SHARE")).unwrap()
}

const SCHEMA: &str = "
    CREATE TABLE regions (code text PRIMARY KEY, name text);
    CREATE TABLE customers (id bigint PRIMARY KEY, region text REFERENCES regions);
    CREATE TABLE orders (id bigserial PRIMARY KEY,
        customer_id bigint NOT NULL REFERENCES customers ON DELETE CASCADE,
        total numeric, at timestamptz DEFAULT now(), note text);
    CREATE TABLE settings (id int PRIMARY KEY);
    COMMENT ON TABLE regions IS 'shard: reference';
    COMMENT ON TABLE customers IS 'shard key: id';
    COMMENT ON TABLE orders IS 'shard key: customer_id';
    INSERT INTO regions VALUES ('n', 'North'), ('s', 'South')";

/// Shard 0 with all rows of 200 customers, and shard 1 with none.
fn two() -> [Executor; 2] {
    let mut first = file(SCHEMA);
    for id in 0..200 {
        let text = format!(
            "INSERT INTO customers VALUES ({id}, 'n');
             INSERT INTO orders (customer_id, total, note) VALUES ({id}, 1.50, 'it''s'), ({id}, 2, NULL)"
        );
        execute(&mut first, &text).unwrap();
    }
    tell(&mut first, "RUNG SHARD BEGIN 0", None);
    let schema = String::from_utf8(ask(&mut first, "RUNG SHARD SCHEMA")).unwrap();
    let mut second = file("");
    tell(&mut second, &format!("RUNG SHARD BEGIN 1 '{}'", schema.replace('\'', "''")), None);
    [first, second]
}

fn move_slots(from: &mut Executor, to: &mut Executor, first: u16, last: u16) {
    tell(from, &format!("RUNG SHARD GIVE {first} {last} 1"), None);
    assert_eq!(report(from).parcels, [(first, last, 1)]);
    let parcel = ask(from, &format!("RUNG SHARD PARCEL {first}"));
    // The first answer may have been lost.
    for _ in 0..2 {
        tell(to, &format!("RUNG SHARD TAKE {first} {last}"), Some(&parcel));
    }
    tell(from, &format!("RUNG SHARD SENT {first}"), Some(&parcel));
}

#[test]
fn rows_that_are_sent_again_late_change_nothing() {
    let mut files = two();
    copy_regions(&mut files);
    let [mut first, mut second] = files;
    let count = |file: &mut Executor| run(file, "SELECT id FROM orders", None, true).unwrap().1.1;
    tell(&mut first, "RUNG SHARD GIVE 0 16383 1", None);
    let parcel = ask(&mut first, "RUNG SHARD PARCEL 0");
    tell(&mut second, "RUNG SHARD TAKE 0 16383", Some(&parcel));
    // The first shard has not heard of it when the rows go back, and leave once more.
    tell(&mut second, "RUNG SHARD GIVE 0 16383 0", None);
    tell(&mut second, "RUNG SHARD TAKE 0 16383", Some(&parcel));
    assert_eq!((report(&mut second).slots.as_str(), count(&mut second)), ("", 0));
    let back = ask(&mut second, "RUNG SHARD PARCEL 0");
    tell(&mut first, "RUNG SHARD SENT 0", Some(&parcel));
    tell(&mut first, "RUNG SHARD TAKE 0 16383", Some(&back));
    assert_eq!(count(&mut first), 400);
    tell(&mut first, "RUNG SHARD GIVE 0 16383 1", None);
    tell(&mut first, "RUNG SHARD SENT 0", Some(&parcel));
    assert_eq!(report(&mut first).parcels, [(0, 16383, 1)], "they are still on their way");
}

fn copy_regions([first, second]: &mut [Executor; 2]) {
    let rows = ask(first, "RUNG SHARD ROWS 'regions'");
    tell(second, "RUNG SHARD REPLACE", Some(&rows));
}

#[test]
fn rows_move_with_their_slots_and_are_found_where_they_are() {
    let mut files = two();
    copy_regions(&mut files);
    let [first, second] = &mut files;
    for at in (0..SLOTS / 2).step_by(2048) {
        move_slots(first, second, at, at + 2047);
    }
    let half: SlotSet = "0-8191".parse().unwrap();
    assert_eq!(report(second).slots, half.to_string());
    let mut there = 0;
    for id in 0..200 {
        let text = format!("SELECT total, note FROM orders WHERE customer_id = {id} ORDER BY id");
        let found = [&mut *first, &mut *second].map(|file| rows_of(file, &text));
        let wrong = found.iter().flat_map(|found| found.as_ref().err());
        assert_eq!(wrong.map(|error| error.state.0).collect::<Vec<_>>(), ["RS001"]);
        assert!(found.iter().flatten().all(|(_, count)| *count == 2));
        there += usize::from(found[1].is_ok());
    }
    assert!((60..140).contains(&there), "{there}");
    // What is about all of them is asked by Rung alone, and told how much that is.
    let text = "SELECT id FROM orders";
    assert_eq!(rows_of(second, text).unwrap_err().state.0, "RS001");
    let (complete, rows) = run(second, text, None, true).unwrap();
    let version = format!("schema {}", second.catalog().unwrap().version);
    assert_eq!((complete.notices, rows.1), (vec![version, half.to_string()], 2 * there));
    for text in ["CREATE TABLE new AS SELECT * FROM orders", "SELECT * INTO new FROM orders"] {
        assert_eq!(execute(first, text).unwrap_err().state.0, "0A000");
    }
    assert_eq!(rows_of(second, "SELECT * FROM settings").unwrap_err().state.0, "RS001");
    assert_eq!(rows_of(second, "SELECT * FROM regions").unwrap().1, 2);
    assert_eq!(execute(second, "RUNG SHARD SENT 0").unwrap_err().state.0, "42501");
}

#[test]
fn changes_of_the_schema_are_followed_in_their_order_and_sequences_stay_apart() {
    let mut files = two();
    copy_regions(&mut files);
    let [mut first, mut second] = files;
    execute(
        &mut first,
        "ALTER TABLE orders ADD COLUMN paid boolean DEFAULT false;
         CREATE TABLE visits (id serial PRIMARY KEY, customer_id bigint NOT NULL);
         COMMENT ON TABLE visits IS 'shard key: customer_id';
         TRUNCATE visits RESTART IDENTITY; ANALYZE",
    )
    .unwrap();
    let (_, rows) = run(&mut first, "RUNG SHARD CHANGES 0", None, true).unwrap();
    assert_eq!(rows.1, 4);
    let follow = |second: &mut Executor, number: usize, text: &str| {
        request::<()>(second, &Request::Follow { entries: vec![(number as i64, text.to_owned())] })
    };
    assert!(follow(&mut second, 2, "CREATE TABLE visits (id int)").is_err());
    for (number, text) in [
        "ALTER TABLE orders ADD COLUMN paid boolean DEFAULT false",
        "CREATE TABLE visits (id serial PRIMARY KEY, customer_id bigint NOT NULL)",
        "COMMENT ON TABLE visits IS 'shard key: customer_id'",
        "TRUNCATE visits RESTART IDENTITY",
    ]
    .into_iter()
    .enumerate()
    {
        follow(&mut second, number + 1, text).unwrap();
        follow(&mut second, number + 1, text).unwrap();
    }
    assert_eq!(report(&mut second).changes, 4);
    let moved = first.catalog().unwrap();
    let names = |file: &mut Executor| -> Vec<String> {
        file.catalog().unwrap().relations.keys().cloned().collect()
    };
    assert_eq!(names(&mut second), moved.relations.keys().cloned().collect::<Vec<_>>());
    move_slots(&mut first, &mut second, 0, SLOTS - 1);
    let value = |file: &mut Executor, sequence: &str| {
        let text = format!("SELECT nextval('{sequence}')");
        let (_, rows) = run(file, &text, None, true).unwrap();
        String::from_utf8(rows.0[11..].to_vec()).unwrap()
    };
    assert_eq!(value(&mut first, "orders_id_seq"), "401");
    assert_eq!(value(&mut second, "orders_id_seq"), "9006099743113216");
    assert_eq!(value(&mut second, "visits_id_seq"), "2130706432");
}

#[test]
fn a_table_is_spread_only_if_that_can_be_right() {
    let state = |text: &str| execute(&mut file(SCHEMA), text).map(drop).map_err(|it| it.state.0);
    assert_eq!(state("COMMENT ON TABLE orders IS 'shard key: nothing'"), Err("55000"));
    assert_eq!(state("COMMENT ON TABLE orders IS 'shard key: total'"), Err("55000"));
    let unique = "ALTER TABLE orders ADD CONSTRAINT one UNIQUE (note);
                  COMMENT ON TABLE orders IS 'shard key: customer_id'";
    assert_eq!(state(unique), Err("55000"));
    let near = "CREATE TABLE a (id int PRIMARY KEY, s int REFERENCES settings);
                COMMENT ON TABLE a IS 'shard key: id'";
    let mut file = file(SCHEMA);
    execute(&mut file, near).unwrap();
    let refused = run(&mut file, "RUNG SHARD BEGIN 0", None, true).unwrap_err();
    assert!(refused.message.contains("\"settings\""), "{refused}");
}

#[test]
fn a_reference_table_follows_without_touching_rows_that_refer_to_it() {
    let mut files = two();
    copy_regions(&mut files);
    let [first, second] = &mut files;
    move_slots(first, second, 0, SLOTS - 1);
    execute(first, "UPDATE regions SET name = 'Far north' WHERE code = 'n'; DELETE FROM regions WHERE code = 's'")
        .unwrap();
    copy_regions(&mut files);
    let [_, second] = &mut files;
    assert_eq!(run(second, "SELECT 1 FROM orders", None, true).unwrap().1.1, 400);
    let (rows, count) = rows_of(second, "SELECT name FROM regions").unwrap();
    assert_eq!((rows.ends_with(b"Far north"), count), (true, 1));
}

#[test]
fn the_rows_of_a_slot_are_found_by_their_index() {
    let file = two().into_iter().next().unwrap();
    let text = "EXPLAIN QUERY PLAN SELECT * FROM \"orders\" WHERE rung_slot(\"customer_id\") BETWEEN 1 AND 2";
    let plan: String = file.connection().query_row(text, [], |row| row.get(3)).unwrap();
    assert!(plan.contains("USING INDEX orders_shard_idx"), "{plan}");
}

#[test]
fn the_files_of_all_shards_are_one_database_again() {
    let dir = tempfile::tempdir().unwrap();
    let write = |file: &Executor, name: &str| {
        let path = dir.path().join(name);
        file.connection().execute("VACUUM INTO ?1", [path.to_str().unwrap()]).unwrap();
        path
    };
    let mut files = two();
    copy_regions(&mut files);
    let [mut first, mut second] = files;
    move_slots(&mut first, &mut second, 0, 4095);
    let [a, b] = [write(&first, "a"), write(&second, "b")];
    move_slots(&mut first, &mut second, 4096, 8191);
    tell(&mut first, "RUNG SHARD GIVE 8192 8200 1", None);
    let [c, d] = [write(&first, "c"), write(&second, "d")];
    let count = |first: &std::path::PathBuf, read: &[std::path::PathBuf]| {
        let target = dir.path().join("whole");
        std::fs::copy(first, &target).unwrap();
        let read = read.iter().map(|it| if it == first { &target } else { it });
        join_shards(&target, &read.cloned().collect::<Vec<_>>())?;
        let mut whole = Executor::new(Connection::open(&target).unwrap()).unwrap();
        assert_eq!(whole.share().unwrap(), None);
        let number =
            |sql: &str| -> i64 { whole.connection().query_row(sql, [], |row| row.get(0)).unwrap() };
        assert_eq!(number("SELECT count(*) FROM customers"), 200);
        assert_eq!(number("SELECT count(*) FROM pragma_foreign_key_check"), 0);
        Ok::<_, JoinError>(number("SELECT count(*) FROM orders"))
    };
    assert_eq!(count(&a, &[a.clone(), b.clone()]), Ok(400));
    // Rows moved in between, and some had left and not arrived.
    assert_eq!(count(&a, &[a.clone(), d.clone()]), count(&c, &[d.clone(), c.clone()]));
    assert_eq!(count(&c, &[b, c.clone()]), Err(JoinError::Moved));
}

/// Joins shard 0 from before `change` with shard 1 from after it, and then the reverse.
fn join_across(change: impl Fn(&mut [Executor; 2])) -> [Result<(), JoinError>; 2] {
    let dir = tempfile::tempdir().unwrap();
    let save = |files: &[Executor; 2], name: &str| {
        [0, 1].map(|shard| {
            let path = dir.path().join(format!("{name}-{shard}"));
            files[shard].connection().execute("VACUUM INTO ?1", [path.to_str()]).unwrap();
            path
        })
    };
    let mut files = two();
    copy_regions(&mut files);
    let [first, second] = &mut files;
    move_slots(first, second, 0, 8191);
    broadcast(&mut files, "ALTER TABLE orders ADD paid boolean");
    let [old_0, old_1] = save(&files, "old");
    change(&mut files);
    let [new_0, new_1] = save(&files, "new");
    [[old_0, new_1], [new_0, old_1]].map(|read| join_shards(&read[0], &read))
}

/// A log entry that is no migration.
const REFERENCE_WRITE: &str = r#"{"Changes":{"table":"regions","changes":[]}}"#;

/// Commits a log entry on both shards, and prunes the log.
fn broadcast([first, second]: &mut [Executor; 2], entry: &str) {
    match entry {
        REFERENCE_WRITE => super::log_change(first.connection(), entry).unwrap(),
        _ => drop(execute(first, entry).unwrap()),
    }
    let number = report(first).changes;
    request::<()>(second, &Request::Follow { entries: vec![(number, entry.to_owned())] }).unwrap();
    request::<()>(first, &Request::Prepare { prune: number }).unwrap();
    request::<()>(second, &Request::Prepare { prune: number }).unwrap();
}

#[test]
fn files_are_joined_across_reference_writes_but_not_across_a_migration() {
    let (joined, refused) =
        ([Ok(()), Ok(())], [Err(JoinError::Migrated), Err(JoinError::Migrated)]);
    let rename = "ALTER TABLE orders RENAME note TO remark";
    for (entry, expected) in [
        (REFERENCE_WRITE, &joined),
        (rename, &refused),
        ("ALTER TABLE orders ALTER total TYPE numeric USING total * 100", &refused),
        ("TRUNCATE orders", &refused),
    ] {
        let results = join_across(|files| {
            broadcast(files, entry);
            broadcast(files, REFERENCE_WRITE);
        });
        assert_eq!(&results, expected, "{entry}");
    }
    // Version 0.7 retained no migration.
    for (entry, expected) in [(REFERENCE_WRITE, &joined), (rename, &refused)] {
        let results = join_across(|files| {
            broadcast(files, entry);
            for file in files {
                file.connection().execute("DELETE FROM _rung_changes", []).unwrap();
            }
        });
        assert_eq!(&results, expected, "{entry}");
    }
}

#[test]
fn a_shard_that_copied_a_later_schema_is_not_joined() {
    let [result, _] = join_across(|[first, second]| {
        move_slots(second, first, 0, 8191);
        execute(first, "TRUNCATE orders").unwrap();
        let snapshot = request(first, &Request::Snapshot).unwrap();
        request::<()>(second, &Request::Reset(snapshot)).unwrap();
        move_slots(first, second, 0, 8191);
    });
    assert_eq!(result, Err(JoinError::Migrated));
}

#[test]
fn a_database_that_was_one_file_again_gives_no_value_twice() {
    let mut files = two();
    copy_regions(&mut files);
    let [mut first, mut second] = files;
    move_slots(&mut first, &mut second, 0, SLOTS - 1);
    execute(&mut second, "INSERT INTO orders (customer_id) VALUES (1)").unwrap();
    let (given, _) =
        rows_of(&mut second, "SELECT max(id) FROM orders WHERE customer_id = 1").unwrap();
    let given: i64 = std::str::from_utf8(&given[11..]).unwrap().parse().unwrap();

    let mut restored = file(SCHEMA);
    let text = format!("INSERT INTO customers VALUES (1); INSERT INTO orders VALUES ({given}, 1)");
    execute(&mut restored, &text).unwrap();
    tell(&mut restored, "RUNG SHARD BEGIN 0", None);
    let schema = String::from_utf8(ask(&mut restored, "RUNG SHARD SCHEMA")).unwrap();
    let mut next = file("");
    tell(&mut next, &format!("RUNG SHARD BEGIN 1 '{}'", schema.replace('\'', "''")), None);
    let (_, rows) = run(&mut next, "SELECT nextval('orders_id_seq')", None, true).unwrap();
    assert_eq!(rows.0[11..], *(given - (1 << 40)).to_string().as_bytes());
}

fn request<T: serde::de::DeserializeOwned>(
    file: &mut Executor,
    request: &Request,
) -> Result<T, SqlError> {
    let (_, rows) = run(file, request.statement(), Some(to_json(request)?.as_bytes()), true)?;
    from_json(&rows.0[11..])
}

fn follow(file: &mut Executor, changes: &[&str]) -> Result<(), SqlError> {
    let entries = (1..).zip(changes.iter().map(|text| (*text).to_owned())).collect();
    request(file, &Request::Follow { entries })
}

fn count(file: &mut Executor, rows: &str) -> usize {
    run(file, &format!("SELECT 1 FROM {rows}"), None, true).unwrap().1.1
}

/// Two shards with half of the slots each, as they are before format 8.
fn halves() -> [Executor; 2] {
    let mut files = two();
    copy_regions(&mut files);
    let [first, second] = &mut files;
    move_slots(first, second, 0, SLOTS / 2 - 1);
    files
}

#[test]
fn a_parcel_of_a_shard_that_missed_a_change_is_recalled() {
    let [mut first, mut second] = halves();
    let (change, rows) = ("ALTER TABLE orders RENAME note TO remark", count(&mut second, "orders"));
    execute(&mut first, change).unwrap();
    request::<()>(&mut second, &Request::Upgrade).unwrap();
    tell(&mut second, "RUNG SHARD GIVE 0 4095 0", None);
    assert_eq!(follow(&mut second, &[change]).unwrap_err().state.0, "RS001");
    let parcel = ask(&mut second, "RUNG SHARD PARCEL 0");
    let refused = run(&mut first, "RUNG SHARD TAKE 0 4095 0", Some(&parcel), true).unwrap_err();
    assert_eq!(refused.state.0, "RS002");
    let recall = Request::Recall { first: 0, head: parcel[..PARCEL_HEAD].to_vec(), changes: 0 };
    for _ in 0..2 {
        request::<()>(&mut second, &recall).unwrap();
    }
    follow(&mut second, &[change]).unwrap();
    assert_eq!(
        (report(&mut second).slots.as_str(), count(&mut second, "orders")),
        ("0-8191", rows)
    );
}

#[test]
fn a_parcel_that_an_older_version_let_the_schema_overtake_is_adapted() {
    let [mut first, mut second] = halves();
    tell(&mut first, "RUNG SHARD GIVE 8192 16383 1", None);
    let changes = [
        "ALTER TABLE orders RENAME note TO remark",
        "ALTER TABLE orders DROP total",
        "ALTER TABLE orders ADD paid boolean NOT NULL DEFAULT true",
        "ALTER TABLE orders RENAME TO purchases",
    ];
    execute(&mut first, &changes.join(";")).unwrap();
    follow(&mut second, &changes).unwrap();
    let (parcel, take) =
        (ask(&mut first, "RUNG SHARD PARCEL 8192"), "RUNG SHARD TAKE 8192 16383 4");
    assert_eq!(run(&mut second, take, Some(&parcel), true).unwrap_err().state.0, "42703");
    let adapted: String =
        request(&mut first, &Request::Adapt { parcel: STANDARD.encode(parcel) }).unwrap();
    tell(&mut second, take, Some(&STANDARD.decode(adapted).unwrap()));
    assert_eq!(count(&mut second, "purchases WHERE paid"), 400);
    assert_eq!(count(&mut second, "purchases WHERE remark = 'it''s'"), 200);
}

#[test]
fn a_shard_that_cannot_apply_a_change_names_it_and_catches_up_once_its_rows_allow() {
    let [_, mut second] = halves();
    let change = ["ALTER TABLE orders ALTER note SET NOT NULL"];
    let error = follow(&mut second, &change).unwrap_err();
    assert!(error.message.contains(change[0]), "{error}");
    tell(&mut second, "UPDATE orders SET note = ''", None);
    follow(&mut second, &change).unwrap();
    assert_eq!(report(&mut second).changes, 1);
}

#[test]
fn rows_that_an_older_version_has_hidden_are_reported() {
    for damage in [
        "COMMENT ON TABLE orders IS 'All orders'",
        "ALTER TABLE orders RENAME customer_id TO buyer",
    ] {
        let [_, mut second] = halves();
        request::<()>(&mut second, &Request::Audit).unwrap();
        follow(&mut second, &[damage]).unwrap();
        let error = request::<()>(&mut second, &Request::Audit).unwrap_err();
        assert!(error.message.contains("\"orders\""), "{error}");
    }
}
