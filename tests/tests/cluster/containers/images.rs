//! `ctl deploy --image`, with a Debian root file system assembled from this machine's files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use rung_test_support::skip;
use rung_tests::cluster::SOON;
use rung_tests::images::{Layout, copy_file, copy_program, write_file};
use rung_tests::{Cluster, http, run, until};
use serde_json::json;

/// Stores each request's path, and responds with its variable and the number of rows.
const SERVER: &str = r#"
use IO::Socket::INET;
my $server = IO::Socket::INET->new(LocalAddr => "$ENV{HOST}:$ENV{PORT}", Listen => 16) or die $!;
$SIG{PIPE} = 'IGNORE';
while (my $client = $server->accept) {
    my ($path) = <$client> =~ m{^GET /(\w+)} or next;
    while (<$client>) { last if /^\r?$/ }
    open my $psql, '-|', 'psql', $ENV{DATABASE_URL}, '-qAt',
        '-c', "INSERT INTO visits VALUES ('$path')", '-c', 'SELECT count(*) FROM visits';
    my $body = "$ARGV[0] $ENV{GREETING} " . <$psql>;
    print $client "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: ", length $body,
        "\r\n\r\n$body";
}
"#;

const MANIFEST: &str = r#"
name = "shop"
domain = "shop.test"
image.container = false
[db]
[release]
command = "psql $DATABASE_URL -c 'CREATE TABLE IF NOT EXISTS visits (path text)'"
"#;

/// The directory of the real `psql`; the one in `/usr/bin` is a wrapper.
fn postgres_bin() -> Option<String> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let bin =
        versions.map(|version| version.path().join("bin")).find(|it| it.join("psql").exists());
    Some(bin?.display().to_string())
}

fn debian(root: &Path, postgres: &str) {
    for directory in ["bin", "lib", "lib64"] {
        fs::create_dir_all(root.join("usr").join(directory)).unwrap();
        symlink(format!("usr/{directory}"), root.join(directory)).unwrap();
    }
    let programs = ["/bin/sh", "/bin/cat", "/bin/ls", "/usr/bin/id", "/usr/bin/perl"];
    programs.iter().for_each(|program| copy_program(root, program));
    copy_program(root, &format!("{postgres}/psql"));
    copy_file(root, "/etc/debian_version");
    let files = run(Command::new("dpkg").args(["-L", "perl-base"]), SOON).expect(0).stdout;
    let is_module = |file: &&str| file.ends_with(".pm") || file.ends_with(".so");
    files.lines().filter(is_module).for_each(|file| copy_file(root, file));
    write_file(root, "etc/passwd", "root:x:0:0:root:/root:/bin/sh\n");
    write_file(root, "srv/deleted", "");
}

fn visit(cluster: &Cluster, expected: &str) -> String {
    until(&format!("the app responds with {expected:?}"), SOON, || {
        let response = http::get(cluster.http("n1"), "shop.test", "/visit").ok()?;
        Some(response.text()).filter(|text| text.starts_with(expected))
    })
}

