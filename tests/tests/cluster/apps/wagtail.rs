//! An application that knows nothing of Rung, as its makers publish it: Wagtail, on PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use rung_api::NodeState;
use rung_proto::Role;
use rung_test_support::{size, skip};
use rung_tests::clients::installed;
use rung_tests::cluster::SOON;
use rung_tests::load::Plan;
use rung_tests::{Cluster, Load, Run, eventually, http, run};

/// The first deploy installs 200 MB of packages and runs all migrations.
const PATIENCE: Duration = Duration::from_secs(600);
/// What the app is called, and so its database.
const SITE: &str = "site";
const DOCUMENT: &str = "Water the roses.";

fn own(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

/// A new site, by the tools that Wagtail gives its users. Its build installs from `wheels`.
fn make_site(folder: &Path, wheels: &Path, ctl: &Path) {
    fs::create_dir(folder).unwrap();
    let mut new_site = Command::new(own("wagtail/new-site.sh"));
    new_site.arg(ctl).current_dir(folder).env("PYTHONPATH", installed("wagtail"));
    run(&mut new_site, PATIENCE).expect(0);
    // The app's user may be unable to reach the repository.
    let mut copy = Command::new("cp");
    run(copy.arg("-r").arg(installed("wheels").join(".")).arg(wheels), PATIENCE).expect(0);
    run(Command::new("chmod").args(["-R", "a+rX"]).arg(wheels), PATIENCE).expect(0);
    append(&folder.join("rung.toml"), &format!("PIP_NO_INDEX = 1\nPIP_FIND_LINKS = {wheels:?}\n"));
    append(&folder.join("rung.toml"), "AWS_EC2_METADATA_DISABLED = \"true\"\n");
}

fn append(file: &Path, text: &str) {
    fs::write(file, fs::read_to_string(file).unwrap() + text).unwrap();
}

#[track_caller]
fn deploy(cluster: &Cluster, folder: &Path) -> Run {
    let mut deploy = cluster.ctl_command("n1", &["deploy", "--env-file", ".env"]);
    run(deploy.current_dir(folder), PATIENCE).expect(0)
}

/// When Django was installed, for each node that has it in its build cache.
fn cached_django(cluster: &Cluster) -> Vec<SystemTime> {
    let path = "web/cache/site/dependencies/.venv/bin/django-admin";
    let nodes = cluster.running().into_iter();
    nodes
        .filter_map(|node| fs::metadata(cluster.data(&node).join(path)).ok()?.modified().ok())
        .collect()
}

/// An editor writes a page about something, and a visitor finds it.
#[track_caller]
fn write_a_page(cluster: &Cluster, node: &str, word: &str) {
    let mut editor = Command::new("/usr/bin/python3");
    editor.arg(own("wagtail_editor.py")).args([&cluster.http(node).to_string(), word]);
    run(&mut editor, PATIENCE).expect(0).saying(word);
}

/// An editor uploads a document and an image. Returns the path of the image's thumbnail.
#[track_caller]
fn upload(cluster: &Cluster, node: &str) -> String {
    let mut editor = Command::new("/usr/bin/python3");
    editor.arg(own("wagtail_uploads.py")).args([&cluster.http(node).to_string(), DOCUMENT]);
    run(&mut editor, PATIENCE).expect(0).stdout.trim().to_owned()
}

/// The instances read the document from the bucket; the image comes from the bucket's domain.
#[track_caller]
fn find_uploads_20_times(cluster: &Cluster, node: &str, thumbnail: &str) {
    let get = |host: &str, path: &str| http::get(cluster.http(node), host, path).unwrap();
    for request in 1..=20 {
        let document = get("site.test", "/documents/1/notes.txt");
        assert_eq!(document.text(), DOCUMENT, "request {request}: {}", document.head);
        let image = get("files.site.test", thumbnail);
        assert!(image.body.starts_with(b"\x89PNG"), "request {request}: {}", image.head);
    }
    assert_eq!(get("files.site.test", "/site/documents/notes.txt").status, 403);
}

/// Another node with a load balancer.
fn balancer_beside(cluster: &Cluster, other: &str) -> String {
    let nodes = cluster.status().nodes.into_iter();
    let mut others = nodes.filter(|node| node.name != other && node.roles.contains(&Role::Lb));
    others.next().expect("another node with a load balancer").name
}

/// Kills a node, and waits until `witness` reports it as down.
fn kill(cluster: &mut Cluster, killed: &str, witness: &str) {
    cluster.kill(killed);
    eventually("the others know", PATIENCE, || {
        let nodes = cluster.status_of(witness).map(|status| status.nodes).unwrap_or_default();
        nodes.iter().any(|node| node.name == killed && node.state == NodeState::Down)
    });
}

// test: slice, slow
#[test]
fn a_site_is_deployed_and_its_editors_go_on_when_the_primary_dies() {
    if !installed("wagtail").exists() {
        return skip("Wagtail is not installed; scripts/test.sh does it");
    }
    let mut cluster = Cluster::builder().nodes(3).start();
    // With root, the sandbox hides /tmp from the build.
    let wheels = tempfile::tempdir_in("/var/cache").or_else(|_| tempfile::tempdir()).unwrap();
    let folder = cluster.dir().join("wagtail");
    make_site(&folder, wheels.path(), &cluster.program("ctl"));
    deploy(&cluster, &folder).saying("Applying wagtailcore.0001");
    let create = "DJANGO_SUPERUSER_PASSWORD='correct horse' python manage.py createsuperuser \
                  --noinput --username ann --email ann@site.test";
    run(&mut cluster.ctl_command("n1", &["run", SITE, "--", "sh", "-c", create]), PATIENCE)
        .expect(0);
    cluster.wait_healthy(SITE, 2);
    cluster.wait_serving(SITE, 2);
    let killed = cluster.primary(SITE, &[]);
    let lb = balancer_beside(&cluster, &killed);
    write_a_page(&cluster, &lb, "roses");
    let thumbnail = upload(&cluster, &lb);
    find_uploads_20_times(&cluster, &lb, &thumbnail);

    let installed_at = cached_django(&cluster);
    assert_eq!(installed_at.len(), 1);
    append(&folder.join("home/models.py"), "# changed\n");
    let plan = Plan { connections: 2, every: Some(Duration::from_millis(200)) };
    let load = Load::start(cluster.http(&lb), "site.test", plan);
    deploy(&cluster, &folder).saying("No migrations to apply");
    load.stop().expect_no_failure("the second deploy");
    assert_eq!(cached_django(&cluster), installed_at, "the dependencies are reused");
    find_uploads_20_times(&cluster, &lb, &thumbnail);

    kill(&mut cluster, &killed, &lb);
    write_a_page(&cluster, &lb, "tulips");
    find_uploads_20_times(&cluster, &lb, &thumbnail);

    // A long run also kills the other two nodes in turn.
    let mut down = killed;
    for next in cluster.running().into_iter().take(size(0, 2)) {
        cluster.restart(&down);
        cluster.wait_settled();
        cluster.wait_healthy(SITE, 2);
        cluster.wait_serving(SITE, 2);
        eventually("every store has its replicas", SOON, || {
            cluster.ctl(&["can-lose", &next]).code == 0
        });
        let lb = balancer_beside(&cluster, &next);
        kill(&mut cluster, &next, &lb);
        cluster.primary(SITE, &[&next]);
        find_uploads_20_times(&cluster, &lb, &thumbnail);
        down = next;
    }
}
