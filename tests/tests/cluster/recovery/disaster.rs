//! All machines are lost, and one command brings the site back from its off-site backups.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use rung_api::{BackupStatus, CronJob};
use rung_test_support::mmdb;
use rung_test_support::skipped;
use rung_tests::clients::{installed, missing, python};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, postgres, run, until};

const MAX_LOSS_MS: u64 = 60_000;
const MOTO_PORT: u16 = 5000;
const OLD_PREFIX: &str = "s3://backups/old";
const TSIG_SECRET: &str = "c2VjcmV0IG9mIHRoZSBkaXNhc3RlciB0ZXN0";
const MANIFEST: &str = r#"
name = "shop"
domain = "shop.test"
[web]
command = "echo $SECRET >index.html; exec python3 -m http.server -b $HOST $PORT"
[db]
[files]
[worker.mail]
command = "exec sleep 3600"
[cron.report]
command = "true"
schedule = "* * * * *"
"#;

/// A helper process that ends with the test.
struct Helper(Child);

impl Helper {
    fn start(command: &mut Command, log: &Path) -> Self {
        let log = File::create(log).unwrap();
        Self(command.stdin(Stdio::null()).stdout(log).spawn().unwrap())
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn tied_to_the_test(program: PathBuf) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program).env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

fn client(mode: &str, variables: &str) -> Command {
    let mut command = tied_to_the_test(python());
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/disaster_client.py")).arg(mode);
    command.envs(variables.lines().filter_map(|line| line.split_once('=')));
    command
}

/// The variables with which the client reaches every store through a node.
fn bindings(cluster: &Cluster, node: &str) -> String {
    let files = cluster.ctl_of(node, &["files", "env", "shop"]).expect(0).stdout;
    let (embedded, postgres) = (cluster.url(node, "shop"), cluster.url(node, "ledger"));
    let queue = cluster.queue_url(node, "shop");
    format!("{files}\nEMBEDDED_URL={embedded}\nPOSTGRES_URL={postgres}\nQUEUE_URL={queue}")
}

pub fn file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.dir().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// The last log line of a node's restore.
pub fn restore_result(cluster: &Cluster, node: &str, count: usize) -> String {
    until("the restore ends", SOON * 2, || {
        assert!(cluster.is_up(node), "{node} has exited");
        let log = fs::read_to_string(cluster.log(node)).unwrap();
        log.lines().filter(|line| line.contains("Next: ")).nth(count - 1).map(str::to_owned)
    })
}

/// Starts moto with the bucket `backups`, and returns its endpoint and a credentials file.
fn start_moto(cluster: &Cluster) -> (Helper, String, String) {
    let (ip, log) = (cluster.ip("n9"), cluster.dir().join("moto.log"));
    let mut command = tied_to_the_test(installed("python/bin/moto_server"));
    command.args(["-H", &ip.to_string(), "-p", &MOTO_PORT.to_string()]).stderr(Stdio::null());
    let moto = Helper::start(&mut command, &log);
    eventually("moto listens", SOON, || TcpStream::connect((ip, MOTO_PORT)).is_ok());
    let (endpoint, keys) =
        (format!("http://{ip}:{MOTO_PORT}"), "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n");
    let variables =
        format!("{keys}AWS_ENDPOINT_URL={endpoint}\nAWS_REGION=us-east-1\nFILES_BUCKET=backups");
    run(&mut client("bucket", &variables), SOON).expect(0);
    (moto, endpoint, file(cluster, "s3.env", keys))
}

/// Returns the file of the site's certificate.
fn create_site(cluster: &Cluster) -> String {
    file(cluster, "shop/rung.toml", MANIFEST);
    cluster.ctl(&["env", "set", "shop", "SECRET=4711"]).expect(0);
    cluster.ctl(&["deploy", cluster.dir().join("shop").to_str().unwrap()]).expect(0);
    cluster.ctl(&["db", "create", "ledger", "--engine", "postgres"]).expect(0);
    let made = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    let chain = file(cluster, "shop.crt", &made.cert.pem());
    let key = file(cluster, "shop.key", &made.signing_key.serialize_pem());
    cluster.ctl(&["cert", "add", &chain, &key]).expect(0);
    cluster.ctl(&["dns", "set", "shop.test", "MX", "10 mail.other.test."]).expect(0);
    let database = cluster.dir().join("country.mmdb");
    let networks = [("192.0.2.0/24", mmdb::Value::country("EU", "DE"))];
    fs::write(&database, mmdb::build("GeoLite2-Country", &networks)).unwrap();
    cluster.ctl(&["dc", "geo", database.to_str().unwrap()]).expect(0);
    let secret = file(cluster, "tsig.txt", TSIG_SECRET);
    cluster.ctl(&["dns", "secondary", "add", "outside", "--secret-file", &secret]).expect(0);
    let webhook = format!("http://{}/alerts", cluster.http("n1"));
    cluster.ctl(&["alert", "add", "pager", "--webhook", &webhook]).expect(0);
    cluster.ctl(&["alert", "rule", "error-rate", "--threshold", "42%"]).expect(0);
    cluster.wait_serving("shop", 2);
    chain
}

/// The newest point at which everything can be restored.
fn restorable_ms(cluster: &Cluster) -> Option<u64> {
    let status = cluster.ctl(&["backup", "status", "-o", "json"]).json();
    let status: BackupStatus = serde_json::from_value(status).unwrap();
    assert_eq!(status.apps.len(), 2);
    status.apps.iter().map(|app| app.newest_ms).min()?
}

/// The times at which the numbers from 1 on were acknowledged.
fn acknowledged(log: &Path) -> Vec<u64> {
    let time = |line: &str| line.strip_suffix('\n')?.split_once(' ')?.1.parse::<u64>().ok();
    fs::read_to_string(log).unwrap().split_inclusive('\n').filter_map(time).collect()
}

fn expect_site(cluster: &Cluster, node: &str, certificate: &str) {
    eventually("the site serves with its secret", SOON, || {
        http::get(cluster.http(node), "shop.test", "/").is_ok_and(|page| page.text() == "4711\n")
    });
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "--cacert", certificate, "--connect-to"]);
    curl.arg(format!("shop.test:443:{}:8443", cluster.ip(node))).arg("https://shop.test/");
    eventually("the certificate is served", SOON, || run(&mut curl, SOON).code == 0);
    let mut dig = Command::new("dig");
    dig.arg(format!("@{}", cluster.ip(node))).args(["-p", "5300", "+short", "shop.test", "MX"]);
    eventually("the record is served", SOON, || run(&mut dig, SOON).says("mail.other.test"));
    let mut dig = Command::new("dig");
    dig.arg(format!("@{}", cluster.ip(node))).args(["-p", "5300", "shop.test", "AXFR", "-y"]);
    dig.arg(format!("hmac-sha256:outside:{TSIG_SECRET}"));
    eventually("the zone is transferred", SOON, || run(&mut dig, SOON).says("mail.other.test"));
    cluster.ctl_of(node, &["dc", "geo"]).expect(0).saying("GeoLite2-Country");
    cluster.ctl_of(node, &["alert", "ls"]).expect(0).saying("pager").saying("42%");
}

