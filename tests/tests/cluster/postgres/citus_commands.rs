//! Rehearsing, making and undoing a change of shards. `pg_dump` is the oracle for what is preserved.

use std::process::Command;

use rung_api::ShardRehearsal;
use rung_tests::run;

use crate::citus::{SOON, ctl, psql, query, slots, start};

/// The lines of the schema, the rows and the sequences, sorted.
fn dump(url: &str) -> Vec<String> {
    let dump = run(Command::new("pg_dump").args(["-n", "public|\"Tenant\"", url]), SOON).expect(0);
    // PostgreSQL moves the casts of this constraint when it parses it again.
    let lines =
        dump.stdout.lines().filter(|it| !it.starts_with('\\') && !it.contains("kind_check"));
    let mut lines: Vec<_> = lines.map(str::to_owned).collect();
    lines.sort();
    lines
}

// test: citus
#[test]
fn sharding_is_rehearsed_and_undone_without_loss() {
    let (cluster, url) = start();
    let (sql, shard) =
        (|sql: &str| query(&url, sql), |it: &str| ctl(&cluster, &format!("shard {it}")));
    let key = "key shop orders customer";
    sql(include_str!("citus_schema.sql"));
    shard(&format!("{key} --dry-run")).expect(3).saying("ctl shard reference shop countries");
    assert_eq!(sql("SHOW wal_level"), "replica", "a rehearsal changes nothing");
    shard("reference shop countries").expect(0);
    ctl(&cluster, "promote n2 --database shop").expect(0);
    sql("ALTER DATABASE shop SET citus.shard_count = 2");
    sql("UPDATE customers SET seen = coalesce(seen, now()) WHERE id = 1");
    sql("SELECT * FROM orders WHERE customer = 1 FOR UPDATE");
    sql("UPDATE items SET customer = 1 WHERE customer = 1");
    sql("INSERT INTO orders VALUES (1, 1) ON CONFLICT (id) DO NOTHING");
    let plan = shard(&format!("{key} --dry-run -o json")).expect(3).json();
    let report: ShardRehearsal =
        serde_json::from_value(plan["rehearsal"].clone()).expect("a report");
    let lost = [
        "notes_about_fkey on notes: FOREIGN KEY (about) REFERENCES orders(id)",
        "orders has the trigger skip",
    ];
    assert_eq!(report.lost, lost);
    assert_eq!((report.weakened.len(), report.refused.len()), (3, 2), "{report:?}");
    assert!(report.refused[1].text.contains("coalesce") && report.unknown > 0, "{report:?}");
    sql(&report.migration.join("; "));

    let before = dump(&url);
    for (obstacle, reason) in [
        (
            "f(name text) RETURNS text RETURN current_setting(name); \
          CREATE POLICY p ON items USING (f('app.x') = '')",
            "computes the name",
        ),
        (
            "f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''%'', TG_TABLE_NAME; END'; \
          CREATE TRIGGER f AFTER UPDATE ON shops EXECUTE FUNCTION f()",
            "wrong table name",
        ),
        ("f(shops) RETURNS int RETURN 1", "would drop or alter the use of shops"),
    ] {
        sql(&format!("SET citus.enable_ddl_propagation = off; CREATE FUNCTION {obstacle}"));
        shard(key).expect(1).saying(reason);
        sql("DROP FUNCTION f CASCADE");
    }
    // The second round starts from what the first undo has left.
    for first in [key, "schemas shop"] {
        for change in ["reference shop countries", first, key, "split shop"] {
            shard(change).expect(0);
        }
        shard("schemas shop --dry-run").expect(3).saying("recorded statements");
        shard("schemas shop").expect(0);
        assert_eq!(sql("TABLE totals"), "20");
        assert_eq!(sql("SELECT sum(twice(id)) FROM customers WHERE id::text % id::text"), "420");
        psql(&url, "INSERT INTO items VALUES (1, 99)").expect(1).saying("foreign key");
        sql("ALTER TABLE orders FORCE ROW LEVEL SECURITY");
        shard("undo shop").expect(0).saying("PRIMARY KEY (customer, id)");
        assert_eq!((slots(&cluster).len(), &*sql("SELECT count(*) FROM orders")), (1, "0"));
        sql("ALTER TABLE orders NO FORCE ROW LEVEL SECURITY");
        let after = dump(&url);
        let changed =
            before.iter().chain(&after).filter(|it| before.contains(it) != after.contains(it));
        assert!(before == after, "{:?}", Vec::from_iter(changed));
    }
    sql("UPDATE customers SET seen = coalesce(seen, now())");
    sql("CREATE TABLE days (id int PRIMARY KEY); SELECT create_reference_table('days')");
    sql("CREATE TABLE log (id int GENERATED ALWAYS AS IDENTITY); INSERT INTO log DEFAULT VALUES");
    sql("ALTER TABLE log ADD day int REFERENCES days");
    assert_eq!(sql("INSERT INTO log DEFAULT VALUES RETURNING id"), "2");
}
