//! Transaction pooling from the doctor's suggestion to a failover.

use rung_tests::app::Hello;
use rung_tests::check::rows;
use rung_tests::cluster::SOON;
use rung_tests::sql::SqlClient;
use rung_tests::workload::{Mix, Workload, make_tables, on_door, read_rows};
use rung_tests::{Cluster, eventually};

const APP: &str = "hello";
/// On three nodes, these are more clients than the server accepts.
const MIX: Mix = Mix { writers: 7, is_rung: false, ..Mix::WRITERS };

// test: slice
#[test]
fn pooling_serves_more_clients_than_the_server_through_a_promotion_and_a_failover() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let app = Hello { instances: 1, web: "[db]\nengine = 'postgres'", ..Hello::default() };
    cluster.deploy_hello(&app);
    cluster.wait_serving(APP, 2);
    cluster.ctl(&["db", "set", APP, "max_connections=20"]).expect(0);
    let nodes = cluster.running();
    let doors: Vec<_> = nodes.iter().map(|node| cluster.doors(node, APP)).collect();
    make_tables(&doors[0].write, &MIX);
    let load = Workload::start(&doors, MIX);
    eventually("doctor suggests pooling", SOON, || {
        cluster.ctl(&["doctor"]).stdout.contains("pool = \"transaction\"")
    });
    let web = "[db]\nengine = 'postgres'\npool = 'transaction'\npool_size = 2";
    load.stop();
    cluster.deploy_hello(&Hello { web, ..app });
    on_door(&doors[0].write, async |client| client.rows("TRUNCATE numbered").await).unwrap();

    let load = Workload::start(&doors, MIX);
    load.go_on_for(200);
    assert_eq!(load.longest_stall(0, load.now()).1, 0, "clients were refused");
    let primary = cluster.primary(APP, &[]);
    let next = nodes.iter().find(|node| **node != primary).unwrap();
    cluster.ctl(&["promote", next]).expect(0);
    load.go_on_for(100);
    cluster.wait_serving(APP, 2);
    cluster.kill(next);
    load.next_acknowledged(load.now());
    let (records, survivor) = (load.stop().rows, cluster.doors(&primary, APP));
    assert_eq!(rows::check(&records, &read_rows(&survivor.write).unwrap()).faults, []);
    for doors in doors.iter().filter(|doors| doors.write.node != *next) {
        assert!(read_rows(&doors.read).unwrap().len() >= 200);
    }
}

// test: slice
#[test]
fn a_busy_node_gets_the_sessions_that_the_others_do_not_use() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let web = "[db]\nengine = 'postgres'\npool = 'transaction'";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    cluster.wait_serving(APP, 2);
    cluster.ctl(&["db", "set", APP, "max_connections=48"]).expect(0);
    // An equal share is 12. The second node needs some of the first one's idle sessions.
    for (node, transactions) in [("n1", 32), ("n2", 16)] {
        let door = cluster.doors(node, APP).write;
        let opened = on_door(&door, async |_| {
            let mut clients =
                Vec::from_iter((0..transactions).map(|_| SqlClient::new(door.clone())));
            for statement in ["BEGIN; SELECT 1", "COMMIT"] {
                for client in &mut clients {
                    client.rows(statement).await?;
                }
            }
            Ok(())
        });
        opened.unwrap();
    }
}
