//! MediaWiki from unmodified sources, with php-fpm, PostgreSQL, a release command and a shared
//! directory.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_api::soft::InstanceState;
use rung_proto::Role;
use rung_test_support::skip;
use rung_tests::clients::installed;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, http, run};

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

/// The running load balancers.
fn balancers(cluster: &Cluster) -> Vec<SocketAddr> {
    let nodes = cluster.status_of(&cluster.running()[0]).into_iter().flat_map(|it| it.nodes);
    let nodes = nodes.filter(|node| node.roles.contains(&Role::Lb) && cluster.is_up(&node.name));
    nodes.map(|node| cluster.http(&node.name)).collect()
}

#[track_caller]
fn click_through(cluster: &Cluster, word: &str) {
    let mut editor = Command::new("/usr/bin/python3");
    editor.arg(client_file("mediawiki_editor.py")).args([word, PASSWORD, "2"]);
    editor.args(balancers(cluster).iter().map(SocketAddr::to_string));
    run(&mut editor, TIMEOUT).expect(0).saying(word);
}

/// Returns the picture's path on the site, and its bytes.
#[track_caller]
fn upload(cluster: &Cluster, name: &str) -> (String, Vec<u8>) {
    let picture = installed("mediawiki").join("resources/assets").join(name);
    let mut uploader = Command::new("/usr/bin/python3");
    uploader.arg("-B").arg(client_file("mediawiki_uploader.py")).args([name, PASSWORD]);
    uploader.arg(&picture).args(balancers(cluster).iter().map(SocketAddr::to_string));
    let path = run(&mut uploader, TIMEOUT).expect(0).stdout.trim().to_owned();
    (path, fs::read(picture).unwrap())
}

#[track_caller]
fn assert_found(cluster: &Cluster, (path, picture): &(String, Vec<u8>), when: &str) {
    let requests = balancers(cluster).into_iter().cycle().take(20);
    let responses = requests.filter_map(|address| http::get(address, "wiki.test", path).ok());
    let found = responses.filter(|it| it.status == 200 && it.body == *picture).count();
    println!("{path} was found in {found} of 20 requests {when}");
    assert_eq!(found, 20, "{path} {when}");
}

/// Waits until the running nodes have two healthy instances, and their database responds.
#[track_caller]
fn wait_for_failover(cluster: &Cluster) {
    eventually("the wiki has recovered", 3 * SOON, || {
        let apps = cluster.status_of(&cluster.running()[0]).into_iter().flat_map(|it| it.apps);
        let instances = apps.flat_map(|app| app.web.instances);
        let healthy =
            instances.filter(|it| it.state == InstanceState::Healthy && cluster.is_up(&it.node));
        let serves = |address: &SocketAddr| {
            http::get(*address, "wiki.test", "/wiki/Main_Page").is_ok_and(|it| it.status == 200)
        };
        let balancers = balancers(cluster);
        healthy.count() >= 2 && !balancers.is_empty() && balancers.iter().all(serves)
    });
}

// test: long
#[test]
fn a_wiki_is_installed_once_and_edited_on_two_instances() {
    if !installed("mediawiki").exists() {
        return skip("MediaWiki is not downloaded; scripts/test.sh long does it");
    }
    let mut cluster = Cluster::builder().nodes(3).start();
    let (folder, secrets) = (cluster.dir().join("wiki"), cluster.dir().join("wiki.env"));
    assemble(&folder);
    let variables = format!("WIKI_SECRET_KEY=0123456789abcdef\nWIKI_ADMIN_PASSWORD={PASSWORD}\n");
    fs::write(&secrets, variables).unwrap();
    deploy(&cluster, &folder, &["--env-file", secrets.to_str().unwrap()])
        .saying("MediaWiki has been successfully installed");
    click_through(&cluster, "roses");
    let first = upload(&cluster, "poweredby_mediawiki_88x31.png");
    assert_found(&cluster, &first, "after the upload");

    fs::write(folder.join("mediawiki/robots.txt"), "User-agent: *\n").unwrap();
    let second = deploy(&cluster, &folder, &[]).saying("Going to run database updates");
    assert!(!second.says("successfully installed"));
    click_through(&cluster, "tulips");
    assert_found(&cluster, &first, "after a deploy");

    let second = upload(&cluster, "poweredby_mediawiki_176x62.png");
    for node in ["n1", "n2", "n3"] {
        eventually("the replicas have caught up", 3 * SOON, || {
            cluster.ctl(&["can-lose", node]).code == 0
        });
        cluster.kill(node);
        wait_for_failover(&cluster);
        for picture in [&first, &second] {
            assert_found(&cluster, picture, &format!("after kill -9 of {node}"));
        }
        cluster.restart(node);
        cluster.wait_settled();
    }
}
