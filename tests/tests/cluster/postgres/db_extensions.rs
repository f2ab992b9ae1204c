//! Extensions of PostgreSQL for an app that is no superuser.

use std::process::Command;
use std::time::Duration;

use rung_tests::{Cluster, Run, run};

const DATABASE: &str = "my-maps";

fn psql(url: &str, sql: &str) -> Run {
    run(Command::new("psql").args(["-X", "-Atq", "-c", sql, url]), Duration::from_secs(120))
}

// test: slice
#[test]
fn an_app_has_postgis_on_the_next_primary_and_after_a_restore_and_is_never_a_superuser() {
    let cluster = Cluster::builder().nodes(3).start();
    let (_, next) = cluster.database_on_with_others("postgres", DATABASE);
    let url = cluster.url(&next, DATABASE);
    // In one transaction, as migrations do it.
    let schema = "CREATE EXTENSION postgis;
        CREATE TABLE town (name text, place geography);
        CREATE SCHEMA other;
        CREATE EXTENSION IF NOT EXISTS postgis SCHEMA other;
        INSERT INTO town VALUES ('Berlin', 'POINT(13.4 52.5)'), ('Rome', 'POINT(12.5 41.9)');
        INSERT INTO spatial_ref_sys (srid) VALUES (990001);
        CREATE MATERIALIZED VIEW filled_by AS SELECT session_user::text AS name";
    psql(&url, schema).expect(0);
    for reaches_out in ["dblink", "file_fdw", "postgres_fdw"] {
        psql(&url, &format!("CREATE EXTENSION {reaches_out}")).expect(1).saying("superuser");
    }
    psql(&url, "SET extwlist.extensions = 'dblink'").expect(1).saying("permission denied");

    cluster.ctl(&["promote", &next, "--database", DATABASE]).expect(0);
    let backup = cluster.dir().join("maps.dump").display().to_string();
    cluster.ctl_of(&next, &["db", "backup", DATABASE, "--to", &backup]).expect(0);
    psql(&url, "DELETE FROM town; CREATE EXTENSION earthdistance CASCADE").expect(0);
    cluster.ctl_of(&next, &["db", "restore", DATABASE, &backup, "--replace"]).expect(0);

    for (query, answer) in [
        ("SELECT name FROM town WHERE ST_DWithin(place, 'POINT(13 52.4)', 50000)", "Berlin"),
        ("SELECT max(srid) FROM spatial_ref_sys", "990001"),
        ("SELECT extname FROM pg_extension ORDER BY 1", "plpgsql\npostgis"),
        // A restore executes the app's own code.
        ("SELECT name FROM filled_by", DATABASE),
    ] {
        assert_eq!(psql(&url, query).expect(0).stdout.trim(), answer, "{query}");
    }
}