// test: slice, containers
#[test]
fn a_debian_image_serves_requests_and_reaches_its_database() {
    let Some(postgres) = postgres_bin() else {
        return skip("psql is not installed; it is Debian's postgresql-client");
    };
    let cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.dir().join("shop");
    let (base, app, outside) = (folder.join("base"), folder.join("app"), folder.join("outside"));
    debian(&base, &postgres);
    write_file(&folder, "rung.toml", MANIFEST);
    write_file(&outside, "hosts", "the node's");
    write_file(&app, "srv/server.pl", SERVER);
    write_file(&app, "srv/.wh.deleted", "");
    write_file(&app, "usr/share/shop/chunk.js", "chunk");
    fs::create_dir(app.join("etc")).unwrap();
    symlink(outside.join("hosts"), app.join("etc/hosts")).unwrap();
    symlink(&outside, app.join("dev")).unwrap();
    let settings = json!({
        "Entrypoint": ["perl", "server.pl"], "Cmd": ["it's $me"], "WorkingDir": "/srv",
        "Env": [format!("PATH={postgres}:/usr/bin"), "GREETING=image", "PORT=80"],
    });
    let image = Layout::new(folder.join("image"), &[&base, &app], &settings);
    let path = folder.display().to_string();

    cluster.ctl(&["deploy", &path, "--image", &image.archive()]).expect(0);
    assert_eq!(visit(&cluster, "it's $me image"), "it's $me image 1\n");

    let shell = |script: &str| cluster.ctl(&["run", "shop", "--", "sh", "-c", script]);
    let listed = shell("echo $PWD * /*").expect(0).stdout;
    assert_eq!(
        listed.trim(),
        "/srv server.pl /bin /dev /etc /lib /lib64 /proc /run /srv /sys /tmp /usr"
    );
    shell(&format!("test -e {path}")).expect(1);
    shell("id -un && test $(id -u) != 0 && cat /etc/debian_version /proc/uptime").expect(0);
    shell("for d in /tmp /srv /dev/shm $HOME $TMPDIR; do echo > $d/new || exit; done").expect(0);
    shell("test ! -e /srv/new && echo logged > /dev/stdout").expect(0).saying("logged");
    let hosts = shell("cat /etc/hosts").expect(0).stdout;
    assert_eq!(hosts, fs::read_to_string("/etc/hosts").unwrap());
    assert_eq!(fs::read_to_string(outside.join("hosts")).unwrap(), "the node's");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);

    write_file(
        &folder,
        "rung.toml",
        &format!("sandbox = true\n{MANIFEST}[env]\nGREETING = 'registry'\n"),
    );
    let reference = format!("{}/acme/shop:1", image.serve());
    let deploy = cluster.ctl(&["deploy", &path, "--image", &reference]);
    deploy.expect(0).saying("pulling").saying("uploading 0 of");
    assert_ne!(visit(&cluster, "it's $me registry"), "it's $me registry 1\n");

    let deploy_static = |dir: &str| {
        let section = format!("[static]\ndir = '{dir}'\nimmutable = true");
        write_file(&folder, "rung.toml", &format!("{MANIFEST}{section}"));
        cluster.ctl(&["deploy", &path, "--image", &reference])
    };
    deploy_static("/none").expect(2).saying("the image has no directory /none");
    // The second release lacks the file.
    for dir in ["/usr/share/shop", "/srv"] {
        deploy_static(dir).expect(0);
        let response = http::get(cluster.http("n1"), "shop.test", "/static/chunk.js").unwrap();
        assert!(response.text() == "chunk" && response.head.contains("immutable"), "{response:?}");
    }
}

// test: slice, containers
#[test]
fn an_image_without_a_shell_runs_plain_commands() {
    let cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.dir().join("bare");
    let root = folder.join("root");
    copy_program(&root, "/bin/sleep");
    let image = Layout::new(folder.join("image"), &[&root], &json!({})).archive();
    let deploy = |manifest: &str| {
        write_file(&folder, "rung.toml", &format!("name = 'bare'\n{manifest}"));
        cluster.ctl(&["deploy", &folder.display().to_string(), "--image", &image])
    };
    deploy("domain = 'bare.test'").expect(2).saying("neither ENTRYPOINT nor CMD");
    deploy("domain = 'bare.test'\n[web]\nhealth = 'up'").expect(2).saying("line 4");
    let worker = "[worker.w]\ncommand = \"sleep '1000'\"\n[release]\ncommand = ";
    deploy(&format!("{worker}'sleep 0 && sleep 0'")).expect(1).saying("no /bin/sh");
    deploy(&format!("{worker}'sleep 0'")).expect(0);
    cluster.ctl(&["run", "bare", "--", "sleep", "0"]).expect(0);
}
