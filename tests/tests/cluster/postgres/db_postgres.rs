//! Databases on PostgreSQL: an app's own, reached from every node, with what the embedded
//! engine does not have.

use std::process::Stdio;
use std::time::Duration;

use rung_test_support::{size, skipped};
use rung_tests::attack::Attack;
use rung_tests::check::rows;
use rung_tests::namespaces::{self, Cut};
use rung_tests::process::{is_running, signal};
use rung_tests::small_disk::SmallDisk;
use rung_tests::sql::{Connection, texts};
use rung_tests::workload::{Doors, Mix, Workload, make_tables, read_rows};
use rung_tests::{Cluster, Run, eventually, run, until};

use crate::db_operations::wait_promotable;

const PATIENCE: Duration = Duration::from_secs(60);
const DATABASE: &str = "shop";
/// Sessions of the app whose commits wait for other copies.
const WAITS: &str = "wait_event = 'SyncRep' AND usename = 'shop'";
const MIX: Mix = Mix { writers: 2, is_rung: false, ..Mix::WRITERS };

fn psql(url: &str, sql: &str) -> Run {
    run(std::process::Command::new("psql").args(["-X", "-At", "-c", sql, url]), PATIENCE)
}

/// Interrupts psql once its statement runs. Before that, SIGINT only ends the process.
fn cancel_a_statement(url: &str) {
    let mut command = std::process::Command::new("psql");
    command.args(["-X", "-c", "SELECT pg_sleep(50)", url]);
    let client = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("psql");
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually("the statement runs", PATIENCE, || psql(url, sleeping).stdout == "1\n");
    signal(client.id(), "INT");
    let output = client.wait_with_output().expect("psql exits");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("canceling statement"), "{stderr}");
}

