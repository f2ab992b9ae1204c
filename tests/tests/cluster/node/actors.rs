//! Every kind of actor crashes in turn on a cluster under load.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Command;

use rung_api::Top;
use rung_proto::ActorStatus;
use rung_tests::app::Hello;
use rung_tests::check::rows;
use rung_tests::cluster::SOON;
use rung_tests::jobs::JobLoad;
use rung_tests::workload::{Doors, Mix, Workload, make_tables, read_latest_rows};
use rung_tests::{Cluster, eventually, http, run, until};

const APP: &str = "hello";
const EMBEDDED: &str = "ledger";
const POSTGRES: &str = "shop";
const MANIFEST: &str =
    "\n[queue]\n[cache]\n[cdn]\n[files]\n[redis]\n[worker.idle]\ncommand = \"sleep 3600\"";

/// Kinds that must be in the tree. Whatever else is found there is crashed too.
const REQUIRED: [&str; 21] = [
    "archiver",
    "autoscaler",
    "broker",
    "bucket",
    "catalog-uploader",
    "cdn-routes",
    "certificates",
    "coordinator",
    "instance",
    "keyspace",
    "leader",
    "leader-requests",
    "lease",
    "membership",
    "replica",
    "role",
    "s3",
    "slots",
    "soft-state",
    "trial-restore",
    "uploader",
];

fn trees(cluster: &Cluster) -> BTreeMap<String, Vec<ActorStatus>> {
    let top = cluster.ctl(&["top", "-o", "json"]).expect(0);
    let top: Top = serde_json::from_str(&top.stdout).expect("JSON");
    top.nodes.into_iter().map(|node| (node.name, node.actors)).collect()
}

/// A path without the numbers that distinguish the actors of one kind.
fn kind(actor: &ActorStatus) -> String {
    actor.path.replace(|character: char| character.is_ascii_digit(), "")
}

/// The node on which a crash of this kind does the most damage.
fn leading_node(cluster: &Cluster, kind: &str) -> Option<String> {
    if kind.starts_with("role:control") {
        Some(cluster.leader())
    } else if kind.contains(EMBEDDED) {
        Some(cluster.primary(EMBEDDED, &[]))
    } else if kind.starts_with("role:db") {
        Some(cluster.primary(POSTGRES, &[]))
    } else if kind.contains("queue") {
        Some(cluster.queue_leader(APP, &[]))
    } else {
        None
    }
}

/// Crashes one actor of the kind and waits for its restart. Returns its node.
fn crash(cluster: &Cluster, wanted: &str) -> String {
    let preferred = leading_node(cluster, wanted);
    let (node, actor) = until(&format!("{wanted} runs"), SOON, || {
        let all = trees(cluster).into_iter().flat_map(|(node, actors)| {
            actors.into_iter().filter(|it| kind(it) == wanted).map(move |it| (node.clone(), it))
        });
        let (node, actor) = all.min_by_key(|(node, _)| Some(node) != preferred.as_ref())?;
        println!("crashing {} on {node}", actor.path);
        let crashed = cluster.ctl(&["chaos", "crash", &node, &actor.path]);
        // After a failover, the actor may have stopped since it was listed.
        if crashed.code == 5 && crashed.says("no actor was crashed") {
            return None;
        }
        crashed.expect(0);
        Some((node, actor))
    });
    let has_restarted = until(&format!("{} restarts on {node}", actor.path), SOON, || {
        match trees(cluster).get(&node)?.iter().find(|it| it.path == actor.path) {
            Some(it) => (it.restarts > actor.restarts).then_some(true),
            // An instance that was draining may exit before it handles the crash.
            None => actor.name.starts_with("instance:").then_some(false),
        }
    });
    if has_restarted { node } else { crash(cluster, wanted) }
}

fn panics(cluster: &Cluster, node: &str) -> usize {
    let admin = SocketAddr::from((cluster.ip(node), 7401));
    let metrics = http::get(admin, &admin.to_string(), "/metrics").expect("metrics").text();
    let count = metrics.lines().find_map(|line| line.strip_prefix("rung_panics_total "));
    count.expect("the counter").parse().expect("a number")
}

