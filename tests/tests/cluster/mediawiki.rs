//! MediaWiki from unmodified sources, with php-fpm, PostgreSQL and a release command.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_proto::Role;
use rung_test_support::skip;
use rung_tests::clients::installed;
use rung_tests::{Cluster, Run, run};

/// The source has over 20,000 files.
const TIMEOUT: Duration = Duration::from_secs(600);
const PASSWORD: &str = "correct horse battery";

fn client_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

fn assemble(folder: &Path) {
    fs::create_dir(folder).unwrap();
    run(Command::new("cp").arg("-r").arg(installed("mediawiki")).arg(folder), TIMEOUT).expect(0);
    for (name, into) in [("rung.toml", ""), ("release.sh", ""), ("LocalSettings.php", "mediawiki")]
    {
        fs::copy(client_file("mediawiki").join(name), folder.join(into).join(name)).unwrap();
    }
}

#[track_caller]
fn deploy(cluster: &Cluster, folder: &Path, options: &[&str]) -> Run {
    let mut command = cluster.ctl_command("n1", &["deploy", folder.to_str().unwrap()]);
    let deployed = run(command.args(options), TIMEOUT).expect(0);
    cluster.wait_healthy("wiki", 2);
    deployed
}

#[track_caller]
fn click_through(cluster: &Cluster, word: &str) {
    let nodes = cluster.status().nodes.into_iter().filter(|node| node.roles.contains(&Role::Lb));
    let mut editor = Command::new("/usr/bin/python3");
    editor.arg(client_file("mediawiki_editor.py")).args([word, PASSWORD, "2"]);
    editor.args(nodes.map(|node| cluster.http(&node.name).to_string()));
    run(&mut editor, TIMEOUT).expect(0).saying(word);
}

#[test]
#[ignore = "deploys 280 MB twice: scripts/test.sh long"]
fn a_wiki_is_installed_once_and_edited_on_two_instances() {
    if !installed("mediawiki").exists() {
        return skip("MediaWiki is not downloaded; scripts/test.sh long does it");
    }
    let cluster = Cluster::builder().nodes(3).start();
    let (folder, secrets) = (cluster.dir().join("wiki"), cluster.dir().join("wiki.env"));
    assemble(&folder);
    let variables = format!("WIKI_SECRET_KEY=0123456789abcdef\nWIKI_ADMIN_PASSWORD={PASSWORD}\n");
    fs::write(&secrets, variables).unwrap();
    deploy(&cluster, &folder, &["--env-file", secrets.to_str().unwrap()])
        .saying("MediaWiki has been successfully installed");
    click_through(&cluster, "roses");

    fs::write(folder.join("mediawiki/robots.txt"), "User-agent: *\n").unwrap();
    let second = deploy(&cluster, &folder, &[]).saying("Going to run database updates");
    assert!(!second.says("successfully installed"));
    click_through(&cluster, "tulips");
}
