//! Other processes that look at the files of a copy, as people do with `sqlite3`.

use std::fs::{self, File};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rung_pages::{Checkpoint, Options, PageStore};

use crate::group::{Group, assert_sound, read};

const TABLE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v)";
const COUNT: &str = "SELECT count(*) FROM t";
/// Says in which directory this program shall write, instead of testing.
const WRITER: &str = "RUNG_PAGES_WRITER";

/// Opens the database in a process of its own, reads, and closes it; what it saw.
fn look(main: &Path) -> String {
    try_look(main).unwrap_or_else(|error| panic!("{error}"))
}

fn try_look(main: &Path) -> Result<String, String> {
    let program = "import sqlite3, sys\n\
        db = sqlite3.connect(sys.argv[1], timeout=10)\n\
        tables = db.execute(\"SELECT count(*) FROM sqlite_schema WHERE name = 't'\").fetchone()\n\
        print(db.execute('SELECT count(*) FROM t').fetchone()[0] if tables[0] else 'nothing')\n\
        db.close()";
    let looked = Command::new("python3").args(["-c", program]).arg(main).output();
    let looked = looked.expect("python3, whose sqlite3 stands for any other process");
    let said = String::from_utf8_lossy(&looked.stderr).into_owned();
    looked
        .status
        .success()
        .then(|| String::from_utf8_lossy(&looked.stdout).trim().to_owned())
        .ok_or(said)
}

#[test]
fn a_look_from_outside_leaves_the_wal_where_it_is_after_whatever_closed_the_main_file() {
    let mut group = Group::new(1, Options::default());
    let primary = group.promote(0, 1);
    group.run(&primary, TABLE);
    let dir = group.copies[0].dir.clone();
    let (main, wal) = (dir.join("pages-1.db"), dir.join("pages-1.db-wal"));
    let inode = fs::metadata(&wal).unwrap().ino();
    let closings: [fn(&mut Group, &Path); 4] = [
        |group, _| assert_eq!(group.checkpoint(0), Checkpoint::Done),
        |group, _| drop(group.store(0).snapshot().unwrap()),
        |group, _| assert_ne!(group.store(0).scrub().unwrap(), [0; 32]),
        // Whatever else in this process reads the file, such as a backup of the folder.
        |_, main| drop(fs::read(main).unwrap()),
    ];
    for (round, close) in (1..).zip(closings) {
        group.run(&primary, "INSERT INTO t(v) VALUES (1)");
        close(&mut group, &main);
        assert_eq!(look(&main), round.to_string());
        assert_eq!(fs::metadata(&wal).map(|wal| wal.ino()).ok(), Some(inode), "round {round}");
        assert_eq!(read::<i64>(group.store(0), COUNT), round);
    }
    drop(primary);
    group.reopen(0);
    group.catch_up(0);
    assert_eq!(read::<i64>(group.store(0), COUNT), 4);
}

