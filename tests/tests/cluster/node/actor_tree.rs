//! Compares the supervision tree in `ARCHITECTURE.md` with that of a running node.

use std::collections::BTreeSet;
use std::net::TcpListener;

use rung_api::Top;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually};

/// Documented actors that run only during an operation, or with a feature that this test omits.
const CONDITIONAL: [&str; 10] = [
    "cluster-restore",
    "role:db/db-backlogs/backlog:",
    "role:db/postgres/replica:/endpoints",
    "role:db/shards/rebalance:",
    "role:redis/redis-backlogs/backlog:",
    "role:web/instances/run:",
    "role:web/volumes/PHASE:",
    "role:web/volumes/space",
    "role:web/volumes/uploader:",
    "seed",
];

/// A path without the names of resources: `storage/replica:shop` becomes `storage/replica:`.
fn kind(path: &str) -> String {
    let names = path.split('/').map(|name| match name.find(':') {
        Some(colon) if !name.starts_with("role:") => &name[..=colon],
        _ => name,
    });
    names.collect::<Vec<_>>().join("/")
}

/// In a line of the diagram, `a ── b, c` is a parent with two children. Two spaces start a remark.
fn documented() -> BTreeSet<String> {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../ARCHITECTURE.md");
    let page = std::fs::read_to_string(page).expect("the page");
    let (_, diagram) = page.split_once("```text\nnode\n").expect("the diagram");
    let (mut paths, mut ancestors) = (BTreeSet::new(), Vec::<String>::new());
    for line in diagram.lines().take_while(|line| *line != "```") {
        let (indent, entry) = line.split_once("── ").expect("a branch");
        ancestors.truncate(indent.chars().count() / 4);
        for siblings in entry.split("  ").next().expect("names").split(" ── ") {
            paths.extend(siblings.split(", ").map(|name| kind(&(ancestors.concat() + name))));
            ancestors.push(format!("{siblings}/"));
        }
    }
    paths
}

// test: ci
#[test]
fn the_documented_tree_matches_a_running_node() {
    let collector = TcpListener::bind("127.0.0.1:0").expect("a port");
    let otlp = format!("--otlp-endpoint=http://{}", collector.local_addr().expect("an address"));
    let mut cluster = Cluster::empty(Cluster::builder().nodes(1));
    let ip = cluster.ip("n1").to_string();
    cluster.spawn("n1", &["--name", "n1", "--bind", &ip, &format!("--admin={ip}:7443"), &otlp]);
    eventually("n1 responds", SOON, || cluster.status_of("n1").is_some());
    cluster.wait_settled();
    let web = "\n[queue]\n[cache]\n[cdn]\n[files]\n[redis]";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    cluster.ctl(&["scale", "cdn", "1"]).expect(0);
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    for (engine, database) in [("embedded", "ledger"), ("postgres", "shop")] {
        cluster.create_database_on(engine, database, 0);
        std::fs::create_dir(path(database)).expect("a directory");
        cluster.ctl(&["db", "archive", database, "--to", &path(database)]).expect(0);
    }
    cluster.ctl(&["backup", "setup", &path("target"), "--key-out", &path("key")]).expect(0);
    cluster.ctl(&["log-drain", "add", "vendor", "--otlp", &format!("http://{ip}:9")]).expect(0);

    let documented = documented();
    let mut unseen = documented.clone();
    for path in CONDITIONAL {
        assert!(unseen.remove(path), "ARCHITECTURE.md lacks {path}");
    }
    eventually("every documented actor has run", SOON, || {
        let top = cluster.ctl(&["top", "-o", "json"]).expect(0);
        let top: Top = serde_json::from_str(&top.stdout).expect("JSON");
        let running: BTreeSet<String> =
            top.nodes[0].actors.iter().map(|it| kind(&it.path)).collect();
        let undocumented = &running - &documented;
        assert!(undocumented.is_empty(), "ARCHITECTURE.md lacks {undocumented:?}");
        unseen.retain(|path| !running.contains(path));
        println!("documented, but not running: {unseen:?}");
        unseen.is_empty()
    });
}
