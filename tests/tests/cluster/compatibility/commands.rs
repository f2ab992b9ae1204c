//! `ctl` of the last release with a new node, and the reverse.

use std::fs;
use std::path::Path;
use std::process::Command;

use rung_tests::amqp::Amqp;
use rung_tests::app::Hello;
use rung_tests::cluster::{SOON, binaries};
use rung_tests::process::Run;
use rung_tests::{Cluster, eventually, run};

use super::upgrades::{LATEST, programs, released};

/// Each line has a command, `=>`, and a part of its output. With `!`, the command fails.
/// These run on the Unix socket, and again on the operator port.
const EVERYWHERE: &str = "\
status => hello
top => n1
top --routes -o json => routes
history -o json => series
events => hello
logs lb -o json =>
capacity => web
!can-lose n1 => n1
explain hello => hello
audit => deploy
op ls => deploy
app show hello => hello.test
app metrics hello => no [metrics]
releases hello => RELEASE
env ls hello => COLOR
run hello -- echo printed => printed
cron ls -o json => []
volume ls -o json => []
alert ls -o json => rules
!alert test chat => no receiver chat
db ls => hello
db top => n1
db url hello => postgres://hello:
db backup hello --to hello.db => hello.db
db restore hello hello.db --replace => hello
db scrub hello => pages compared
db tail ls hello -o json => []
!db tail show hello none => none
shard ls hello => n1
shard advise hello -o json => {
shard hot hello -o json => keys
cache => n1
cache url hello => redis://
cache set hello a/b value => a/b is set
cache get hello a/b => value
cache locate hello a/b => n1
cache purge hello => is empty
queue url hello => amqp://
queue ls => jobs
queue show hello/jobs => CONSUMERS
queue peek hello/jobs -o json => jobs
queue purge hello/jobs => purged
redis show => hello
redis url hello => redis://hello:
files env hello => hello
files cp rung.toml hello:copy =>
files cp hello:copy - => hello.test
files du => hello
cert ls => hello.test
cdn top -o json => assets
cdn cold -o json => assets
dns set mail.hello.test A 192.0.2.25 =>
dns ls => hello.test
dns export hello.test => 192.0.2.25
dns secondary ls -o json => []
dc near -o json => {}
dc geo -o json => {
trace hello.test/up => 200
token create => rung1.
token ls -o json => uses_left
!token rm 0000 => 0000
operator ls => ada
";

const ON_THE_SOCKET: &str = "\
ui => /ui?ticket=
queue rm hello/jobs => deleted
backup setup ./offsite --key-out recovery.key => offsite
backup now => hello
backup status => offsite
db create reports =>
db rm reports => reports
";

// test: slice
#[test]
fn the_released_ctl_operates_a_new_node() {
    with_release(|old| operate(&binaries(), old));
}

// test: slice
#[test]
fn the_new_ctl_operates_a_released_node() {
    with_release(|old| operate(old, &binaries()));
}

pub fn with_release(test: impl FnOnce(&Path)) {
    let Some(released) = released(LATEST) else { return };
    let old = tempfile::tempdir().unwrap();
    programs(&released, old.path());
    test(old.path());
}

/// Runs every command with the programs in these folders.
fn operate(node_programs: &Path, ctl_programs: &Path) {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(1));
    cluster.install(node_programs);
    let ip = cluster.ip("n1").to_string();
    cluster.spawn("n1", &["--name", "n1", "--bind", &ip, &format!("--admin={ip}:7443")]);
    eventually("n1 responds", SOON, || cluster.status_of("n1").is_some());
    cluster.wait_settled();
    let web = "[db]\n[cache]\n[queue]\n[redis]\n[files]\n[cdn]";
    let app = cluster.hello(&Hello { instances: 1, web, ..Hello::default() });
    let ctl = |token: Option<&str>, line: &str| {
        let mut command = Command::new(ctl_programs.join("ctl"));
        match token {
            Some(token) => {
                command.env("RUNG_URL", format!("https://{ip}:7443")).env("RUNG_TOKEN", token)
            }
            None => command.arg("--data").arg(cluster.data("n1")),
        };
        run(command.current_dir(app.path()).args(line.split(' ')), 2 * SOON)
    };

    ctl(None, "deploy .").expect(0);
    ctl(None, "env set hello COLOR=blue").expect(0);
    let database = ctl(None, "db url hello").expect(0).stdout;
    run(
        Command::new("psql").args([
            database.trim(),
            "-c",
            "create table notes (id int primary key)",
        ]),
        SOON,
    )
    .expect(0);
    let url = cluster.queue_url("n1", "hello");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { drop(Amqp::open(&url, "jobs").await.unwrap()) });
    eventually("the queue is listed", SOON, || ctl(None, "queue ls").says("jobs"));
    let token = ctl(None, "operator create ada --role admin").expect(0).stdout;
    let token = Some(token.trim());
    eventually("the token works", SOON, || ctl(token, "status").code == 0);

    let mut failed = check(EVERYWHERE, |line| ctl(None, line));
    fs::remove_file(app.path().join("hello.db")).unwrap();
    failed.extend(check(EVERYWHERE, |line| ctl(token, line)));
    failed.extend(check(ON_THE_SOCKET, |line| ctl(None, line)));
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Returns the runs that differ from the table.
fn check(table: &str, ctl: impl Fn(&str) -> Run) -> Vec<String> {
    let differs = |line: &str| {
        let (command, expected) = line.split_once(" =>").unwrap();
        let result = ctl(command.trim_start_matches('!'));
        let matches =
            (result.code != 0) == command.starts_with('!') && result.says(expected.trim());
        (!matches).then(|| format!("{line}: {result}"))
    };
    table.lines().filter_map(differs).collect()
}