fn expect_paused_until_resumed(cluster: &Cluster, node: &str) {
    let workers = || cluster.status_of(node).unwrap().apps[0].workers[0].healthy;
    cluster.ctl_of(node, &["status"]).saying("ctl backup resume shop");
    let jobs = cluster.ctl_of(node, &["cron", "ls", "-o", "json"]).json();
    let jobs: Vec<CronJob> = serde_json::from_value(jobs).unwrap();
    assert_eq!((workers(), jobs[0].running, &jobs[0].last), (0, None, &None));
    cluster.ctl_of(node, &["backup", "resume"]).expect(0);
    eventually("the worker runs", SOON, || workers() == 1);
    assert!(!cluster.ctl_of(node, &["status"]).says("paused"));
}

// test: slice
#[test]
fn one_command_brings_back_a_site_whose_machines_are_all_gone() {
    if skipped(missing().or(postgres::missing())) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(3).alone().start();
    let (_moto, endpoint, credentials) = start_moto(&cluster);
    let certificate = create_site(&cluster);
    let key = cluster.dir().join("recovery.key").display().to_string();
    let access = ["--endpoint", &endpoint, "--credentials-file", &credentials];
    let setup = |cluster: &Cluster, node: &str, prefix: &str| {
        cluster.ctl_of(
            node,
            &[&["backup", "setup", prefix, "--key-out", &key][..], &access[..]].concat(),
        )
    };
    setup(&cluster, "n1", OLD_PREFIX).expect(0);
    until("the first backups are complete", SOON, || restorable_ms(&cluster));

    // Only continuous uploads can save what is written from here on.
    let log = cluster.dir().join("written");
    let writer = Helper::start(&mut client("write", &bindings(&cluster, "n1")), &log);
    let tenth_ms = until("ten numbers are written", SOON, || acknowledged(&log).get(9).copied());
    let promised_ms = until("they are off site", SOON, || {
        restorable_ms(&cluster).filter(|newest_ms| *newest_ms > tenth_ms)
    });
    let (old_id, nodes, lost_ms) = (cluster.status().cluster.id, cluster.running(), now_ms());
    cluster.kill_all(&nodes);
    drop(writer);
    for node in &nodes {
        eventually("its data is deleted", SOON, || fs::remove_dir_all(cluster.data(node)).is_ok());
    }
    assert!(lost_ms.saturating_sub(promised_ms) < MAX_LOSS_MS);

    let ip = cluster.ip("n4").to_string();
    let restore = ["--name", "n4", "--bind", &ip, "--restore", OLD_PREFIX, "--key", &key];
    cluster.spawn("n4", &[&restore[..], &access[..]].concat());
    let result = restore_result(&cluster, "n4", 1);
    assert!(result.contains("the restore is complete"), "{result}");
    println!("restored in {} ms", now_ms() - lost_ms);
    expect_site(&cluster, "n4", &certificate);
    let found = run(&mut client("read", &bindings(&cluster, "n4")), SOON).expect(0).json();
    let found: BTreeMap<String, Vec<usize>> = serde_json::from_value(found).unwrap();
    let promised = acknowledged(&log).iter().filter(|at_ms| **at_ms < promised_ms).count();
    assert_eq!(found.len(), 4);
    for (store, numbers) in found {
        let expected: Vec<usize> = (1..=numbers.len().max(promised)).collect();
        assert_eq!(numbers, expected, "{store}");
    }

    expect_paused_until_resumed(&cluster, "n4");
    assert_ne!(cluster.status_of("n4").unwrap().cluster.id, old_id);
    setup(&cluster, "n4", OLD_PREFIX).expect(5).saying("another cluster");
    setup(&cluster, "n4", "s3://backups/new").expect(0);
    cluster.ctl_of("n4", &["backup", "now"]).expect(0);
}
