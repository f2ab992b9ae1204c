//! Resource limits, and apps that listen on a wildcard address or a fixed port.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use rung_api::Instance;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::process::signal;
use rung_tests::{Cluster, Run, eventually, http, run};

const OFFENDER: &str = include_str!("../../../../scripts/bench/offender.py");
const MANIFEST: &str = r#"
name = "offender"
domain = "offender.test"

[web]
command = "python3 offender.py"
instances = 1
health = "/up"
memory = "96MB"
cpu = 0.25
processes = 16
"#;

fn one_node_as_root() -> Option<Cluster> {
    if !rustix::process::geteuid().is_root() {
        rung_test_support::skip("only root may create cgroups and attach BPF programs");
        return None;
    }
    Some(Cluster::builder().nodes(1).argument("--app-memory=256MB").start())
}

fn request(cluster: &Cluster, host: &str, path: &str) {
    eventually("the app responds", SOON, || {
        http::get(cluster.http("n1"), host, path).is_ok_and(|answer| answer.status == 200)
    });
}

#[track_caller]
fn wait_for_offender(cluster: &Cluster, what: &str, condition: impl Fn(&Instance) -> bool) {
    eventually(what, SOON, || cluster.healthy("offender").iter().any(&condition));
}

// test: slice
#[test]
fn an_app_that_spins_leaks_or_forks_is_contained() {
    let Some(mut cluster) = one_node_as_root() else { return };
    cluster.deploy_hello(&Hello { instances: 1, ..Hello::default() });
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("offender.py"), OFFENDER).unwrap();
    fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    let load = cluster.load(2);

    request(&cluster, "offender.test", "/spin/120");
    wait_for_offender(&cluster, "the spinners run at their limit", |instance| {
        let usage = instance.usage.unwrap_or_default();
        assert!(usage.millicpus <= 300, "{usage:?}");
        usage.processes == 5 && usage.millicpus >= 100
    });
    cluster.ctl(&["top"]).expect(0).saying("PROCESSES");

    // The restart also stops the spinners.
    request(&cluster, "offender.test", "/leak/120");
    wait_for_offender(&cluster, "the leaking instance is restarted", |it| it.restarts == 1);
    let killed = "out of memory: the kernel killed a process (limit: memory = \"96MB\")";
    cluster.ctl(&["app", "show", "offender"]).expect(0).saying(killed);
    cluster.ctl(&["logs", "offender"]).expect(0).saying(killed);
    cluster.ctl(&["doctor"]).saying("out of memory");

    request(&cluster, "offender.test", "/fork/120");
    wait_for_offender(&cluster, "the fork bomb reaches its limit", |instance| {
        let processes = instance.usage.unwrap_or_default().processes;
        assert!(processes <= 16, "{processes} processes");
        processes == 16 && instance.problem.as_ref().is_some_and(|it| it.contains("processes = 16"))
    });

    load.stop().expect_no_failure("beside the offender");
    assert_eq!(cluster.healthy("hello")[0].restarts, 0);
}

// test: slice
#[test]
fn two_instances_with_a_fixed_port_on_all_addresses_share_a_node() {
    let Some(mut cluster) = one_node_as_root() else { return };
    let command = "HOST=0.0.0.0 PORT=3963 exec ./hello";
    cluster.deploy_hello(&Hello { command, web: "port = 3963", ..Hello::default() });
    let instances = cluster.healthy("hello");
    assert_eq!(instances.len(), 2);
    assert!(TcpStream::connect((cluster.ip("n1"), 3963)).is_err());
    for port in instances.iter().map(|instance| instance.port.unwrap()) {
        TcpStream::connect((cluster.ip("n1"), port)).unwrap();
        // A listener on 0.0.0.0 would accept connections to any local address.
        assert!(TcpStream::connect(("127.0.63.254", port)).is_err());
    }
}

fn query(cluster: &Cluster, sql: &str) -> Run {
    run(Command::new("psql").args(["-XAtc", sql, &cluster.url("n1", "hello")]), SOON)
}

/// A query that takes one more megabyte after each pause.
fn allocate(cluster: &Cluster, megabytes: u32, pause_seconds: f64) -> Run {
    let value = format!("repeat('x', 1000000) || n || pg_sleep({pause_seconds})");
    let rows = format!("generate_series(1, {megabytes}) n");
    query(cluster, &format!("SELECT cardinality(array_agg({value})) FROM {rows}"))
}

// test: slice
#[test]
fn a_build_or_query_that_exhausts_the_nodes_memory_fails_alone() {
    let Some(mut cluster) = one_node_as_root() else { return };
    let web = "[db]\nengine = 'postgres'";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    let score = fs::read_to_string(format!("/proc/{}/oom_score_adj", cluster.server_process("n1")));
    assert_eq!(score.unwrap(), "200\n");
    let load = cluster.load(1);
    // The node survives this too.
    signal(cluster.pid("n1"), "HUP");

    let web = "[build]\nmemory = '1GB'\ncommand = 'head -c 500M /dev/zero | tail >/dev/null'";
    let big = cluster.hello(&Hello { name: "big", web, ..Hello::default() });
    let deploy = cluster.deploy(&big).saying("ran out of memory").saying("add memory or swap");
    assert!(!deploy.says("raise `memory`"));

    allocate(&cluster, 500, 0.0).expect(2);
    eventually("the database responds", SOON, || query(&cluster, "SELECT 1").stdout == "1\n");
    let cause = "the database hello ran out of memory on n1";
    eventually("the cause is named", SOON, || cluster.ctl(&["doctor"]).says(cause));
    cluster.ctl(&["doctor"]).saying("256 MiB").saying("a build or job of big");
    load.stop().expect_no_failure("beside the build and the query");
    assert_eq!(cluster.healthy("hello")[0].restarts, 0);
}

// test: slice
#[test]
fn the_limits_of_a_database_change_and_stop_a_query_without_a_restart() {
    let Some(mut cluster) = one_node_as_root() else { return };
    let with = |web| Hello { instances: 1, web, ..Hello::default() };
    let limited = with("[db]\nengine = 'postgres'\nmemory = '128MB'\ncpu = 0.5");
    cluster.deploy_hello(&limited);
    assert_eq!(query(&cluster, "SHOW shared_buffers").stdout, "32MB\n");
    let server = cluster.server_process("n1");
    allocate(&cluster, 200, 0.03).expect(2);
    let cause = "was stopped (limit: memory = \"128MB\")";
    eventually("the limit is named", SOON, || cluster.ctl(&["doctor"]).says(cause));

    // The result doubles the memory of the query.
    cluster.deploy_hello(&with("[db]\nengine = 'postgres'"));
    assert_eq!(allocate(&cluster, 80, 0.05).expect(0).stdout, "80\n");
    assert_eq!(cluster.server_process("n1"), server);
    cluster.deploy_hello(&limited);
    allocate(&cluster, 80, 0.05).expect(2);
}