fn cache_accepts_writes(url: &str) -> bool {
    let mut set = Command::new("redis-cli");
    set.args(["--no-auth-warning", "-u", url, "SET", "key", "value"]);
    run(&mut set, SOON).stdout.trim() == "OK"
}

// test: slice, slow
#[test]
fn every_kind_of_actor_is_restarted_after_a_crash_and_no_acknowledged_write_is_lost() {
    let mut cluster = Cluster::builder().nodes(3).argument("--simulate-links").start();
    cluster.deploy_hello(&Hello { web: MANIFEST, ..Hello::default() });
    cluster.create_database_on("embedded", EMBEDDED, 2);
    cluster.create_database_on("postgres", POSTGRES, 2);
    cluster.ctl(&["scale", "cdn", "1"]).expect(0);
    for database in [EMBEDDED, POSTGRES] {
        // First, because commits wait behind the WAL that base backups write.
        make_tables(&cluster.doors("n1", database).write, &Mix::WRITERS);
        let archive = cluster.dir().join(database);
        std::fs::create_dir(&archive).expect("a directory");
        cluster.ctl(&["db", "archive", database, "--to", archive.to_str().unwrap()]).expect(0);
    }
    let [target, key] =
        ["target", "key"].map(|name| cluster.dir().join(name).display().to_string());
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    let nodes = cluster.running();
    let databases = [(EMBEDDED, true), (POSTGRES, false)].map(|(database, is_rung)| {
        let mix = Mix { writers: 1, is_rung, pause: Mix::ALL.pause, ..Mix::WRITERS };
        let doors: Vec<Doors> = nodes.iter().map(|node| cluster.doors(node, database)).collect();
        (Workload::start(&doors, mix), doors)
    });
    let queues: Vec<String> = nodes.iter().map(|node| cluster.queue_url(node, APP)).collect();
    let jobs = JobLoad::start(&queues);
    let cache = cluster.cache_url("n1", APP);
    let everything_serves = || {
        databases.iter().for_each(|(writes, _)| writes.go_on_for(5));
        jobs.go_on_for(5);
        eventually("the cache accepts writes", SOON, || cache_accepts_writes(&cache));
        let () = crate::durable_redis::call(&cluster, "n1", APP, redis::cmd("INCR").arg("n"));
        eventually("the site responds", SOON, || {
            http::get(cluster.http("n1"), "hello.test", "/").is_ok_and(|page| page.status == 200)
        });
    };
    everything_serves();

    let actors = until("all required kinds run", SOON, || {
        let actors: Vec<ActorStatus> = trees(&cluster).into_values().flatten().collect();
        let runs = |kind| actors.iter().any(|actor| actor.name.split(':').next() == Some(kind));
        REQUIRED.into_iter().all(runs).then_some(actors)
    });
    cluster.ctl(&["chaos", "crash", "n2", "nobody"]).expect(5).saying("ctl top");
    let kinds: BTreeSet<String> = actors.iter().map(kind).collect();
    let mut crashes: BTreeMap<String, usize> = BTreeMap::new();
    for kind in kinds.iter().rev() {
        *crashes.entry(crash(&cluster, kind)).or_default() += 1;
        everything_serves();
    }

    for node in &nodes {
        let injected = crashes.get(node).copied().unwrap_or(0);
        assert_eq!(panics(&cluster, node), injected, "no other panic follows on {node}");
    }
    // The control plane still carries out operations, and all replicas are back.
    cluster.ctl(&["scale", "web", "3"]).expect(0);
    cluster.wait_healthy(APP, 3);
    cluster.wait_serving(EMBEDDED, 2);
    cluster.wait_serving(POSTGRES, 2);
    cluster.ctl(&["files", "cp", &key, &format!("{APP}:key")]).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);
    jobs.end().expect_sound();
    for (writes, doors) in databases {
        let attempted = writes.stop().rows;
        let verdict =
            rows::check(&attempted, &read_latest_rows(&doors[0].write).expect("the rows"));
        println!("{verdict}");
        assert_eq!(verdict.faults, []);
    }
    println!("{} kinds of actors crashed", kinds.len());
}
