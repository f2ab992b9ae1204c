//! `ctl upgrade` under load. `scripts/ci/check-upgrade.py` covers hangs, canceling and old releases.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rung_proto::format::FORMAT;
use rung_tests::app::Hello;
use rung_tests::check::rows;
use rung_tests::cluster::SOON;
use rung_tests::process::Run;
use rung_tests::workload::{Mix, Workload, make_tables, read_latest_rows};
use rung_tests::{Cluster, http, run};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DATABASE: &str = "orders";
const MIX: Mix = Mix { writers: 1, pause: Duration::from_millis(100), ..Mix::WRITERS };
const DNS_CACHE: Duration = Duration::from_secs(2);

/// A program that passes the checks before the restart, and then exits.
fn crashing_binary(dir: &Path) -> PathBuf {
    let (source, binary) = (dir.join("crash.c"), dir.join("crash"));
    let info = format!(r#"{{"version": "9.0.0", "format": {FORMAT}}}"#);
    let code = format!(
        "#include <stdio.h>\nint main(int argc, char **argv) {{ puts({info:?}); return argc != 2; }}"
    );
    fs::write(&source, code).unwrap();
    run(Command::new("cc").arg("-o").arg(&binary).arg(source), SOON).expect(0);
    binary
}

fn newer_binary(cluster: &Cluster) -> PathBuf {
    let binary = cluster.dir().join("newer");
    run(Command::new("strip").arg("-o").arg(&binary).arg(cluster.program("rungd")), SOON).expect(0);
    OpenOptions::new().append(true).open(&binary).unwrap().write_all(b"newer").unwrap();
    binary
}

fn checksum(file: &Path) -> String {
    run(Command::new("sha256sum").arg(file), SOON).expect(0).stdout[..64].to_owned()
}

fn upgrade(cluster: &Cluster, binary: &Path, sha256: &str, options: &[&str]) -> Run {
    let mut command = cluster.ctl_command("n1", &["upgrade", "--sha256", sha256]);
    run(command.arg("--to").arg(binary).args(options), 8 * SOON)
}

fn resolve(name_servers: &[Ipv4Addr]) -> Option<SocketAddr> {
    name_servers.iter().find_map(|server| {
        let mut dig = Command::new("dig");
        dig.args(["-r", &format!("@{server}"), "-p", "5300", "+short", "+tries=1", "+time=1"]);
        let response = run(dig.arg("hello.test"), SOON);
        let address: Ipv4Addr = response.stdout.lines().next()?.parse().ok()?;
        Some((address, 8080).into())
    })
}

/// Requests the site at its first address in DNS, without retries. Returns the number of
/// requests and the failures.
fn visit(name_servers: &[Ipv4Addr], stop: &Receiver<()>) -> (u32, Vec<String>) {
    let (mut address, mut resolved) = (resolve(name_servers).unwrap(), Instant::now());
    let (mut requests, mut failures) = (0, Vec::new());
    while stop.recv_timeout(Duration::from_millis(25)) == Err(RecvTimeoutError::Timeout) {
        if resolved.elapsed() > DNS_CACHE {
            (address, resolved) = (resolve(name_servers).unwrap_or(address), Instant::now());
        }
        requests += 1;
        match http::get(address, "hello.test", "/up") {
            Ok(response) if response.status == 200 => {}
            failed => failures.push(format!("{address}: {:?}", failed.map(|it| it.status))),
        }
    }
    (requests, failures)
}

fn restarts(cluster: &Cluster, node: &str) -> usize {
    fs::read_to_string(cluster.log(node)).unwrap().matches(r#""message":"stopping""#).count()
}

fn stops_at_the_first_node(cluster: &Cluster) {
    let binary = crashing_binary(cluster.dir());
    let sha256 = checksum(&binary);
    upgrade(cluster, &binary, &sha256, &["--dry-run"]).expect(3).saying("restart n1");
    let failed = upgrade(cluster, &binary, &sha256, &[]).expect(1).saying("exit status: 1");
    let restarted: Vec<&str> = NODES.into_iter().filter(|it| restarts(cluster, it) > 0).collect();
    assert_eq!(restarted.len(), 1, "{restarted:?}");
    failed.saying(&format!("{} restored its previous binary", restarted[0]));
    assert!(!cluster.data(restarted[0]).join("upgrade").join(sha256).exists());
    cluster.wait_settled();
    cluster.wait_serving(DATABASE, 2);
}

// test: slice
#[test]
fn a_broken_binary_stops_at_the_first_node_and_a_good_one_fails_no_request() {
    let mut cluster = Cluster::builder().nodes(3).start();
    // With a single instance, the site stays up only if it moves before each restart.
    cluster.deploy_hello(&Hello { instances: 1, ..Hello::default() });
    cluster.create_database(DATABASE, 2);
    let primary = cluster.primary(DATABASE, &[]);
    let doors = NODES.map(|node| cluster.doors(node, DATABASE));
    make_tables(&doors[0].write, &MIX);
    let writers = Workload::start(&doors, MIX);
    let name_servers = NODES.map(|node| cluster.ip(node));
    let (stop, stopped) = mpsc::channel();
    let visitor = std::thread::spawn(move || visit(&name_servers, &stopped));

    stops_at_the_first_node(&cluster);
    let binary = newer_binary(&cluster);
    let sha256 = checksum(&binary);
    upgrade(&cluster, &binary, &sha256, &[]).expect(0);
    writers.go_on_for(5);

    drop(stop);
    let (requests, failures) = visitor.join().unwrap();
    assert!(requests > 100 && failures.is_empty(), "of {requests} requests: {failures:#?}");
    let verdict = rows::check(&writers.stop().rows, &read_latest_rows(&doors[0].write).unwrap());
    assert_eq!(verdict.faults, []);
    assert_eq!(cluster.primary(DATABASE, &[]), primary);
    assert_eq!(cluster.running(), NODES, "every node keeps its process id");
    upgrade(&cluster, &binary, &sha256, &[]).expect(0).saying("nothing to do");

    // The installed binary is unchanged, and passes control to the new one.
    assert_eq!(cluster.stop("n3"), Some(0));
    cluster.restart("n3");
    let running = fs::read_link(format!("/proc/{}/exe", cluster.pid("n3"))).unwrap();
    assert!(running.ends_with(format!("upgrade/{sha256}/rungd")), "{}", running.display());
}
