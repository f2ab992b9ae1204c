//! Data centers that are lost, or further away than they were.

use rung_api::NodeState;
use rung_tests::cluster::SOON;
use rung_tests::workload::{Mix, make_tables, on_door, read_rows};
use rung_tests::{Cluster, eventually};

const DATABASE: &str = "orders";

// test: slice
#[test]
fn a_data_center_that_had_the_majorities_is_given_up_with_the_operators_word() {
    let mut cluster = Cluster::builder().nodes(3).dcs(&["east", "east", "west"]).start();
    cluster.create_database(DATABASE, 2);
    let door = cluster.doors("n3", DATABASE).write;
    make_tables(&door, &Mix::WRITERS);
    let write = |number: u64| {
        let row = format!("INSERT INTO numbered (writer, number, part) VALUES (1, {number}, 0)");
        on_door(&door, async |client| client.rows(&row).await)
    };
    write(1).expect("a row");
    cluster.wait_level(DATABASE);
    cluster.ctl_of("n3", &["can-lose", "west"]).expect(0).saying("without n3");
    cluster.ctl_of("n3", &["can-lose", "east"]).expect(1).saying("of 3 control voters, n3");
    cluster.ctl_of("n3", &["dc", "ls"]).expect(0).saying("no: the control group");

    cluster.kill_all(&["n1".to_owned(), "n2".to_owned()]);
    let seen = |cluster: &Cluster, name: &str| {
        let status = cluster.status_of("n3").expect("n3 answers");
        status.nodes.into_iter().find(|node| node.name == name).expect("a member")
    };
    for node in ["n1", "n2"] {
        eventually("they are down", SOON, || seen(&cluster, node).state == NodeState::Down);
    }
    let refused = cluster.ctl_of("n3", &["failover", "east"]).expect(5);
    refused.saying("--accept-data-loss --confirm-fenced");
    let flags = ["failover", "east", "--accept-data-loss", "--confirm-fenced"];
    cluster.ctl_of("n3", &flags).expect(0);
    write(2).expect("a row");
    assert_eq!(read_rows(&door).expect("the rows").len(), 2);

    // What comes back follows the new generation, and takes no work before it may.
    cluster.restart("n1");
    eventually("n1 is a member that has nothing", SOON, || {
        let node = seen(&cluster, "n1");
        node.state == NodeState::Alive && node.draining && node.roles.is_empty()
    });
}

// test: slice
#[test]
fn links_are_cut_on_purpose_for_a_time_and_only_where_that_is_allowed() {
    let allowed = Cluster::builder().nodes(2).dcs(&["east", "west"]).argument("--simulate-links");
    let cluster = allowed.start();
    let cut = ["chaos", "link", "east", "west", "--cut", "--for", "5s"];
    cluster.ctl(&cut).expect(0).saying("applied on");
    cluster.wait_state("n2", NodeState::Down);
    cluster.wait_state("n2", NodeState::Alive);
    drop(cluster);

    let cluster = Cluster::builder().nodes(2).dcs(&["east", "west"]).start();
    cluster.ctl(&cut).expect(5).saying("--simulate-links");
}
