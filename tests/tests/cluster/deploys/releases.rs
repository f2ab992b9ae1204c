//! The release history, and the rollbacks that follow it.

use std::fs;
use std::process::Command;

use rung_api::ReleaseOutcome::{Current, Failed, RolledBack};
use rung_api::ReleaseSummary;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, run};

const MANIFEST: &str = r#"
name = "shop"
domain = "shop.test"
[web]
command = "exec /usr/bin/python3 -m http.server --bind $HOST $PORT"
instances = 1
[release]
command = "grep -v broken version"
"#;

// test: ci
#[test]
fn a_rollback_skips_releases_that_were_rolled_back_and_the_history_shows_it() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
    fs::write(folder.join("version"), "good").unwrap();
    let script = "git init -q && git add . && git -c user.name=a -c user.email=a@shop.test \
                  commit -qm first && git rev-parse HEAD";
    let git = run(Command::new("sh").args(["-c", script]).current_dir(&folder), SOON).expect(0);
    let commit = git.stdout.trim();
    let deploy = |version: &str| {
        fs::write(folder.join("version"), version).unwrap();
        cluster.ctl(&["deploy", folder.to_str().unwrap()])
    };
    deploy("good").expect(0);
    deploy("broken").expect(1);
    for version in ["bad", "worse"] {
        deploy(version).expect(0);
        cluster.ctl(&["rollback", "shop"]).expect(0).saying("shop runs release 1");
    }

    let listed = cluster.ctl(&["releases", "shop", "-o", "json"]).expect(0).json();
    let listed: Vec<ReleaseSummary> = serde_json::from_value(listed).unwrap();
    let outcomes = Vec::from_iter(listed.iter().map(|it| (it.outcome, it.is_retained)));
    assert_eq!(
        outcomes,
        [(RolledBack, true), (RolledBack, true), (Failed, false), (Current, true)]
    );
    assert_eq!(listed[3].source.commit.as_deref(), Some(commit));
    assert_eq!(listed[0].source.commit, Some(format!("{commit}-dirty")));
    assert_eq!(listed[0].operator.as_ref(), Some(&cluster.status().operations[0].requested_by));
    cluster.ctl(&["releases", "shop"]).expect(0).saying(&commit[..10]);
}
