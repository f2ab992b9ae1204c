//! `pg_dump` of embedded databases, loaded into PostgreSQL and into the embedded engine.

use std::process::Command;

use crate::cluster::{Cluster, PASSWORD};
use crate::postgres::{Postgres, program, run};
use crate::sharded::Sharded;

/// Valid on both engines.
const SCRIPT: &str = include_str!("pg_dump.sql");

const RELATIONS: &str = "FROM pg_class c WHERE relnamespace = 'public'::regnamespace";

/// A connection string.
struct Database(String);

impl Database {
    fn of(cluster: &Cluster) -> Self {
        Self(format!("postgresql://app:{}@{}/app", PASSWORD.replace(' ', "%20"), cluster.address()))
    }

    #[track_caller]
    fn psql(&self, script: &str) -> String {
        let mut psql = Command::new(program("psql"));
        psql.env("PGTZ", "UTC").args(["-XAtq", "-v", "ON_ERROR_STOP=1", &self.0]);
        String::from_utf8(run(&mut psql, script.as_bytes())).unwrap()
    }

    /// A plain dump without the lines that differ from run to run.
    #[track_caller]
    fn dump(&self, options: &[&str]) -> String {
        let dump = run(Command::new(program("pg_dump")).args(options).arg(&self.0), b"");
        let dump = String::from_utf8(dump).unwrap();
        let lines = dump.lines().filter(|line| !line.contains("restrict "));
        lines.flat_map(|line| [line, "\n"]).collect()
    }

    #[track_caller]
    fn restore_custom_format_of(&self, source: &Database) {
        let archive = run(Command::new(program("pg_dump")).args(["-Fc", &source.0]), b"");
        run(Command::new(program("pg_restore")).args(["-1", "-d", &self.0]), &archive);
    }