// test: default
#[test]
fn a_database_on_postgresql_has_what_apps_need_and_outlives_its_primary() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.ctl(&["db", "create", "postgres", "--engine", "postgres"]).expect(2);
    cluster.ctl(&["db", "create", DATABASE, "--engine", "postgres"]).expect(0);
    cluster.ctl(&["db", "create", DATABASE, "--engine", "embedded"]).expect(5).saying("migration");
    cluster.ctl(&["db", "create", DATABASE]).expect(0);
    cluster.ctl(&["db", "ls"]).expect(0).saying("postgres");
    let home = cluster.primary(DATABASE, &[]);
    let other = cluster.running().into_iter().find(|node| *node != home).expect("another node");

    // From the node that has it, and from the other one.
    let (near, far) = (cluster.url(&home, DATABASE), cluster.url(&other, DATABASE));
    let schema = "CREATE TYPE mood AS ENUM ('ok', 'sad');
        CREATE TABLE item (id serial PRIMARY KEY, mood mood, words tsvector);
        CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN NEW.words := to_tsvector('red roses'); RETURN NEW; END $$;
        CREATE TRIGGER fill BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION fill();
        CREATE EXTENSION pg_trgm";
    psql(&far, schema).expect(0);
    let insert = "INSERT INTO item (mood) VALUES ('ok') RETURNING words @@ to_tsquery('rose')";
    assert!(psql(&near, insert).expect(0).stdout.starts_with("t\n"));
    assert_eq!(psql(&far, "SELECT mood FROM item").expect(0).stdout, "ok\n");
    psql(&far, "COPY item TO PROGRAM 'cat'").expect(1).saying("to or from an external program");
    psql(&far.replacen("shop:", "shop:x", 1), "SELECT 1").expect(2).saying("authentication failed");
    let replica = format!("{far}?options=-c%20rung.role%3Dreplica");
    psql(&replica, "INSERT INTO item (mood) VALUES ('ok')").expect(1).saying("read-only");

    // An answer is given again for as long as its query says.
    let now = "SELECT clock_timestamp() /* cache 1h */";
    // The node bypasses the cache when its search for stateful functions times out.
    let kept = until("the result is cached", PATIENCE, || {
        let first = psql(&far, now).expect(0).stdout;
        (psql(&far, now).expect(0).stdout == first).then_some(first)
    });
    assert_eq!(psql(&far, now).expect(0).stdout, kept);
    assert_ne!(psql(&far, "SELECT clock_timestamp()").expect(0).stdout, kept);

    // A cancel request finds its way to the server from either node.
    for url in [&near, &far] {
        cancel_a_statement(url);
    }

    // Backups, from a copy and from the primary; a restore is whole, or nothing of it is there.
    let backup = cluster.dir().join("shop.dump").display().to_string();
    cluster.wait_serving(DATABASE, 2);
    cluster.ctl_of(&other, &["db", "backup", DATABASE, "--to", &backup]).expect(0);
    cluster.ctl_of(&home, &["db", "backup", DATABASE, "--to", &backup]).expect(5).saying("exists");
    psql(&far, "DROP TABLE item; CREATE TABLE other (n int)").expect(0);
    let restore = ["db", "restore", DATABASE, &backup, "--replace"];
    let none = ["db", "restore", DATABASE, "/etc/passwd", "--replace"];
    cluster.ctl_of(&home, &none).expect(5).saying("to be a valid");
    psql(&far, "SELECT * FROM other").expect(0);
    cluster.ctl_of(&other, &restore).expect(0);
    psql(&far, "SELECT * FROM other").expect(1);
    assert_eq!(psql(&far, "SELECT mood FROM item").expect(0).stdout, "ok\n");
    assert!(psql(&near, insert).expect(0).stdout.starts_with("t\n"));
    psql(&near, "DELETE FROM item WHERE id > 1").expect(0);
    cluster.ctl(&["db", "create", "gone", "--engine", "postgres"]).expect(0);
    let gone = cluster.primary("gone", &[]);
    cluster.ctl_of(&gone, &["db", "rm", "gone"]).expect(0).saying("backups/gone-1-");

    // The primary changes and dies while clients write: nothing that was acknowledged is lost.
    cluster.wait_serving(DATABASE, 2);
    let nodes = cluster.running();
    let doors: Vec<Doors> = nodes.iter().map(|node| cluster.doors(node, DATABASE)).collect();
    make_tables(&doors[0].write, &MIX);
    let load = Workload::start(&doors, MIX);
    load.go_on_for(50);
    let begun = load.now();
    cluster.ctl(&["promote", &other, "--database", DATABASE]).expect(0);
    assert_eq!(cluster.primary(DATABASE, &[]), other);
    load.go_on_for(50);
    println!("a promotion: no write for {:?}", load.longest_stall(begun, load.now()).0);
    doors.iter().filter(|door| door.write.node == other).for_each(|door| door.write.was_killed());
    let killed = load.now();
    cluster.kill(&other);
    println!("a node killed: a write after {:?}", load.next_acknowledged(killed));
    cluster.restart(&other);
    load.go_on_for(50);
    cluster.wait_serving(DATABASE, 2);
    let records = load.stop().rows;
    let there = read_rows(&doors[0].write).expect("the rows");
    let verdict = rows::check(&records, &there);
    println!("{verdict}");
    assert_eq!(verdict.faults, []);
    assert_eq!(psql(&far, "SELECT mood FROM item").expect(0).stdout, "ok\n");
}

