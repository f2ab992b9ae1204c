//! What each kind of token sees of output that quotes secrets.

use std::fs;
use std::path::Path;
use std::process::Command;

use rung_test_support::skipped;
use rung_tests::cluster::{SOON, binaries};
use rung_tests::{Cluster, eventually, namespaces, run};

use crate::compatibility::commands::with_release;

/// The web process fails to start once `broken` exists.
const MANIFEST: &str = r#"
name = "shop"
domain = "shop.test"
[web]
command = "test -e FOLDER/broken && exec sh leak; exec /usr/bin/python3 -m http.server -b $HOST $PORT"
instances = 1
[db]
[cron.report]
schedule = "@yearly"
command = "sh leak"
"#;
const DISCARDED_KEY: &str = "discarded-4f9a1c77e2";
const REPLACED_KEY: &str = "replaced-b03d58e6a1";
const CURRENT_KEY: &str = "current-97c2e4d0f5";

// test: slice
#[test]
fn a_viewer_reads_no_secrets_and_a_deployer_no_output_of_other_apps() {
    check(&binaries(), [&*binaries(); 3]);
}

// test: slice
#[test]
fn a_new_node_redacts_the_output_from_a_released_one_for_the_released_ctl() {
    with_release(|old| check(old, [old, &binaries(), old]));
}

// test: slice
#[test]
fn a_released_node_redacts_the_output_from_a_new_one_for_the_new_ctl() {
    with_release(|old| check(old, [&binaries(), old, &binaries()]));
}

/// Founds a cluster with the programs in `first`, and then runs those in the other folders.
fn check(first: &Path, [voter, server, client]: [&Path; 3]) {
    // Deployers need root.
    if skipped(namespaces::missing()) {
        return;
    }
    let mut cluster = Cluster::empty(Cluster::builder().nodes(2));
    cluster.install(first);
    cluster.found();
    cluster.make_token(1);
    cluster.join(2);
    cluster.wait_settled();
    eventually("the nodes have stored the cluster's format", SOON, || {
        let format = |node| fs::read_to_string(cluster.data(node).join("format")).unwrap();
        format("n1") == format("n2") && format("n1").trim() != "1"
    });
    // The node that serves the tokens has to fetch the secrets.
    cluster.ctl(&["role", "add", "n1", "control"]).expect(0);
    cluster.ctl(&["scale", "control", "1"]).expect(0);
    if voter != first {
        cluster.stop("n1");
        cluster.install(voter);
        cluster.restart("n1");
    }
    let address = format!("{}:7443", cluster.ip("n2"));
    cluster.stop("n2");
    cluster.install(server);
    cluster.spawn("n2", &["--admin", &address]);
    eventually("n2 responds", SOON, || cluster.status_of("n2").is_some());
    cluster.wait_joined("n2");
    cluster.install(client);
    let operation = leak_secrets(&mut cluster);
    let url = cluster.url("n1", "shop");
    let password = url.split([':', '@']).nth(2).unwrap();

    let ctl = |token: &str, line: &str| {
        let mut ctl = Command::new(cluster.program("ctl"));
        ctl.env_clear().env("RUNG_URL", format!("https://{address}")).env("RUNG_TOKEN", token);
        run(ctl.args(line.split(' ')).args(["-o", "json"]), SOON)
    };
    let grants =
        ["v --role viewer", "o --role deployer --app shop", "b --role deployer --app blog"];
    let [viewer, owner, other] = grants.map(|grant| {
        let add = Vec::from_iter(["operator", "add"].into_iter().chain(grant.split(' ')));
        let token = cluster.ctl(&add).expect(0).stdout;
        eventually("the token works", SOON, || ctl(&token, "status").code == 0);
        token
    });
    eventually("doctor quotes the crash", SOON, || ctl(&owner, "doctor").says("keeps failing"));
    let (show, watch) = (format!("op show {operation}"), format!("op watch {operation}"));
    let lists = ["app show shop", "status", "top", "doctor", "cron ls", "op ls", "logs shop"];
    for line in lists.into_iter().chain([&*show, &*watch, "logs shop --grep declined"]) {
        eventually(line, SOON, || ctl(&owner, line).says(password));
        let masked = ctl(&viewer, line).saying("declined [masked]");
        for secret in [password, DISCARDED_KEY, REPLACED_KEY, CURRENT_KEY] {
            assert!(!masked.says(secret), "{line}: {}", masked.stdout);
        }
        let withheld = ctl(&other, line);
        assert!(!withheld.says("declined"), "{line}: {}", withheld.stdout);
        withheld.saying(if line.starts_with("logs") { "forbidden" } else { "output withheld" });
    }
    let guess = "logs shop --grep current-9";
    ctl(&owner, guess).saying("declined");
    assert!(!ctl(&viewer, guess).expect(0).says("declined"));
}

/// Makes a release command, a cron job and an instance fail. Returns the failed deploy.
fn leak_secrets(cluster: &mut Cluster) -> rung_proto::OperationId {
    let folder = cluster.new_folder().display().to_string();
    fs::create_dir_all(&folder).unwrap();
    let write = |name: &str, text: &str| fs::write(format!("{folder}/{name}"), text).unwrap();
    write("leak", "echo error: declined $API_KEY $DATABASE_URL; exit 1");
    let deploy = |key: &str, section: &str| {
        write("rung.toml", &(MANIFEST.replace("FOLDER", &folder) + section));
        write("env", &format!("API_KEY={key}"));
        cluster.ctl(&["deploy", &folder, "--env-file", &format!("{folder}/env")])
    };
    deploy(DISCARDED_KEY, "[release]\ncommand = 'sh leak'").expect(1);
    let failed = cluster.status().operations.pop().unwrap().id;
    deploy(REPLACED_KEY, "").expect(0);
    cluster.ctl(&["cron", "run", "shop", "report"]).expect(1);
    cluster.ctl(&["env", "set", "shop", &format!("API_KEY={CURRENT_KEY}")]).expect(0);
    write("broken", "");
    rung_tests::process::signal(cluster.healthy("shop")[0].pid.unwrap(), "KILL");
    failed
}
