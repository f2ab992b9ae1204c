//! The dashboard in Chromium. The scripts in tests/clients/dashboard have the steps.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_test_support::skipped;
use rung_tests::clients::installed;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, run};

const CHROMIUM: &str = "/usr/bin/chromium";
const BROWSER_TIMEOUT: Duration = Duration::from_secs(300);

fn missing() -> Option<&'static str> {
    if !Path::new(CHROMIUM).exists() || !installed("node/node_modules/playwright-core").exists() {
        return Some("Chromium or playwright-core is not installed; scripts/test.sh installs them");
    }
    let user = run(Command::new("id").arg("-u"), SOON).stdout;
    (user.trim() != "0").then_some("nodes accept deployers only when they run as root")
}

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/dashboard").join(path)
}

fn script(cluster: &Cluster, name: &str) -> Command {
    let mut node = Command::new("node");
    node.arg(source(name)).env("NODE_CLIENTS", installed("node")).env("CHROMIUM", CHROMIUM);
    node.env("CTL", cluster.program("ctl")).env("RUNG_DATA", cluster.data("n1"));
    node.env("NODE_IP", cluster.ip("n1").to_string());
    node
}

/// Two nodes in two data centers. n1 has an operator port.
fn start() -> Cluster {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(2).dcs(&["east", "west"]));
    let ip = cluster.ip("n1").to_string();
    let admin = format!("{ip}:7443");
    cluster.spawn("n1", &["--name", "n1", "--dc", "east", "--bind", &ip, "--admin", &admin]);
    rung_tests::eventually("n1 responds", SOON, || cluster.status_of("n1").is_some());
    cluster.make_token(1);
    cluster.join(2);
    cluster.wait_settled();
    cluster
}

/// Deploys a release that works and one that fails, and runs a cron job that fails.
fn deploy_shop(cluster: &mut Cluster) {
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    for file in ["rung.toml", "app.py"] {
        fs::copy(source("shop").join(file), folder.join(file)).unwrap();
    }
    let deploy = ["deploy", folder.to_str().unwrap()];
    cluster.ctl(&deploy).expect(0);
    fs::write(folder.join("broken"), "").unwrap();
    cluster.ctl(&deploy).expect(0);
    let mut cron = cluster.ctl_command("n1", &["cron", "run", "shop", "report"]);
    run(cron.env("SUDO_USER", "<b>eve</b>"), SOON).expect(1);
}

// test: slice
#[test]
fn a_browser_finds_a_failed_release_and_changes_what_its_role_permits() {
    if skipped(missing()) {
        return;
    }
    let mut cluster = start();
    deploy_shop(&mut cluster);
    let token = |arguments: &str| {
        let command = format!("operator add {arguments}");
        cluster.ctl(&Vec::from_iter(command.split(' '))).expect(0).stdout.trim().to_owned()
    };
    let mut browser = script(&cluster, "main.js");
    browser.env("BALANCER", cluster.http("n1").to_string());
    browser.env("N2_PID", cluster.pid("n2").to_string());
    browser.env("VIEWER_TOKEN", token("vera --role viewer"));
    browser.env("DEPLOYER_TOKEN", token("dora --role deployer --app shop"));
    run(&mut browser, BROWSER_TIMEOUT).expect(0).saying("the dashboard works");
}

// test: slice
#[test]
fn badges_follow_a_blocked_writer_and_a_failing_backlog() {
    if skipped(missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::copy(source("jobs/rung.toml"), folder.join("rung.toml")).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    let mut browser = script(&cluster, "health.js");
    run(&mut browser, BROWSER_TIMEOUT).expect(0).saying("the badges follow the failures");
}
