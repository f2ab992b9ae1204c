//! The life of a request: from the name server to the database, and to the worker that finishes
//! what it began.

use std::collections::BTreeSet;
use std::process::Command;

use rung_api::{DatabaseShard, TraceStep};
use rung_proto::Role;
use rung_tests::cluster::SOON;
use rung_tests::photos::Visitor;
use rung_tests::{Cluster, run, until};
use serde_json::Value;

fn steps(told: &Value) -> Vec<TraceStep> {
    serde_json::from_value(told["steps"].clone()).expect("steps")
}

/// What is known of a trace, once `is_whole` says so: a busy node may tell its part later.
fn known(cluster: &Cluster, id: &str, is_whole: impl Fn(&[TraceStep]) -> bool) -> Vec<TraceStep> {
    let mut last = Vec::new();
    until("the whole trace is known", SOON, || {
        let asked = cluster.ctl_of("n2", &["trace", id, "-o", "json"]);
        let steps = (asked.code == 0).then(|| steps(&asked.json()))?;
        if steps != last {
            println!("{steps:#?}");
            last.clone_from(&steps);
        }
        is_whole(&steps).then_some(steps)
    })
}

fn roles(steps: &[TraceStep]) -> BTreeSet<&'static str> {
    steps.iter().map(|step| step.role.name()).collect()
}

// test: slice
#[test]
fn one_id_leads_from_the_name_to_the_database_and_the_worker() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.deploy_photos();
    let told = cluster.ctl(&["trace", "photos.test/people", "-o", "json"]).expect(0).json();
    assert_eq!(told["status"], 200);
    let first = &steps(&told)[0];
    assert!(
        first.role == Role::Dns && first.what.starts_with("photos.test resolves to 127."),
        "{told}"
    );
    let id = told["trace"].as_str().expect("an id");
    let page = known(&cluster, id, |steps| roles(steps) == BTreeSet::from(["db", "lb", "web"]));
    let healthy = cluster.healthy("photos");
    let step = |role| page.iter().find(|step| step.role == role).expect("a step");
    assert!(healthy.iter().any(|it| it.node == step(Role::Web).node), "{page:#?}");
    assert!(step(Role::Db).what.starts_with("SELECT"), "{page:#?}");
    assert!(step(Role::Lb).took_us >= step(Role::Web).took_us);
    let order: Vec<Role> = page.iter().map(|step| step.role).collect();
    assert_eq!(order[..2], [Role::Lb, Role::Web], "{page:#?}");

    // A visitor's own trace goes on in the worker that makes the thumbnail.
    let id = "4bf92f3577b34da6a3ce929d0e0e4736";
    let mut visitor = Visitor::new(cluster.http("n1"));
    visitor.post("/signup", "name=Ada&password=correct+horse");
    visitor.fields = format!("traceparent: 00-{id}-00f067aa0ba902b7-01\r\n");
    visitor.upload("A harbour", b"\x89PNG\r\n\x1a\nand so on");
    let upload = known(&cluster, id, |steps| {
        let by_the_worker = |step: &TraceStep| step.what.starts_with("SELECT media_type");
        let all = BTreeSet::from(["db", "lb", "queue", "web"]);
        let is_insert = |step: &TraceStep| step.what.starts_with("INSERT INTO photos ");
        roles(steps) == all && steps.iter().any(by_the_worker) && steps.iter().any(is_insert)
    });
    let primary = cluster.primary("photos", &[]);
    let insert = upload.iter().find(|step| step.what.starts_with("INSERT INTO photos "));
    assert_eq!(insert.map(|step| &step.node), Some(&primary), "{upload:#?}");
    cluster.ctl(&["trace", &"f".repeat(32)]).expect(5).saying("traceparent");
    cluster.ctl(&["trace", "nobody.example"]).expect(5).saying("nobody.example");
}

// test: slice
#[test]
fn statements_on_postgresql_belong_to_their_trace_too() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on("postgres", "books", 2);
    let id = "5bf92f3577b34da6a3ce929d0e0e4736";
    let query = format!("SELECT 'secret' /*traceparent='00-{id}-00f067aa0ba902b7-01'*/");
    let url = cluster.ctl(&["db", "url", "books"]).expect(0).stdout;
    run(Command::new("psql").args(["-X", url.trim(), "-c", &query]), SOON).expect(0);
    let steps = known(&cluster, id, |steps| !steps.is_empty());
    let shards: Vec<DatabaseShard> = cluster.status().db;
    assert_eq!(Some(&steps[0].node), shards[0].primary.as_ref());
    assert_eq!(steps[0].what, "SELECT ? (on PostgreSQL)");
}
