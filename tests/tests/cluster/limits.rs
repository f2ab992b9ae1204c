//! Resource limits, and apps that listen on a wildcard address or a fixed port.

use std::fs;
use std::net::TcpStream;

use rung_proto::api::Instance;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

const OFFENDER: &str = include_str!("../../../scripts/bench/offender.py");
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
    Some(Cluster::builder().nodes(1).start())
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

#[test]
#[ignore = "long"]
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

#[test]
#[ignore = "long"]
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
