//! The steps of an upgrade, between two servers of the same version.

use rung_api::DatabaseRole;
use rung_postgres::upgrade::{
    FenceToken, Source, Transfer, UpgradeError, check, fence, unfence, verify_unchanged,
};
use rung_postgres::{Home, installed, roles};

use crate::lab::Lab;

const DATABASE: &str = "my-app";

fn step(step: usize) -> FenceToken {
    FenceToken { operation: 7, step }
}

fn transfer<'a>(source: &'a Source, target: &'a Home) -> Transfer<'a> {
    let files = [(), ()].map(|()| tempfile::tempfile().unwrap());
    Transfer { source, target, database: DATABASE, files }
}

#[allow(clippy::disallowed_methods, reason = "the task ends with its client")]
async fn log_in(home: &Home, user: &str, database: &str) -> Option<tokio_postgres::Client> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(home.socket().parent().unwrap()).user(user).dbname(database);
    let (client, connection) = config.connect(tokio_postgres::NoTls).await.ok()?;
    tokio::spawn(connection);
    Some(client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_fenced_database_is_copied_and_a_late_step_changes_nothing() {
    let (old, new) = tokio::join!(Lab::found(), Lab::found());
    let (from, to) = (old.home(1), new.home(1));
    let source = Source::local(&from);
    for statement in [
        "CREATE EXTENSION citext",
        "CREATE TABLE t AS SELECT generate_series(1, 50) AS n",
        "ALTER ROLE CURRENT_USER SET work_mem = '7MB'",
    ] {
        old.ask(statement).await.unwrap();
    }
    let (major, scratch) = (installed().pop().unwrap().major, from.path().with_file_name("tmp"));
    let scratch = Home::new(scratch);
    let checked = check(&source, DATABASE, major, &scratch).await;
    assert!(matches!(checked, Ok(()) | Err(UpgradeError::NoSpace { .. })), "{checked:?}");
    let missing = UpgradeError::MissingExtensions(vec!["citext".to_owned(), "plpgsql".to_owned()]);
    assert_eq!(check(&source, DATABASE, 999, &scratch).await, Err(missing));

    let rows = "SELECT count(*)::int, max(n) FROM t";
    transfer(&source, &to).test_schema().await.unwrap();
    new.ask(rows).await.expect_err("the test of the schema leaves nothing");
    transfer(&source, &to).copy(step(2)).await.expect_err("the source accepts writes");

    let further = [("web", true), ("anon", false)].map(|(name, login)| DatabaseRole {
        name: name.to_owned(),
        login,
        ..Default::default()
    });
    roles::provide(&from, DATABASE, &further).await.unwrap();
    let web = log_in(&from, "web", DATABASE).await.unwrap();

    fence(&from, DATABASE, step(1)).await.unwrap();
    web.simple_query("SELECT").await.expect_err("its session was closed");
    assert!(log_in(&from, "web", DATABASE).await.is_none());
    unfence(&from, DATABASE, step(0)).await.expect_err("it is an earlier step");
    old.ask("INSERT INTO t VALUES (0)").await.expect_err("the app cannot log in");
    transfer(&source, &to).copy(step(2)).await.unwrap();
    unfence(&to, DATABASE, step(3)).await.unwrap();
    let carried_over = "SELECT (SELECT count(*)::int FROM pg_stats WHERE tablename = 't'), \
        (current_setting('work_mem') = '7MB')::int";
    assert_eq!(new.ask(carried_over).await, Ok(vec![(1, 1)]));
    assert_eq!(verify_unchanged(&to, DATABASE).await, Ok(()));

    new.ask("UPDATE t SET n = 99 WHERE n = 1").await.unwrap();
    assert_eq!(verify_unchanged(&to, DATABASE).await, Err(UpgradeError::Changed));
    transfer(&source, &to).copy(step(2)).await.expect_err("clients have written since");
    assert_eq!(new.ask(rows).await, Ok(vec![(50, 99)]));

    unfence(&from, DATABASE, step(4)).await.unwrap();
    fence(&from, DATABASE, step(1)).await.expect_err("it is an earlier step");
    assert_eq!(old.ask(rows).await, Ok(vec![(50, 50)]));
    for home in [&from, &to] {
        assert!(log_in(home, "web", DATABASE).await.is_some());
        for (user, database) in [("anon", DATABASE), ("web", "postgres"), ("web", "template1")] {
            assert!(log_in(home, user, database).await.is_none(), "{user} in {database}");
        }
    }
}
