//! Unleash from its published package, with a build, PostgreSQL and a release command.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_proto::Role;
use rung_tests::{Cluster, run};

/// The build downloads several hundred packages.
const TIMEOUT: Duration = Duration::from_secs(900);
const PASSWORD: &str = "correct horse battery";

fn client_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

// test: long
#[test]
fn a_flag_is_created_and_read_on_two_instances() {
    let cluster = Cluster::builder().nodes(3).start();
    let secrets = cluster.dir().join("flags.env");
    let variables =
        format!("UNLEASH_SECRET=0123456789abcdef\nUNLEASH_DEFAULT_ADMIN_PASSWORD={PASSWORD}\n");
    fs::write(&secrets, variables).unwrap();
    let mut deploy = cluster.ctl_command("n1", &["deploy"]);
    deploy.arg(client_file("unleash")).arg("--env-file").arg(&secrets);
    run(&mut deploy, TIMEOUT)
        .expect(0)
        .saying("install Node.js dependencies with npm")
        .saying("The database is up to date");
    cluster.wait_healthy("flags", 2);

    let nodes = cluster.status().nodes.into_iter().filter(|node| node.roles.contains(&Role::Lb));
    let mut admin = Command::new("/usr/bin/python3");
    admin.arg("-B").arg(client_file("unleash_admin.py")).args(["roses", PASSWORD]);
    admin.args(nodes.map(|node| cluster.http(&node.name).to_string()));
    run(&mut admin, TIMEOUT).expect(0).saying("Unleash has enabled roses");
}