#[test]
fn a_copy_under_writes_survives_looks_from_outside_and_a_kill() {
    if let Some(dir) = std::env::var_os(WRITER) {
        write_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let (main, log) = (dir.path().join("pages-1.db"), dir.path().join("log"));
    let mut rows = 0;
    for life in 1..=3 {
        let mut writer = start_writer(dir.path());
        for _ in 0..3 {
            let seen = rows;
            await_rows(&log, &mut rows, seen + 200);
            look(&main);
        }
        writer.kill().unwrap();
        writer.wait().unwrap();
        // Nobody has it open: whoever closes it now is the last.
        // A kill during a checkpoint leaves the main file torn until the recovery below.
        if let Err(error) = try_look(&main) {
            assert!(error.contains("malformed"), "{error}");
        }
        let (mut store, entries) = recovered(dir.path());
        rows = read::<i64>(&store, COUNT) as u64;
        // Each life began with one entry, and the first with that of the table.
        assert_eq!(rows, entries - life - 1, "life {life}");
        assert_sound(&store);
        assert!(store.durable_index() > 0, "no checkpoint was made");
        assert_eq!(store.checkpoint().unwrap(), Checkpoint::Done);
        // A kill rarely tears a record, so every life ends with a torn one.
        truncated(&log).write_all(&[0xff, 0xff, 0, 0, 1]).unwrap();
    }
}

/// Opens the log for appending, after its last complete record.
fn truncated(log: &Path) -> File {
    let file = File::options().append(true).create(true).open(log).unwrap();
    file.set_len(entries(log).iter().map(|entry| 4 + entry.len() as u64).sum()).unwrap();
    file
}

fn start_writer(dir: &Path) -> Child {
    let test = "outsiders::a_copy_under_writes_survives_looks_from_outside_and_a_kill";
    Command::new(std::env::current_exe().unwrap())
        .args([test, "--exact", "--nocapture"])
        .env(WRITER, dir)
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}

fn await_rows(log: &Path, rows: &mut u64, wanted: u64) {
    let until = Instant::now() + Duration::from_secs(60);
    while *rows < wanted {
        assert!(Instant::now() < until, "the writer wrote {rows} of {wanted}");
        std::thread::sleep(Duration::from_millis(5));
        *rows = entries(log).len() as u64;
    }
}

/// Commits a row after the other. What was committed is in a file before it is applied.
fn write_until_killed(dir: &Path) -> ! {
    let (mut store, begun) = recovered(dir);
    let mut log = truncated(&dir.join("log"));
    let mut index = begun;
    let mut apply = |store: &mut PageStore, entry: Vec<u8>| {
        let mut record = (entry.len() as u32).to_le_bytes().to_vec();
        record.extend_from_slice(&entry);
        log.write_all(&record).unwrap();
        index += 1;
        store.apply(&[(index, &entry)]).unwrap();
    };
    let epoch = begun + 1;
    let barrier = store.barrier(epoch);
    apply(&mut store, barrier);
    let writer = store.writer().unwrap();
    let table = (begun == 0).then_some(TABLE);
    let row = "INSERT INTO t(v) VALUES (hex(randomblob(1000)))";
    for sql in table.into_iter().chain(std::iter::repeat(row)) {
        writer.connection.execute_batch(sql).unwrap();
        let captured = store.capture(writer.ticket, epoch).unwrap().unwrap();
        for part in captured.parts {
            apply(&mut store, part.unwrap());
        }
        store.checkpoint_if_due().unwrap();
    }
    unreachable!("it writes until it is killed")
}

/// The copy in a directory after all that was committed, and how many entries that is.
fn recovered(dir: &Path) -> (PageStore, u64) {
    let options = Options { checkpoint_bytes: 1 << 20, ..Options::default() };
    let mut store = PageStore::open(dir, options).unwrap();
    let entries = entries(&dir.join("log"));
    let all = (1..).zip(entries.iter().map(Vec::as_slice));
    let missing: Vec<(u64, &[u8])> =
        all.filter(|(index, _)| *index > store.durable_index()).collect();
    store.apply(&missing).unwrap();
    (store, entries.len() as u64)
}

/// The entries in a file, but for one that a kill cut off.
fn entries(log: &Path) -> Vec<Vec<u8>> {
    let Ok(file) = File::open(log) else { return Vec::new() };
    let mut file = BufReader::new(file);
    let mut next = || {
        let mut length = [0; 4];
        file.read_exact(&mut length).ok()?;
        let mut entry = vec![0; u32::from_le_bytes(length) as usize];
        file.read_exact(&mut entry).ok()?;
        Some(entry)
    };
    std::iter::from_fn(&mut next).collect()
}

/// A copy with rows in its main file and in its `-wal`, closed by a process that ended.
fn stopped(options: Options, blocked: bool) -> (Group, PathBuf) {
    let mut group = Group::new(1, options);
    let primary = group.promote(0, 1);
    group.run(&primary, TABLE);
    group.run(&primary, "INSERT INTO t(v) VALUES (1)");
    assert_eq!(group.checkpoint(0), Checkpoint::Done);
    group.run(&primary, "INSERT INTO t(v) VALUES (2)");
    if blocked {
        let gate = group.store(0).gate();
        let reader = gate.connect().unwrap();
        let reading = gate.begin(&reader.connection, reader.ticket).unwrap();
        group.run(&primary, "INSERT INTO t(v) VALUES (3)");
        assert!(matches!(group.checkpoint(0), Checkpoint::Blocked { .. }));
        drop(reading);
    }
    group.run(&primary, "INSERT INTO t(v) VALUES (4)");
    let dir = group.copies[0].dir.clone();
    (group, dir)
}

#[test]
fn a_look_at_a_stopped_copy_changes_nothing_also_in_the_middle_of_a_checkpoint() {
    for (blocked, rows) in [(false, 3), (true, 4)] {
        let (mut group, dir) = stopped(Options::default(), blocked);
        group.copies.clear();
        look(&dir.join("pages-1.db"));
        let mut store = PageStore::open(&dir, Options::default()).unwrap();
        let from = store.durable_index();
        let log = (1..).zip(group.log.iter().map(Vec::as_slice));
        let missing: Vec<(u64, &[u8])> = log.filter(|(index, _)| *index > from).collect();
        store.apply(&missing).unwrap();
        assert_eq!(read::<i64>(&store, COUNT), rows, "blocked: {blocked}");
        assert_sound(&store);
    }
}

#[test]
fn a_copy_without_a_checkpoint_is_made_anew_whatever_became_of_its_files() {
    let mut group = Group::new(1, Options::default());
    let primary = group.promote(0, 1);
    group.run(&primary, TABLE);
    group.run(&primary, "INSERT INTO t(v) VALUES (1)");
    drop(primary);
    let dir = group.copies.remove(0).dir;
    fs::write(dir.join("pages-1.db"), "what somebody wrote over it").unwrap();
    let mut store = PageStore::open(&dir, Options::default()).unwrap();
    let log: Vec<(u64, &[u8])> = (1..).zip(group.log.iter().map(Vec::as_slice)).collect();
    store.apply(&log).unwrap();
    assert_eq!(read::<i64>(&store, COUNT), 1);
}