// test: slice
#[test]
fn sessions_go_on_with_the_next_primary_unless_something_ties_them() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let (home, near) = cluster.database_on_with_others("postgres", DATABASE);
    let third = |node: &String| *node != home && *node != near;
    let next = cluster.running().into_iter().find(third).expect("a third node");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let door = cluster.doors(&near, DATABASE).write;
    let [session, tied] = [(), ()].map(|()| runtime.block_on(door.connect()).expect("a session"));
    let ask = |session: &Connection, query: &str| {
        runtime.block_on(session.client.simple_query(query)).map(|said| texts(&said))
    };
    ask(&session, "CREATE TABLE item (n int); SET app.person = 'ada'").expect("a table");
    ask(&tied, "LISTEN news").expect("a channel");
    let insert = "INSERT INTO item VALUES ($1) RETURNING current_setting('app.person')";
    let insert = runtime.block_on(session.client.prepare(insert)).expect("a statement");
    let goes_on = |number: i32| {
        let done = runtime.block_on(session.client.query_one(&insert, &[&number]));
        let user: String = done.unwrap_or_else(|error| panic!("{number}: {error}")).get(0);
        assert_eq!(user, "ada");
    };
    goes_on(1);
    wait_promotable(&cluster, &next, DATABASE);
    cluster.ctl(&["promote", &next, "--database", DATABASE]).expect(0);
    goes_on(2);
    ask(&tied, "SELECT 1").expect_err("somebody who listens may have missed something");

    let backend = ask(&session, "SELECT pg_backend_pid()").expect("a process")[0][0].clone();
    let [backend, server] = [backend.parse().expect("a number"), cluster.server_process(&next)];
    signal(server, "KILL");
    eventually("the session's process has ended", PATIENCE, || !is_running(backend));
    goes_on(3);

    cluster.wait_serving(DATABASE, 2);
    wait_promotable(&cluster, &next, DATABASE);
    cluster.ctl(&["promote", &next, "--database", DATABASE]).expect(0);
    cluster.wait_serving(DATABASE, 2);
    cluster.kill(&next);
    // Until its node hears of the new primary, nobody knows what becomes of a statement.
    let url = cluster.url(&near, DATABASE);
    eventually("the node reaches the new primary", PATIENCE, || psql(&url, "SELECT 1").code == 0);
    goes_on(4);
    let rows = ask(&session, "SELECT string_agg(n::text, ' ' ORDER BY n) FROM item");
    assert_eq!(rows.expect("the rows"), [["1 2 3 4"]]);
}

fn signal_all(name: &str, pids: &str) {
    pids.lines().for_each(|pid| signal(pid.parse().expect("a process ID"), name));
}

// test: slice
#[test]
fn a_commit_that_no_majority_confirms_ends_with_an_unknown_outcome_and_cannot_be_canceled() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let (home, _) = cluster.database_on_with_others("postgres", DATABASE);
    let others: Vec<String> = cluster.running().into_iter().filter(|it| *it != home).collect();
    psql(&cluster.url(&home, DATABASE), "CREATE TABLE item (n int)").expect(0);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let door = cluster.doors(&home, DATABASE).write;
    let sessions = ["asks", "is_hit"].map(|name| {
        let session = runtime.block_on(door.connect()).expect("a session");
        let begin = format!("BEGIN; SET application_name = {name}; INSERT INTO item VALUES (1)");
        runtime.block_on(session.client.batch_execute(&begin)).expect("a row");
        session
    });
    let token = sessions[0].client.cancel_token();
    // The commits must reach the server while it has its lease.
    let senders = cluster.ask_server(&home, "SELECT pid FROM pg_stat_replication");
    signal_all("STOP", &senders);
    let commits = sessions
        .map(|session| runtime.spawn(async move { session.client.batch_execute("COMMIT").await }));
    let waiting = |what: &str| format!("SELECT {what} FROM pg_stat_activity WHERE {WAITS}");
    eventually("both wait", PATIENCE, || cluster.ask_server(&home, &waiting("count(*)")) == "2");
    cluster.kill_all(&others);
    signal_all("CONT", &senders);

    runtime.block_on(token.cancel_query(tokio_postgres::NoTls)).expect("it is told");
    let hit = format!("{} AND application_name = 'is_hit'", waiting("pg_cancel_backend(pid)"));
    cluster.ask_server(&home, &hit);
    for commit in commits {
        let ended = runtime.block_on(async { tokio::time::timeout(PATIENCE, commit).await });
        let error = ended.expect("an answer").unwrap().expect_err("no majority has it");
        assert_eq!(error.code().map(|code| code.code()), Some("08007"), "{error}");
    }
    // So nobody sees its row yet.
    assert_eq!(cluster.ask_server(&home, &waiting("application_name")), "asks");
    cluster.restart(&others[0]);
    let url = cluster.url(&home, DATABASE);
    eventually("it goes on", PATIENCE, || psql(&url, "INSERT INTO item VALUES (2)").code == 0);
}

