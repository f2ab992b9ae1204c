//! The copy of an import, reached through a node that does not know of the import.

use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres_protocol::message::frontend;
use rung_postgres::Lease;
use rung_postgres_proxy::{PostgresPlace, PostgresPlaces};
use rung_proto::{GroupId, NodeId};

use crate::client::Client;
use crate::cluster::{Cluster, PASSWORD};
use crate::postgres::Postgres;

#[test]
fn the_primary_locks_out_writers_that_another_node_admits() {
    let postgres = Postgres::start();
    postgres.client("postgres").run("CREATE DATABASE app");
    let mut admin = postgres.client("app");
    admin.run(rung_postgres::INSTALL_SCHEMA_VERSION);
    let cluster = Cluster::start(2, 1, |config| {
        config.limits.startup = Duration::from_secs(8);
        config.limits.primary_wait = Duration::from_secs(1);
    });
    let (primary, stale) = (&cluster.nodes[0], &cluster.nodes[1]);
    let lease = Arc::new(Lease::default());
    lease.extend(Instant::now() + Duration::from_secs(3600));
    for node in &cluster.nodes {
        let is_primary = node.id == primary.id;
        let place = PostgresPlace {
            sharded: false,
            group: GroupId(1),
            node: Some(NodeId(1)),
            socket: is_primary.then(|| postgres.socket()),
            term: 1,
            serves: is_primary,
            lease: is_primary.then(|| Arc::clone(&lease)),
            problem: None,
            reads_at: None,
            copy: None,
            follows: None,
            read_targets: None,
        };
        node.postgres.send_replace(Arc::new(PostgresPlaces::from([("app".to_owned(), place)])));
    }
    let admit_only = |login: &str| {
        primary.server().port.set_imports([("app".to_owned(), vec![login.to_owned()])].into());
    };
    let mut earlier = stale.client();
    earlier.run("CREATE TABLE orders (id int)");

    admit_only("reports");
    earlier.write(|out| frontend::query("INSERT INTO orders VALUES (1)", out).unwrap());
    assert_eq!(earlier.next().map(|reply| reply.kind), Some(b'E'));
    assert!(Client::connect(stale.server().address(), "app", PASSWORD, &[]).is_err());
    assert_eq!(admin.value("SELECT count(*) FROM orders"), "0");

    admit_only("app");
    assert_eq!(stale.client().value("SELECT count(*) FROM orders"), "0");
}
