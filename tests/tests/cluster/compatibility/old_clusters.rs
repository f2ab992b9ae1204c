//! Clusters that are too old for an upgrade node by node, and the boundary to those that are not.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rung_api::NodeState;
use rung_proto::format::{FORMAT, HOLD_FILE, OLDEST_LIVE};
use rung_tests::cluster::{SOON, binaries};
use rung_tests::{Cluster, eventually, run};

use super::upgrades::{LATEST, programs, released};

/// The newest release whose format is below [`OLDEST_LIVE`].
const OLD: &str = "a49e54a";
const OLD_FORMAT: u32 = 20;
const DATABASE: &str = "orders";

/// Starts nodes of a release, with a database that has the row 1 on each. Also returns the folder
/// of the release's programs.
fn start(commit: &str, nodes: u8) -> Option<(Cluster, PathBuf)> {
    let released = released(commit)?;
    let mut cluster = Cluster::empty(Cluster::builder().nodes(nodes));
    let old = cluster.new_folder();
    fs::create_dir(&old).unwrap();
    programs(&released, &old);
    cluster.install(&old);
    cluster.found();
    cluster.make_token(3);
    (2..=nodes).for_each(|number| cluster.join(number));
    cluster.wait_settled();
    cluster.create_database(DATABASE, usize::from(nodes) - 1);
    sql(&cluster, "n1", "CREATE TABLE IF NOT EXISTS items (id int PRIMARY KEY)");
    insert(&cluster, "n1", 1);
    for node in cluster.running() {
        assert_eq!(rows(&cluster, &node), "1");
        eventually("the node has stored the format", SOON, || format_of(&cluster, &node) > 1);
    }
    Some((cluster, old))
}

/// Repeats an idempotent statement until the database has a primary.
#[track_caller]
fn sql(cluster: &Cluster, node: &str, query: &str) -> String {
    let url = cluster.url(node, DATABASE);
    rung_tests::until(query, SOON, || {
        let result = run(Command::new("psql").args(["-XAtq", "-c", query, &url]), SOON);
        (result.code == 0).then(|| result.stdout.trim().replace('\n', " "))
    })
}

#[track_caller]
fn insert(cluster: &Cluster, node: &str, id: u32) {
    sql(cluster, node, &format!("INSERT INTO items VALUES ({id}) ON CONFLICT DO NOTHING"));
}

#[track_caller]
fn rows(cluster: &Cluster, node: &str) -> String {
    sql(cluster, node, "SELECT id FROM items ORDER BY id")
}

fn format_of(cluster: &Cluster, node: &str) -> u32 {
    fs::read_to_string(cluster.data(node).join("format")).unwrap().trim().parse().unwrap()
}

fn restart_with(cluster: &mut Cluster, node: &str, programs: &Path) {
    assert_eq!(cluster.stop(node), Some(0));
    cluster.install(programs);
    cluster.restart(node);
}

#[track_caller]
fn wait_for_raise(cluster: &Cluster) {
    let event = format!("raised the cluster format to {FORMAT}");
    eventually("the format is raised", SOON, || cluster.ctl(&["events"]).says(&event));
}

/// Stops all nodes, and starts only n1 and n2 with the new programs.
fn upgrade_majority(cluster: &mut Cluster) {
    cluster.kill("n3");
    for node in ["n2", "n1"] {
        assert_eq!(cluster.stop(node), Some(0));
    }
    cluster.install(&binaries());
    cluster.restart("n1");
    cluster.restart("n2");
    wait_for_raise(cluster);
}

// test: long
#[test]
fn two_of_three_nodes_raise_the_format_and_accept_changes() {
    let Some((mut cluster, _)) = start(OLD, 3) else { return };
    upgrade_majority(&mut cluster);
    insert(&cluster, "n2", 2);
    assert_eq!(rows(&cluster, "n1"), "1 2");
    cluster.ctl(&["node", "rm", "n3"]).expect(0);
    cluster.ctl(&["db", "create", "reports"]).expect(0);
}

// test: slice
#[test]
fn a_node_that_returns_with_its_old_binary_is_refused_until_it_is_upgraded() {
    let Some((mut cluster, old)) = start(OLD, 3) else { return };
    upgrade_majority(&mut cluster);
    insert(&cluster, "n1", 2);

    cluster.install(&old);
    cluster.restart("n3");
    eventually("n3 is refused", SOON, || {
        let log = |node| fs::read_to_string(cluster.log(node)).unwrap();
        ["n1", "n2"].map(log).concat().contains("upgrade the node with the older version")
    });
    let refused = cluster.ctl_of("n3", &["db", "create", "reports"]).expect(6);
    refused.saying("no-quorum");
    assert!(!cluster.ctl_of("n3", &["events"]).says("raised the cluster format"));
    assert_eq!(format_of(&cluster, "n3"), OLD_FORMAT);
    cluster.install(&binaries());
    assert_ne!(cluster.node("n3").state, NodeState::Alive);
    insert(&cluster, "n1", 3);

    restart_with(&mut cluster, "n3", &binaries());
    cluster.wait_settled();
    cluster.wait_serving(DATABASE, 2);
    cluster.kill("n2");
    insert(&cluster, "n3", 4);
    assert_eq!(rows(&cluster, "n3"), "1 2 3 4");
}