// test: slice
#[test]
fn a_primary_that_is_cut_off_is_soon_read_no_more() {
    if skipped(namespaces::missing()) {
        return;
    }
    let builder = Cluster::builder().nodes(3).dcs(&["east", "west", "north"]);
    let mut cluster = builder.on_machines().start();
    let (home, near) = cluster.database_on_with_others("postgres", DATABASE);
    let urls = [&home, &near].map(|node| cluster.url(node, DATABASE));
    // A program on that node's machine.
    let ask = |cluster: &mut Cluster, node: &String, query: &str| {
        let url = &urls[usize::from(*node != home)];
        let machines = cluster.machines().expect("machines");
        run(machines.command(node, "psql").args(["-X", "-At", "-c", query, url]), PATIENCE)
    };
    ask(&mut cluster, &home, "CREATE TABLE item (n int); INSERT INTO item VALUES (1)").expect(0);
    let (insert, read) = ("INSERT INTO item VALUES (2)", "SELECT max(n) FROM item");
    // This client reads after the failover, in a transaction that began before it.
    let [begun, written] = ["begun", "written"].map(|name| cluster.dir().join(name));
    let wait = r"\! touch begun; while test -e begun -a ! -e written; do sleep 0.02; done";
    let mut open = cluster.machines().expect("machines").command(&home, "psql");
    open.current_dir(cluster.dir()).args(["-XAtq", "-cBEGIN", "-c", wait, "-c", read, &urls[0]]);
    let open = std::thread::spawn(move || run(&mut open, PATIENCE * 2));
    eventually("the transaction is open", PATIENCE, || begun.exists());
    cluster.machines().expect("machines").isolate(&home, Cut::Both);
    eventually("the others go on", PATIENCE, || ask(&mut cluster, &near, insert).code == 0);
    std::fs::write(written, "").unwrap();
    assert_eq!(ask(&mut cluster, &home, read).stdout, "");
    assert_eq!(open.join().unwrap().stdout, "");
    cluster.machines().expect("machines").heal(&home);
    eventually("it is read again", PATIENCE, || ask(&mut cluster, &home, read).stdout == "2\n");
}

// test: slice
#[test]
fn who_reads_from_a_copy_finds_what_he_has_written() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let (home, near) = cluster.database_on_with_others("postgres", DATABASE);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let Doors { write, read } = cluster.doors(&near, DATABASE);
    let reads = read.clone();
    let [writer, reader] = [write, read].map(|door| runtime.block_on(door.connect()).unwrap());
    let ask = |session: &Connection, query: &str| {
        let said = runtime.block_on(session.client.simple_query(query));
        texts(&said.unwrap_or_else(|error| panic!("{query}: {error}")))
    };
    ask(&writer, "CREATE TABLE item (n int)");
    let is_copy = "SELECT pg_is_in_recovery()";
    assert_eq!(
        [is_copy].map(|it| (ask(&writer, it), ask(&reader, it))),
        [(vec![vec!["f".to_owned()]], vec![vec!["t".to_owned()]])]
    );
    let writes_and_reads = |from: i32| {
        for number in from..from + 100 {
            ask(&writer, &format!("INSERT INTO item VALUES ({number})"));
            let last = ask(&reader, "SELECT max(n) FROM item");
            assert_eq!(last, [[number.to_string()]]);
        }
    };
    writes_and_reads(0);
    let token = reader.client.cancel_token();
    let canceled = runtime.block_on(async {
        let sleeps = reader.client.simple_query("SELECT pg_sleep(60)");
        let cancels = async {
            let busy = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%pg_sleep(60)'";
            let other = reads.connect().await.expect("a session");
            while texts(&other.client.simple_query(busy).await.expect("who is busy"))[0][0] != "1" {
                tokio::task::yield_now().await;
            }
            token.cancel_query(tokio_postgres::NoTls).await.expect("it is told");
        };
        tokio::join!(sleeps, cancels).0.expect_err("it was canceled")
    });
    assert_eq!(canceled.code().map(|code| code.code()), Some("57014"));
    cluster.ctl(&["promote", &near, "--database", DATABASE]).expect(0);
    writes_and_reads(100);
    cluster.kill(&home);
    writes_and_reads(200);
}

