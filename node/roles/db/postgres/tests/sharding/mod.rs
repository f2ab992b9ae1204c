//! The parts of sharding that need no Citus: endpoints between two groups, refusals and advice.

use std::future::pending;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rung_api::{StatementFate, TableSpread, TableSpreadRequest};
use rung_postgres::citus::{Endpoint, Login, Route, Router, Schema, Session, advise};
use rung_postgres::{Home, connect_as_app};
use rung_runtime::Task;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, NoTls};

use crate::lab::Lab;

const DATABASE: &str = "my-app";

struct ToWorker {
    worker: Home,
    failover: watch::Sender<()>,
    /// If false, the endpoint must confirm each request with its own server.
    is_primary: bool,
}

impl Router for ToWorker {
    fn connect(&self, _: u32, login: Login) -> BoxFuture<'_, io::Result<Route>> {
        Box::pin(async move {
            let server = Box::new(match login {
                Login::App => connect_as_app(&self.worker.socket()).await?,
                Login::Superuser => UnixStream::connect(self.worker.socket()).await?,
            });
            let mut failover = self.failover.subscribe();
            let lost = Box::pin(async move { drop(failover.changed().await) });
            Ok(Route { server, lease: None, draining: Box::pin(pending()), lost })
        })
    }

    fn is_primary(&self) -> bool {
        self.is_primary
    }
}

fn serve(home: Home, router: ToWorker) -> Task<()> {
    let (database, router) = (DATABASE.to_owned(), Arc::new(router));
    let endpoint = Endpoint { home, database, shard: 1, router, barrier: Arc::default() };
    let listener = endpoint.listen().unwrap();
    rung_runtime::spawn(async move {
        let mut connections = Vec::new();
        while let Ok((client, _)) = listener.accept().await {
            connections.push(rung_runtime::spawn(Box::pin(endpoint.clone().serve(client))));
        }
    })
}

async fn log_in(home: &Home, user: &str, database: &str) -> Result<(Client, Task<()>), Error> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(home.path().join("link")).port(6001).user(user).dbname(database);
    let (client, connection) = config.connect(NoTls).await?;
    Ok((client, rung_runtime::spawn(async { drop(connection.await) })))
}

