//! An application that knows nothing of Rung, as its makers publish it: Wagtail, on PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_proto::Role;
use rung_proto::api::NodeState;
use rung_test_support::skip;
use rung_tests::clients::installed;
use rung_tests::{Cluster, eventually, run};

/// The site has 200 MB of packages.
const PATIENCE: Duration = Duration::from_secs(240);
/// What the app is called, and so its database.
const SITE: &str = "site";

fn own(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

/// A new site, by the tools that Wagtail gives its users.
fn make_site(folder: &Path) {
    let python = |words: &[&str]| {
        let mut command = Command::new("/usr/bin/python3");
        command.args(words).current_dir(folder).env("PYTHONPATH", "lib");
        command.env("DJANGO_SETTINGS_MODULE", "mysite.settings.production");
        run(&mut command, PATIENCE).expect(0);
    };
    fs::create_dir(folder).unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-r").arg(installed("wagtail")).arg(folder.join("lib"));
    run(&mut copy, PATIENCE).expect(0);
    python(&["-c", "from wagtail.bin.wagtail import main; main()", "start", "mysite", "."]);
    fs::copy(own("wagtail/rung.toml"), folder.join("rung.toml")).unwrap();
    fs::copy(own("wagtail/local.py"), folder.join("mysite/settings/local.py")).unwrap();
    python(&["manage.py", "collectstatic", "--noinput"]);
}

/// An editor writes a page about something, and a visitor finds it.
#[track_caller]
fn write_a_page(cluster: &Cluster, node: &str, word: &str) {
    let mut editor = Command::new("/usr/bin/python3");
    editor.arg(own("wagtail_editor.py")).args([&cluster.http(node).to_string(), word]);
    run(&mut editor, PATIENCE).expect(0).saying(word);
}

#[test]
fn a_site_is_deployed_and_its_editors_go_on_when_the_primary_dies() {
    if !installed("wagtail").exists() {
        return skip("Wagtail is not installed; scripts/test.sh does it");
    }
    let mut cluster = Cluster::builder().nodes(3).start();
    let folder = cluster.dir().join("wagtail");
    make_site(&folder);
    let mut deploy = cluster.ctl_command("n1", &["deploy", &folder.display().to_string()]);
    run(&mut deploy, PATIENCE).expect(0);
    run(&mut cluster.ctl_command("n1", &["scale", "web", "2"]), PATIENCE).expect(0);
    cluster.wait_healthy(SITE, 2);
    cluster.wait_serving(SITE, 2);
    let killed = cluster.primary(SITE, &[]);
    let nodes = cluster.status().nodes.into_iter();
    let mut others = nodes.filter(|node| node.name != killed && node.roles.contains(&Role::Lb));
    let lb = others.next().expect("another node with a load balancer").name;
    write_a_page(&cluster, &lb, "roses");

    cluster.kill(&killed);
    eventually("the others know", PATIENCE, || {
        let nodes = cluster.status_of(&lb).map(|status| status.nodes).unwrap_or_default();
        nodes.iter().any(|node| node.name == killed && node.state == NodeState::Down)
    });
    write_a_page(&cluster, &lb, "tulips");
}