// test: slice
#[test]
fn the_last_copy_on_postgresql_goes_on_when_it_is_told_to() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.ctl(&["db", "create", DATABASE, "--engine", "postgres"]).expect(0);
    cluster.wait_serving(DATABASE, 2);
    let primary = cluster.primary(DATABASE, &[]);
    let others: Vec<String> = cluster.running().into_iter().filter(|it| *it != primary).collect();
    let [survivor, replica] = <[String; 2]>::try_from(others).expect("two others");
    let sql = |cluster: &Cluster, node: &str, sql| psql(&cluster.url(node, DATABASE), sql);
    let first = "CREATE TABLE item (n int PRIMARY KEY); INSERT INTO item VALUES (1), (2)";
    sql(&cluster, &primary, first).expect(0);
    // A commit needs only one standby, which may have been the other one.
    let standby = format!("{}?options=-c%20rung.role%3Dreplica", cluster.url(&survivor, DATABASE));
    eventually("the survivor has the rows", PATIENCE, || {
        psql(&standby, "SELECT count(*) FROM item").stdout == "2\n"
    });
    cluster.kill(&survivor);
    sql(&cluster, &primary, "INSERT INTO item VALUES (3)").expect(0);
    cluster.kill_all(&[primary.clone(), replica.clone()]);
    cluster.restart(&survivor);

    let ctl = |cluster: &Cluster, arguments: &[&str]| cluster.ctl_of(&survivor, arguments);
    let consent = ["--accept-data-loss", "--confirm-fenced"];
    ctl(&cluster, &[&["recover"][..], &consent].concat()).expect(0);
    let recover = ["db", "recover", DATABASE];
    eventually("it is known to be lost", PATIENCE, || {
        ctl(&cluster, &["doctor"]).stdout.contains(&recover.join(" "))
    });
    let shown = ctl(&cluster, &recover).expect(5);
    println!("{shown}");
    shown.saying(&format!("{survivor} is reachable")).saying("--accept-data-loss");
    println!("{}", ctl(&cluster, &[&recover[..], &consent].concat()).expect(0));
    let insert = "INSERT INTO item VALUES (4)";
    sql(&cluster, &survivor, insert).expect(0);
    let rows = "SELECT string_agg(n::text, ' ' ORDER BY n) FROM item";
    assert_eq!(sql(&cluster, &survivor, rows).expect(0).stdout, "1 2 4\n");

    // The others join the new generation. What they had alone is put aside.
    cluster.restart(&primary);
    cluster.restart(&replica);
    cluster.wait_serving(DATABASE, 2);
    let aside = cluster.data(&primary).join("pg").join(format!("{DATABASE}-generation-1"));
    assert!(aside.join("data/PG_VERSION").exists(), "{aside:?}");
    eventually("all vote again", PATIENCE, || cluster.voters().len() == 3);
    cluster.kill(&survivor);
    eventually("the others go on without it", PATIENCE, || {
        sql(&cluster, &replica, rows).stdout == "1 2 4\n"
    });
    sql(&cluster, &primary, "INSERT INTO item VALUES (5)").expect(0);
}

/// Something of everything that the embedded engine has.
const EVERYTHING: &str = r#"
    CREATE TABLE person (id serial PRIMARY KEY, "Full name" varchar(40) NOT NULL, born date,
        CONSTRAINT adult CHECK (born < '2020-01-01'), UNIQUE ("Full name", born));
    CREATE TABLE invoice (id int GENERATED ALWAYS AS IDENTITY (START WITH 100 INCREMENT BY 10),
        person int NOT NULL REFERENCES person ON DELETE CASCADE DEFERRABLE, net numeric(10, 2),
        gross numeric GENERATED ALWAYS AS (net * 1.2) STORED, tags text[], extra jsonb,
        scan bytea, at timestamptz DEFAULT now(), key uuid DEFAULT gen_random_uuid(),
        PRIMARY KEY (id));
    CREATE UNIQUE INDEX one_key ON person (lower("Full name")) WHERE born IS NULL;
    CREATE TABLE sample (a real, b float8, c interval, d char(3), e json, f time, g timestamp,
        h boolean, i numeric, j int[][], k timestamptz[], l jsonb, PRIMARY KEY (d, c));
    INSERT INTO sample VALUES
        (0.1, 1e300, '-1 mon 2 days -3.5 s', 'a', '{ "b":1, "b" : 2}', '24:00', '0001-01-01 BC', true,
            'NaN', '{{1},{2}}', '{infinity}', '{"bb": 1.50, "c": "\u00e9\n", "a": 1e3}'),
        ('-Infinity', -1.5e-7, '0', '', 'null', '01:02:03.5', '-infinity', false, 1e-20, '{}', NULL, '[]');
    CREATE SEQUENCE numbers INCREMENT BY 5;
    CREATE VIEW owing (who, sum) AS SELECT "Full name", sum(gross) FROM person
        JOIN invoice ON invoice.person = person.id GROUP BY 1;
    COMMENT ON TABLE person IS 'it''s somebody';
    INSERT INTO person ("Full name", born) VALUES ('Ada', '1815-12-10'), (E'tab\t\\N\n"O''Hara"', NULL);
    INSERT INTO invoice (person, net, tags, extra, scan) VALUES
        (1, 12.34, '{a,"b c",NULL}', '{"a": [1, null]}', '\x00ff'), (2, NULL, '{}', NULL, '');
    SELECT nextval('numbers'), nextval('numbers')"#;