/// A deferred trigger reports the settings under which the transaction would be prepared.
async fn check_settings_of_a_prepare(app: &Client) {
    let transaction = "BEGIN; SET LOCAL synchronous_commit = off; SET client_min_messages = error;
        CREATE FUNCTION report() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            RAISE '% %', current_setting('synchronous_commit'), current_setting('client_min_messages');
        END $$;
        CREATE CONSTRAINT TRIGGER report AFTER DELETE ON t INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION report();
        DELETE FROM t";
    app.batch_execute(transaction).await.unwrap();
    let error = app.batch_execute("PREPARE TRANSACTION 'citus_0'").await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().message(), "on notice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_admits_only_its_database_and_only_from_a_primary() {
    let (coordinator, worker) = (Lab::found().await, Lab::found().await);
    worker.ask("CREATE TABLE t (a int, b int)").await.unwrap();
    let (home, failover) = (coordinator.home(1), watch::Sender::new(()));
    let router = ToWorker { worker: worker.home(1), failover: failover.clone(), is_primary: false };
    let _endpoint = serve(home.clone(), router);
    for (user, database) in [("other", "other"), ("other", DATABASE), ("rung_node", "postgres")] {
        let error = log_in(&home, user, database).await.unwrap_err();
        assert_eq!(error.as_db_error().unwrap().message(), "shard 1: permission denied");
    }
    let (app, _connection) = log_in(&home, DATABASE, DATABASE).await.unwrap();
    app.batch_execute("INSERT INTO t VALUES (1, 1)").await.unwrap();
    check_settings_of_a_prepare(&app).await;
    failover.send_replace(());
    assert!(app.batch_execute("SELECT pg_sleep(60)").await.is_err());

    let (superuser, _connection) = log_in(&home, "rung_node", DATABASE).await.unwrap();
    superuser.batch_execute("INSERT INTO t VALUES (2, 2)").await.unwrap();
    coordinator.stop_copy(1);
    assert!(superuser.batch_execute("INSERT INTO t VALUES (3, 3)").await.is_err());
    assert_eq!(worker.ask("SELECT * FROM t ORDER BY a").await.unwrap(), [(1, 1), (2, 2)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_phase_waits_until_a_majority_has_the_decision() {
    let mut lab = Lab::found().await;
    let failover = watch::Sender::new(());
    let _endpoint =
        serve(lab.home(1), ToWorker { worker: lab.home(1), failover, is_primary: true });
    lab.join(2).await;
    let (app, _connection) = log_in(&lab.home(1), DATABASE, DATABASE).await.unwrap();
    lab.stop_copy(2);
    while !lab.ask_server(1, "SELECT 1, 0 FROM pg_stat_replication").await.is_empty() {}
    app.batch_execute("SELECT 1").await.unwrap();
    let mut commit = Box::pin(app.batch_execute("COMMIT PREPARED 'citus_0'"));
    let waiting = "SELECT 1, 0 FROM pg_stat_activity \
                   WHERE wait_event = 'SyncRep' AND query LIKE '%endpoint%'";
    let is_held = async { while lab.ask_server(1, waiting).await.is_empty() {} };
    tokio::select! {
        result = &mut commit => panic!("it was forwarded without a majority: {result:?}"),
        () = is_held => {}
    }
    lab.stop_copy(1);
    // The server would have responded that no such transaction exists.
    assert_ne!(commit.await.unwrap_err().code(), Some(&SqlState::UNDEFINED_OBJECT));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_table_is_accepted_after_the_suggested_migration() {
    let lab = Lab::found().await;
    let server = Box::new(connect_as_app(&lab.home(1).socket()).await.unwrap());
    let app = Session::open(server, DATABASE, Login::App).await.unwrap();
    let tables = "CREATE TABLE customers (id bigint PRIMARY KEY, email text);
        CREATE UNIQUE INDEX ON customers (lower(email));
        CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
            customer_id int REFERENCES customers);
        CREATE TABLE notes (order_id int REFERENCES orders)";
    app.rows(tables).await.unwrap();
    let spread = TableSpread::Key("customer_id".to_owned());
    let request = TableSpreadRequest { table: "orders".to_owned(), spread };

    let calls = [
        (r#"SELECT * FROM "orders" WHERE "orders"."customer_id" = $1"#, 50),
        ("SELECT * FROM customers WHERE id=$1", 20),
        ("UPDATE orders SET customer_id = $1 WHERE id = $2", 30),
    ];
    let calls = calls.map(|(text, calls)| (text.to_owned(), calls)).into();
    let best = advise(&Schema::read(&app).await.unwrap(), &calls).remove(0);
    assert!(best.tables.contains(&request) && best.obstacle.is_some(), "{best:?}");
    assert_eq!(best.calls(StatementFate::OneShard), 70);

    let refusal = app.plan_table(&request).await.unwrap_err();
    assert_eq!(refusal.why.split("; ").count(), 4, "{refusal}");
    app.rows(refusal.next.strip_prefix("migrate first: ").unwrap()).await.unwrap();
    assert_eq!(app.plan_table(&request).await.unwrap().tables, ["customers", "orders"]);
    for (change, reason) in [
        (
            "CREATE TABLE c (id int PRIMARY KEY); ALTER TABLE orders ADD c int REFERENCES c",
            "not on every shard",
        ),
        ("CREATE DOMAIN d AS text CHECK (pg_read_file(VALUE) > '')", "as the superuser"),
    ] {
        app.rows(&format!("BEGIN; {change}")).await.unwrap();
        let refusal = app.plan_table(&request).await.unwrap_err();
        assert!(refusal.why.contains(reason), "{refusal}");
        app.rows("ROLLBACK").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_is_dropped_while_the_schema_is_read_is_omitted() {
    let lab = Lab::found().await;
    let open = async || {
        let server = Box::new(connect_as_app(&lab.home(1).socket()).await.unwrap());
        Session::open(server, DATABASE, Login::App).await.unwrap()
    };
    let (reader, other) = (open().await, open().await);
    other.rows("CREATE TABLE kept (id int UNIQUE); CREATE TABLE gone (id int)").await.unwrap();
    other.rows("CREATE UNIQUE INDEX ON gone (id)").await.unwrap();
    // The snapshot keeps the table in the catalog, as that of a running query does.
    reader.rows("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    other.rows("DROP TABLE gone").await.unwrap();
    let tables = Schema::read(&reader).await.unwrap().distributions();
    let has = |name| tables.iter().any(|it| it.table == name);
    assert!(has("kept") && !has("gone"), "{tables:?}");
}
