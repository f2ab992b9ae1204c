//! Generated statements run on three shards and on one. The sharded database must return the same
//! result, or refuse with 0A000 and change nothing. `RUNG_ORACLE_SCALE` multiplies their number,
//! and `RUNG_ORACLE_SEED` selects a single seed.

mod changes;
mod queries;

use std::collections::BTreeMap;

use bytes::BufMut;
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;

use crate::client::{Client, Reply};
use crate::cluster::Cluster;
use crate::sharded::Sharded;
use queries::{Generator, Parameter};

const SEEDS: u64 = 2;
const THREADS: usize = 2;
const STATEMENTS_PER_SEED: usize = 500;

const SETUP: &str = "
    CREATE TABLE countries (code text PRIMARY KEY, rank int);
    CREATE TABLE settings (id int PRIMARY KEY, total int);
    CREATE TABLE customers (id bigint PRIMARY KEY, status text, total int,
        country text REFERENCES countries);
    CREATE TABLE orders (id bigserial PRIMARY KEY, customer_id int NOT NULL REFERENCES customers,
        status text, total int CHECK (total < 500), price numeric(8, 2), placed timestamptz);
    CREATE TABLE items (customer_id bigint, id int, total int, PRIMARY KEY (customer_id, id));
    CREATE TABLE accounts (name varchar(4) PRIMARY KEY, customer_id int, total int);
    CREATE TABLE events (customer_id int, status text, id int, total int,
        PRIMARY KEY (customer_id, status, id));
    COMMENT ON TABLE countries IS 'shard: reference';
    COMMENT ON TABLE customers IS 'shard key: id';
    COMMENT ON TABLE orders IS 'shard key: customer_id';
    COMMENT ON TABLE items IS 'shard key: customer_id';
    COMMENT ON TABLE accounts IS 'shard key: name';
    COMMENT ON TABLE events IS 'shard key: customer_id, status';
    INSERT INTO countries VALUES ('paid', 1), ('void', 2), ('7', NULL), ('de', 4);
    INSERT INTO settings VALUES (1, 3), (2, NULL), (7, 7);
    INSERT INTO customers SELECT n, (ARRAY['paid', 'void', NULL])[n % 3 + 1], nullif(n * 5 % 9, 1),
        (ARRAY['de', '7', NULL])[n % 3 + 1] FROM generate_series(1, 8) n;
    INSERT INTO orders SELECT n, n % 7 + 1, (ARRAY['paid', 'void', '7', NULL])[n % 4 + 1],
        nullif(n * 7 % 10, 0), n * 1.25, '2024-03-01'::timestamptz + n * interval '7 hours'
        FROM generate_series(1, 20) n;
    INSERT INTO items SELECT n % 6 + 3, n, nullif(n % 9, 4) FROM generate_series(1, 14) n;
    INSERT INTO accounts VALUES ('7', 7, 1), ('007', 1, 2), ('paid', NULL, 3), ('void', 2, NULL),
        ('pa', 3, 5), ('3', 4, 3), ('a''''b', 5, 6);
    INSERT INTO events SELECT n % 5 + 1, (ARRAY['paid', 'void', '7'])[n % 3 + 1], n, n % 8
        FROM generate_series(1, 15) n;
    CREATE VIEW paid AS SELECT id, customer_id, total FROM orders WHERE status = 'paid';
    CREATE VIEW revenue AS SELECT customer_id, sum(total) AS total FROM paid GROUP BY 1;
    CREATE VIEW latest AS SELECT id, customer_id, total FROM orders ORDER BY id DESC LIMIT 6;
    CREATE VIEW swapped (customer_id, id, total) AS
        SELECT i.total, c.id, i.customer_id FROM customers c LEFT JOIN items i ON i.customer_id = c.id";

const TABLES: [&str; 7] =
    ["countries", "settings", "customers", "orders", "items", "accounts", "events"];

/// A generated statement.
pub struct Case {
    kind: &'static str,
    pub text: String,
    parameters: Vec<Parameter>,
    /// Whether it defines the order of its rows.
    is_ordered: bool,
}

impl Case {
    pub fn plain(kind: &'static str, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), parameters: Vec::new(), is_ordered: false }
    }
}

/// What a client sees of a statement.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    pub error: Option<String>,
    /// Names and type OIDs.
    columns: Vec<(String, u32)>,
    rows: Vec<Vec<Option<String>>>,
    tag: String,
}

#[derive(Default, Debug)]
pub struct Counts {
    pub same_result: usize,
    pub same_error: usize,
    pub refused: usize,
}

struct Oracle {
    seed: u64,
    one: Client,
    three: Client,
    counts: BTreeMap<&'static str, Counts>,
    statements: usize,
    /// The statements since the tables were last compared.
    recent: Vec<String>,
}

impl Oracle {
    /// Returns whether the statement succeeded. A refused one is not run on the single shard.
    fn check(&mut self, case: &Case) -> bool {
        self.statements += 1;
        self.recent.push(format!("{} -- {:?}", case.text, case.parameters));
        let (found, message) = execute(&mut self.three, case);
        let counts = self.counts.entry(case.kind).or_default();
        let is_refused = found.error.as_deref() == Some("0A000");
        if is_refused && case.kind != "read" {
            counts.refused += 1;
            return false;
        }
        let (expected, expected_message) = execute(&mut self.one, case);
        assert!(
            found == expected,
            "seed {}:\n{}\none shard: {expected:?} {expected_message}\nthree: {found:?} {message}",
            self.seed,
            self.recent.join("\n"),
        );
        match found.error {
            None => counts.same_result += 1,
            Some(_) => counts.same_error += 1,
        }
        found.error.is_none()
    }

    fn transaction(&mut self, generator: &mut Generator) {
        let level = generator.pick(&["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]);
        self.control(&format!("BEGIN ISOLATION LEVEL {level}"));
        let has_savepoint = generator.chance(40);
        if has_savepoint {
            self.control("SAVEPOINT s");
        }
        let mut gives_id = false;
        for _ in 0..generator.between(2, 6) {
            let case = match generator.between(1, 100) {
                1..=4 => generator.migration(),
                5..=45 => generator.write(),
                _ => generator.read(),
            };
            gives_id |= case.text.starts_with("INSERT INTO orders (id,");
            let has_failed = !self.check(&case);
            if has_failed && !has_savepoint {
                return self.control("ROLLBACK");
            }
            if has_failed || (has_savepoint && generator.chance(10)) {
                self.control("ROLLBACK TO s");
            }
        }
        match generator.pick(&["COMMIT", "COMMIT", "ROLLBACK"]) {
            "COMMIT" if gives_id && level != "READ COMMITTED" => self.commit_or_refuse(),
            end => self.control(end),
        }
    }

    /// Taking an explicit id from another shard's sequence is a commit on that shard, which can
    /// invalidate the transaction's snapshot. Nothing of the transaction may remain then.
    fn commit_or_refuse(&mut self) {
        self.recent.push("COMMIT".to_owned());
        let (outcome, message) = execute(&mut self.three, &Case::plain("commit", "COMMIT"));
        let Some(state) = outcome.error else { return drop(self.one.run("COMMIT")) };
        assert_eq!(state, "40001", "seed {}:\n{}\n{message}", self.seed, self.recent.join("\n"));
        println!("seed {}: a commit was refused: {message}", self.seed);
        self.counts.entry("insert").or_default().refused += 1;
        self.one.run("ROLLBACK");
    }

    fn control(&mut self, text: &str) {
        self.recent.push(text.to_owned());
        for client in [&mut self.one, &mut self.three] {
            let done = client.query(text);
            assert!(done.is_ok(), "seed {}:\n{}\n{done:?}", self.seed, self.recent.join("\n"));
        }
    }

    fn compare_tables(&mut self) {
        for table in TABLES {
            let case = Case::plain("read", format!("SELECT * FROM {table}"));
            let [found, expected] = [&mut self.three, &mut self.one].map(|it| execute(it, &case).0);
            assert_eq!(found, expected, "seed {}:\n{}", self.seed, self.recent.join("\n"));
        }
        self.recent.clear();
    }
}

/// The outcome, and the message of its error.
pub fn execute(client: &mut Client, case: &Case) -> (Outcome, String) {
    let replies = match case.parameters.is_empty() {
        true => client.ask(&case.text),
        false => execute_prepared(client, case),
    };
    if let Some(error) = replies.iter().find(|reply| reply.kind == b'E') {
        // Which of several violated constraints is reported is not defined.
        let state = error.state();
        let state = if state.starts_with("23") { "23".to_owned() } else { state };
        let message = error.field(b'M').unwrap_or_default();
        return (Outcome { error: Some(state), ..Outcome::default() }, message);
    }
    let mut outcome = Outcome::default();
    for reply in &replies {
        match reply.kind {
            b'T' => outcome.columns = columns(reply),
            b'D' => outcome.rows.push(reply.row()),
            b'C' => outcome.tag = reply.text(),
            _ => {}
        }
    }
    if !case.is_ordered {
        outcome.rows.sort();
    }
    (outcome, String::new())
}

fn execute_prepared(client: &mut Client, case: &Case) -> Vec<Reply> {
    let parameters = &case.parameters;
    client.write(|out| {
        frontend::parse("", &case.text, parameters.iter().map(|it| it.oid), out).unwrap();
        let formats = parameters.iter().map(|it| i16::from(it.is_binary));
        let write = |it: &Parameter, out: &mut bytes::BytesMut| {
            out.put_slice(&it.bytes);
            Ok(IsNull::No)
        };
        assert!(frontend::bind("", "", formats, parameters, write, [], out).is_ok());
        frontend::describe(b'P', "", out).unwrap();
        frontend::execute("", 0, out).unwrap();
        frontend::sync(out);
    });
    client.until_ready()
}

fn columns(description: &Reply) -> Vec<(String, u32)> {
    let (mut rest, mut columns) = (&description.body[2..], Vec::new());
    while let Some(end) = rest.iter().position(|byte| *byte == 0) {
        let oid = u32::from_be_bytes(rest[end + 7..end + 11].try_into().unwrap());
        columns.push((String::from_utf8_lossy(&rest[..end]).into_owned(), oid));
        rest = &rest[end + 19..];
    }
    columns
}

fn run(seed: u64) -> BTreeMap<&'static str, Counts> {
    let (single, sharded) = (Cluster::unhurried(), Sharded::with_three_shards(SETUP));
    let (mut one, three) = (single.client(), sharded.client());
    one.run(SETUP);
    let mut oracle =
        Oracle { seed, one, three, counts: BTreeMap::new(), statements: 0, recent: Vec::new() };
    let mut generator = Generator::new(seed);
    while oracle.statements < STATEMENTS_PER_SEED {
        generator.choose_key();
        match generator.between(1, 100) {
            1..=60 => drop(oracle.check(&generator.read())),
            61..=85 => drop(oracle.check(&generator.write())),
            86..=90 => drop(oracle.check(&generator.migration())),
            _ => oracle.transaction(&mut generator),
        }
        if oracle.recent.len() >= 25 {
            oracle.compare_tables();
        }
    }
    oracle.compare_tables();
    oracle.counts
}

pub fn seeds() -> Vec<u64> {
    let scale: u64 = std::env::var("RUNG_ORACLE_SCALE").map_or(1, |it| it.parse().unwrap());
    match std::env::var("RUNG_ORACLE_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..SEEDS * scale).collect(),
    }
}

#[test]
fn three_shards_answer_as_one_does_or_refuse() {
    let (mut totals, mut failed) = (BTreeMap::<&str, Counts>::new(), Vec::new());
    let seeds = seeds();
    let results = seeds.chunks(THREADS).flat_map(|seeds| {
        let threads: Vec<_> =
            seeds.iter().map(|&it| (it, std::thread::spawn(move || run(it)))).collect();
        threads.into_iter().map(|(seed, thread)| (seed, thread.join()))
    });
    for (seed, result) in results {
        let Ok(counts) = result else {
            failed.push(seed);
            continue;
        };
        for (kind, counts) in counts {
            let total = totals.entry(kind).or_default();
            total.same_result += counts.same_result;
            total.same_error += counts.same_error;
            total.refused += counts.refused;
        }
    }
    assert!(failed.is_empty(), "these seeds found a difference: {failed:?}");
    for (kind, counts) in &totals {
        println!("{kind}: {counts:?}");
    }
    // A single seed has too few statements of each kind.
    for (kind, counts) in totals.iter().filter(|_| seeds.len() > 1) {
        // Neither refusing nor failing everything may pass for agreement.
        assert!(counts.same_result * 4 > counts.refused + counts.same_error, "{kind}: {counts:?}");
    }
}