const LOOK: &str = r#"SELECT * FROM person ORDER BY id; SELECT * FROM invoice ORDER BY id;
    SELECT * FROM owing ORDER BY 1; SELECT obj_description('person'::regclass)"#;

// test: slice
#[test]
fn a_database_moves_to_postgresql_while_clients_write() {
    moves_to_postgresql(&[]);
}

// test: slice
#[test]
fn a_database_moves_to_postgresql_while_clients_wait() {
    moves_to_postgresql(&["--blocking"]);
}

fn moves_to_postgresql(flags: &[&str]) {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database(DATABASE, 2);
    let nodes = cluster.running();
    let url = cluster.url(&nodes[1], DATABASE);
    psql(&url, EVERYTHING).expect(0);
    let before = psql(&url, LOOK).expect(0).stdout;
    let doors: Vec<Doors> = nodes.iter().map(|node| cluster.doors(node, DATABASE)).collect();
    make_tables(&doors[0].write, &MIX);
    let load = Workload::start(&doors, MIX);
    load.go_on_for(50);
    let begun = load.now();
    let moving = [&["db", "move-engine", DATABASE, "--to", "postgres"], flags].concat();
    println!("{}", cluster.ctl(&moving).expect(0));
    load.go_on_for(50);
    println!("no write for {:?}", load.longest_stall(begun, load.now()).0);
    let records = load.stop().rows;
    let verdict = rows::check(&records, &read_rows(&doors[0].write).expect("the rows"));
    println!("{verdict}");
    assert_eq!(verdict.faults, []);

    assert_eq!(psql(&url, LOOK).expect(0).stdout, before);
    let next =
        r#"INSERT INTO person ("Full name") VALUES ('Grace') RETURNING id, nextval('numbers')"#;
    assert!(psql(&url, next).expect(0).stdout.starts_with("3|11\n"));
    let next = "INSERT INTO invoice (person) VALUES (3) RETURNING id";
    assert!(psql(&url, next).expect(0).stdout.starts_with("120\n"));
    psql(&url, "INSERT INTO invoice (person) VALUES (9)").expect(1).saying("foreign key");
    psql(&url, "CREATE TYPE mood AS ENUM ('ok')").expect(0);
    let databases = "SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1";
    assert_eq!(psql(&url, databases).expect(0).stdout, format!("postgres\n{DATABASE}\n"));
    cluster.ctl(&["db", "ls"]).expect(0).saying("postgres");
    cluster.ctl(&moving).expect(5).saying("PostgreSQL");
    cluster.ctl(&["db", "create", DATABASE]).expect(0);
}