    /// The columns, constraints, comments, rows and sequence values, as sorted lines.
    #[track_caller]
    fn contents(&self) -> Vec<String> {
        let mut script = format!(
            "SELECT relname, relkind, obj_description(oid, 'pg_class') {RELATIONS};
            SELECT relname, attname, format_type(atttypid, atttypmod), attnotnull, atthasdef,
                attidentity, attgenerated, col_description(c.oid, attnum)
                FROM pg_attribute, pg_class c WHERE relnamespace = 'public'::regnamespace
                AND attrelid = c.oid AND relkind IN ('r', 'v') AND attnum > 0 AND NOT attisdropped;
            SELECT conname, contype, condeferred, convalidated, confdeltype FROM pg_constraint
                WHERE connamespace = 'public'::regnamespace;
            SELECT seqrelid::regclass, seqtypid, seqstart, seqincrement, seqmax, seqmin, seqcycle
                FROM pg_sequence;"
        );
        let names = |filter: &str| {
            self.psql(&format!("SELECT quote_ident(relname) {RELATIONS} AND {filter}"))
        };
        for name in names("relkind IN ('r', 'v')").lines() {
            script += &format!("COPY (SELECT '{name}', * FROM {name}) TO STDOUT;\n");
        }
        for name in names("relkind = 'S'").lines() {
            script += &format!("SELECT '{name}', last_value, is_called FROM {name};\n");
        }
        let mut lines: Vec<String> = self.psql(&script).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    #[track_caller]
    fn assert_has(&self, expected: &[String]) {
        let found = self.contents();
        let missing: Vec<_> = expected.iter().filter(|line| !found.contains(line)).collect();
        let extra: Vec<_> = found.iter().filter(|line| !expected.contains(line)).collect();
        assert!(found == expected, "missing: {missing:#?}\nextra: {extra:#?}");
    }
}

impl Postgres {
    fn create(&self, name: &str) -> Database {
        self.client("postgres").run(&format!("CREATE DATABASE {name}"));
        Database(format!(
            "postgresql://app:{}@{}/{name}",
            PASSWORD.replace(' ', "%20"),
            self.address
        ))
    }
}

#[test]
fn a_dump_loads_into_postgresql_with_equal_schema_rows_and_sequences() {
    let (cluster, postgres) = (Cluster::single(), Postgres::start());
    let source = Database::of(&cluster);
    source.psql(SCRIPT);
    let expected = source.contents();

    let plain = postgres.create("plain");
    plain.psql(&source.dump(&[]));
    plain.assert_has(&expected);
    // PostgreSQL normalizes expressions, so this compares defaults, checks and indexes.
    let native = postgres.create("native");
    native.psql(SCRIPT);
    let without_views = ["--schema-only", "-T", "totals", "-T", "all_countries"];
    assert_eq!(plain.dump(&without_views), native.dump(&without_views));

    let custom = postgres.create("custom");
    custom.restore_custom_format_of(&source);
    custom.assert_has(&expected);

    let in_parts = postgres.create("in_parts");
    in_parts.psql(&source.dump(&["--schema-only"]));
    in_parts.psql(&source.dump(&["--data-only", "--inserts"]));
    in_parts.assert_has(&expected);

    let one_table = postgres.create("one_table");
    one_table.psql(&source.dump(&["-t", "countr*"]));
    let query =
        format!("SELECT relname {RELATIONS} AND relkind <> 'i'; SELECT code FROM countries");
    assert_eq!(one_table.psql(&query), "countries\nde\nfr\n");
}

#[test]
fn a_dump_loads_into_a_new_embedded_database_that_dumps_the_same() {
    let cluster = Cluster::single();
    let source = Database::of(&cluster);
    source.psql(SCRIPT);
    let (expected, dump) = (source.contents(), source.dump(&[]));
    let loads: [&dyn Fn(&Database); 3] = [
        &|target| drop(target.psql(&dump)),
        &|target| drop(target.psql(&source.dump(&["--column-inserts"]))),
        &|target| target.restore_custom_format_of(&source),
    ];
    for load in loads {
        let cluster = Cluster::single();
        let target = Database::of(&cluster);
        load(&target);
        target.assert_has(&expected);
        // Stored expressions spell type names in upper case once they have been parsed.
        let again = target.dump(&[]);
        let differing = dump.lines().zip(again.lines()).find(|(a, b)| !a.eq_ignore_ascii_case(b));
        assert_eq!((differing, again.len()), (None, dump.len()));
    }
}

#[test]
fn a_dump_of_three_shards_loads_into_postgresql_and_into_a_database_that_is_split_again() {
    let (sharded, postgres) = (Sharded::with_three_shards(SCRIPT), Postgres::start());
    let source = Database::of(&sharded.cluster);
    // These rows get their ids from the sequences of all shards.
    (1..=9).for_each(|id| {
        drop(source.psql(&format!("INSERT INTO orders (customer_id) VALUES ({id})")))
    });
    let (expected, dump) = (source.contents(), source.dump(&[]));
    assert_eq!(expected.iter().filter(|line| line.starts_with("orders\t")).count(), 259);

    let plain = postgres.create("plain");
    plain.psql(&dump);
    plain.assert_has(&expected);
    plain.psql("INSERT INTO orders (customer_id) VALUES (1)");
    let (inserts, as_inserts) = (postgres.create("inserts"), source.dump(&["--inserts"]));
    inserts.psql(&as_inserts);
    inserts.assert_has(&expected);
    let custom = postgres.create("custom");
    custom.restore_custom_format_of(&source);
    custom.assert_has(&expected);

    let split_again = Sharded::with_three_shards(&as_inserts);
    Database::of(&split_again.cluster).assert_has(&expected);
}

#[test]
fn the_tables_of_a_dump_are_read_at_one_moment_on_all_shards() {
    let sharded = Sharded::with_three_shards(SCRIPT);
    let (mut reader, mut writer) = (sharded.client(), sharded.client());
    reader.run("SET search_path = ''");
    reader.run("BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY");
    reader.run("SELECT oid FROM pg_roles");
    for id in 1..=9 {
        writer.run(&format!("DELETE FROM customers WHERE id = {id}"));
    }
    assert_eq!(reader.run("COPY public.customers TO STDOUT"), "COPY 60");
    assert_eq!(reader.run("COPY public.orders TO STDOUT"), "COPY 250");
    assert_eq!(writer.run("COPY customers TO STDOUT"), "COPY 51");
}

#[test]
fn access_share_in_a_read_only_transaction_checks_the_table_and_blocks_no_writer() {
    let cluster = Cluster::single();
    let (mut reader, mut writer) = (cluster.client(), cluster.client());
    writer.run("CREATE TABLE t (a int)");
    reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY");
    assert_eq!(reader.run("LOCK TABLE public.t IN ACCESS SHARE MODE"), "LOCK TABLE");
    writer.run("INSERT INTO t VALUES (1); DROP TABLE t");
    assert_eq!(reader.value("SELECT count(*) FROM t"), "0");
    assert_eq!(reader.query("LOCK TABLE missing IN ACCESS SHARE MODE").unwrap_err(), "42P01");
}

#[test]
fn the_default_of_a_char_column_is_not_truncated() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int, code char(2) DEFAULT 'de')");
    assert_eq!(client.value("INSERT INTO t (a) VALUES (1) RETURNING code"), "de");
}