// test: slice
#[test]
fn a_node_that_is_replaced_alone_refuses_to_start_and_goes_back() {
    let Some((mut cluster, old)) = start(OLD, 3) else { return };
    assert_eq!(cluster.stop("n3"), Some(0));
    cluster.install(&binaries());
    let data = cluster.data("n3");
    let arguments = ["--data", data.to_str().unwrap()];
    let checksums = || {
        let script = "find . -type f -print0 | sort -z | xargs -0 cksum";
        run(Command::new("sh").args(["-c", script]).current_dir(&data), SOON).expect(0).stdout
    };
    let before = checksums();

    let refused = cluster.refused(&arguments).expect(5).saying("still runs on n1, n2");
    refused.saying("nothing was changed").saying("stop every node");
    fs::write(data.join(HOLD_FILE), "").unwrap();
    cluster.refused(&arguments).expect(5).saying("cannot be held").saying("copy the data");
    fs::remove_file(data.join(HOLD_FILE)).unwrap();
    assert_eq!(checksums(), before);

    cluster.install(&old);
    cluster.restart("n3");
    cluster.wait_settled();
    insert(&cluster, "n3", 2);
    assert_eq!(rows(&cluster, "n1"), "1 2");
}

// test: slice
#[test]
fn ctl_upgrade_is_refused_before_any_restart() {
    let Some((cluster, _)) = start(OLD, 1) else { return };
    let binary = cluster.dir().join("new");
    run(Command::new("strip").arg("-o").arg(&binary).arg(binaries().join("rungd")), SOON).expect(0);
    let checksum = run(Command::new("sha256sum").arg(&binary), SOON).expect(0).stdout;
    let arguments = ["upgrade", "--allow-downtime", "--sha256", &checksum[..64], "--to"];
    let refused = run(cluster.ctl_command("n1", &arguments).arg(binary), 4 * SOON).expect(1);
    refused.saying("finish an upgrade to 0.8 first").saying("nothing was changed");
    assert!(!fs::read_to_string(cluster.log("n1")).unwrap().contains(r#""message":"stopping""#));
    assert_eq!(format_of(&cluster, "n1"), OLD_FORMAT);
    assert_eq!(rows(&cluster, "n1"), "1");
}

// test: slice
#[test]
fn a_new_node_that_joins_an_old_cluster_exits() {
    let Some((cluster, old)) = start(OLD, 1) else { return };
    cluster.install(&binaries());
    let (data, options) = (cluster.data("n2"), cluster.join_arguments(2));
    let mut arguments = vec!["--data", data.to_str().unwrap()];
    arguments.extend(options.iter().map(String::as_str));
    cluster.refused(&arguments).expect(1).saying("too old").saying("ctl node rm n2");

    cluster.install(&old);
    cluster.wait_state("n2", NodeState::Down);
    cluster.ctl(&["node", "rm", "n2"]).expect(0);
    insert(&cluster, "n1", 2);
    assert_eq!(format_of(&cluster, "n1"), OLD_FORMAT);
}

// test: slice
#[test]
fn new_nodes_join_a_cluster_that_holds_the_format_of_the_last_release() {
    let Some((mut cluster, old)) = start(LATEST, 1) else { return };
    let hold = cluster.data("n1").join(HOLD_FILE);
    fs::write(&hold, "").unwrap();
    // n2 joins through the last release, and n3 through this one.
    cluster.install(&binaries());
    cluster.join(2);
    cluster.wait_settled();
    restart_with(&mut cluster, "n1", &binaries());
    cluster.join(3);
    cluster.wait_settled();
    eventually("n1 holds the format", SOON, || {
        cluster.ctl(&["status"]).says("n1 holds the format")
    });
    assert_eq!(["n1", "n2", "n3"].map(|node| format_of(&cluster, node)), [OLDEST_LIVE; 3]);

    restart_with(&mut cluster, "n3", &old);
    cluster.wait_settled();
    insert(&cluster, "n3", 2);
    restart_with(&mut cluster, "n3", &binaries());
    fs::remove_file(hold).unwrap();
    wait_for_raise(&cluster);
    assert_eq!(rows(&cluster, "n2"), "1 2");
}

// test: slice
#[test]
fn the_only_surviving_directory_is_recovered() {
    let Some((mut cluster, _)) = start(OLD, 3) else { return };
    cluster.wait_level(DATABASE);
    cluster.kill_all(&cluster.running());
    cluster.install(&binaries());
    cluster.restart("n1");
    cluster.ctl(&["db", "create", "reports"]).expect(6).saying("no-quorum");

    for node in ["n2", "n3"] {
        cluster.wait_state(node, NodeState::Down);
    }
    cluster.ctl(&["recover", "--all", "--accept-data-loss", "--confirm-fenced"]).expect(0);
    wait_for_raise(&cluster);
    insert(&cluster, "n1", 2);
    assert_eq!(rows(&cluster, "n1"), "1 2");
}