// test: slice
#[test]
fn a_move_that_was_cut_off_and_cleaned_up_after_loses_no_row() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database(DATABASE, 2);
    let home = cluster.primary(DATABASE, &[]);
    let url = cluster.url(&home, DATABASE);
    psql(&url, "CREATE TABLE item (n int); INSERT INTO item VALUES (7)").expect(0);
    // The rows are copied, and whoever asked for that does not hear of it.
    let next = format!("{DATABASE}-next");
    cluster.create_database_on("postgres", &next, 2);
    let socket = cluster.data(&home).join("admin.sock");
    let mut ask = std::process::Command::new("curl");
    ask.args(["-sf", "--unix-socket"]).arg(socket).args(["-d", &format!(r#"{{"to":"{next}"}}"#)]);
    ask.arg(format!("http://node/api/v1/databases/{DATABASE}/move"));
    run(&mut ask, PATIENCE).expect(0).saying("paused_ms");
    cluster.ctl(&["db", "rm", &next, "--without-backup"]).expect(0);
    // The name now belongs to an unrelated database.
    cluster.create_database_on("postgres", &next, 2);
    let unrelated = cluster.url(&home, &next);
    psql(&unrelated, "CREATE TABLE own AS SELECT 8").expect(0);
    cluster.ctl(&["db", "move-engine", DATABASE, "--to", "postgres"]).expect(0);
    assert_eq!(psql(&url, "SELECT n FROM item").expect(0).stdout, "7\n");
    assert_eq!(psql(&unrelated, "TABLE own").expect(0).stdout, "8\n");
}

// test: slice
#[test]
fn any_moment_of_an_archive_comes_back_also_from_before_another_primary() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.ctl(&["db", "create", DATABASE, "--engine", "postgres"]).expect(0);
    let first = cluster.primary(DATABASE, &[]);
    let url = cluster.url(&first, DATABASE);
    psql(&url, "CREATE TABLE item (n int)").expect(0);
    let dir = cluster.dir().join("it's an archive");
    let archive = dir.display().to_string();
    cluster.ctl(&["db", "archive", DATABASE, "--to", &archive]).expect(1).saying("No such file");
    std::fs::create_dir(&dir).unwrap();
    cluster.ctl(&["db", "archive", DATABASE, "--to", &archive, "--keep", "1d"]);
    let is_written_by = |node: &String| {
        eventually("the primary writes the archive", PATIENCE, || {
            let archive = cluster.shard(DATABASE, &[]).and_then(|shard| shard.archive);
            archive.is_some_and(|it| {
                it.node.as_ref() == Some(node) && it.base_ms.is_some() && it.age_ms.is_some()
            })
        });
    };
    is_written_by(&first);

    // What is said to have been there at a time, is there when that is restored.
    let insert = |n: u32| {
        psql(&url, &format!("INSERT INTO item VALUES ({n})")).expect(0);
        // It is cut to milliseconds, and must not be before the commit.
        let then = "SELECT to_char((now() + '1 ms') AT TIME ZONE 'UTC', \
                    'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"')";
        psql(&url, then).expect(0).stdout.trim().to_owned()
    };
    let one = insert(1);
    insert(2);
    cluster.wait_serving(DATABASE, 2);
    let second = cluster.running().into_iter().find(|node| *node != first).expect("another");
    wait_promotable(&cluster, &second, DATABASE);
    cluster.ctl(&["promote", &second, "--database", DATABASE]).expect(0);
    is_written_by(&second);
    let three = insert(3);
    psql(&url, "DROP TABLE item").expect(0);
    println!("{}", cluster.ctl(&["db", "archive", "ls", DATABASE]).expect(0));
    let restore = |at: &str| {
        let words = ["db", "restore", DATABASE, "--archive", &archive, "--at", at, "--replace"];
        cluster.ctl_of(&second, &words)
    };
    restore("2020-01-01T00:00:00Z").expect(1).saying("no base backup that is old enough");
    restore("2999-01-01T00:00:00Z").expect(1).saying("does not cover that time");
    for (at, rows) in [(&one, "1\n"), (&three, "1\n2\n3\n")] {
        restore(at).expect(0);
        assert_eq!(psql(&url, "SELECT n FROM item ORDER BY n").expect(0).stdout, rows, "{at}");
    }
    psql(&url, "INSERT INTO item VALUES (4)").expect(0);
    cluster.ctl(&["db", "archive", DATABASE, "--off"]).expect(0);
}

// test: slice
#[test]
fn settings_are_rolled_out_while_clients_write_and_a_locale_is_retained() {
    let cluster = Cluster::builder().nodes(3).start();
    let create = ["db", "create", DATABASE, "--engine", "postgres", "--locale"];
    cluster.ctl(&[&create[..], &["en_US.UTF-8"]].concat()).expect(2).saying("en-US");
    cluster.ctl(&[&create[..], &["en-US"]].concat()).expect(0);
    cluster.ctl(&[&create[..], &["C"]].concat()).expect(5).saying("locale en-US");
    cluster.wait_serving(DATABASE, 2);
    let nodes = cluster.running();
    let doors: Vec<Doors> = nodes.iter().map(|node| cluster.doors(node, DATABASE)).collect();
    make_tables(&doors[0].write, &MIX);
    let set = |words: &[&str]| cluster.ctl(&[&["db", "set", DATABASE], words].concat());
    let all_have = |expected: &str| {
        let show = "SELECT current_setting('max_connections'), current_setting('work_mem')";
        for node in &nodes {
            eventually(expected, PATIENCE, || cluster.ask_server(node, show) == expected);
        }
    };
    set(&["work_mem=8MB", "synchronous_commit=off"]).expect(2).saying("cannot be changed");
    set(&["shared_buffers=4TB"]).expect(5).saying("too much memory");
    set(&["max_connections=300", "--dry-run"]).expect(3).saying("one at a time");
    all_have("200|4MB");

    let load = Workload::start(&doors, MIX);
    load.go_on_for(20);
    let begun = load.now();
    set(&["max_connections=300", "work_mem=8MB"]).expect(0);
    all_have("300|8MB");
    cluster.ctl(&["db", "settings", DATABASE]).expect(0).saying("300");
    set(&["--reset", "max_connections"]).expect(0);
    all_have("200|8MB");
    load.go_on_for(20);
    println!("rolling restarts: no write for {:?}", load.longest_stall(begun, load.now()).0);
    let records = load.stop().rows;
    assert_eq!(rows::check(&records, &read_rows(&doors[0].write).expect("the rows")).faults, []);

    let url = cluster.url(&nodes[0], DATABASE);
    assert_eq!(psql(&url, "SELECT 'a' < 'B', pg_sleep(0.5)").expect(0).stdout, "t|\n");
    cluster.ctl_of(&nodes[1], &["db", "top", "-o", "json"]).expect(0).saying("pg_sleep($3)");
}

// test: slice
#[test]
fn commits_have_a_deadline_when_the_nodes_are_up_and_their_servers_confirm_nothing() {
    let cluster = Cluster::builder().nodes(3).start();
    let (primary, other) = cluster.database_on_with_others("postgres", DATABASE);
    let url = cluster.url(&other, DATABASE);
    psql(&url, "CREATE TABLE item (n int)").expect(0);
    let senders = cluster.ask_server(&primary, "SELECT pid FROM pg_stat_replication");
    signal_all("STOP", &senders);
    let insert = psql(&url, "INSERT INTO item VALUES (1)");
    signal_all("CONT", &senders);
    insert.expect(2).saying("the outcome is unknown");
    eventually("it continues", PATIENCE, || psql(&url, "INSERT INTO item VALUES (2)").code == 0);
}

// test: slice
#[test]
fn whoever_led_before_all_nodes_were_killed_follows_the_new_primary() {
    let cluster = Cluster::builder().nodes(3).start();
    let mix = Mix { registers: 1, lists: 1, sessions: 1, ..MIX };
    let mut attack = Attack::begin(cluster, mix);
    attack.promote();
    for _ in 0..size(2, 4) {
        attack.kill_primary();
        attack.kill_everybody();
    }
    let findings = attack.end();
    println!("{findings}");
    assert!(findings.is_sound());
}

// test: slice
#[test]
fn a_primary_without_room_gives_the_lead_away_and_follows_when_there_is_some() {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(3));
    let Some(disk) = SmallDisk::mount(&cluster.data("n3"), 400) else { return };
    cluster.found();
    cluster.make_token(2);
    cluster.join(2);
    cluster.join(3);
    cluster.wait_settled();
    let mut attack = Attack::begin(cluster, MIX);
    if attack.primary() != "n3" {
        attack.promote_to("n3");
    }
    attack.fill_disk(&disk);
    let findings = attack.end();
    println!("{findings}");
    assert!(findings.is_sound());
}

// test: slice
#[test]
fn a_primary_that_was_stopped_shows_nothing_old_when_it_wakes() {
    let cluster = Cluster::builder().nodes(3).start();
    let mut attack = Attack::begin(cluster, Mix { is_rung: false, ..Mix::HISTORIES });
    for _ in 0..size(1, 2) {
        attack.pause_primary(Duration::from_secs(2));
    }
    attack.end().expect_sound();
}
