//! An upgrade from the released version: its data, its nodes beside new ones, and why there
//! is no way back.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_test_support::{skip, skip_missing_release};
use rung_tests::amqp::Amqp;
use rung_tests::app::Hello;
use rung_tests::attack::{self, Attack};
use rung_tests::check::{registers, rows};
use rung_tests::cluster::{SOON, binaries};
use rung_tests::jobs::JobLoad;
use rung_tests::load::Plan;
use rung_tests::network::{Company, Turn};
use rung_tests::workload::{Doors, Mix, Workload, make_tables, read_latest_rows};
use rung_tests::{Cluster, Load, eventually, run};

const DATABASE: &str = "orders";
const MIX: Mix = Mix { writers: 1, pause: Duration::from_millis(50), ..Mix::WRITERS };
const AROUND: u64 = 200;
const EARLIER: [&str; 7] =
    ["84f727e", "a995d0c", "d8a6cfd", "80ff9a4", "57c453e", "836f876", "a49e54a"];
pub const LATEST: &str = "5e5a74f";

/// The folder of a release in `RUNG_RELEASED`: its binaries, a large data set, and a script
/// that checks the data.
pub fn released(commit: &str) -> Option<PathBuf> {
    release_with(commit, "rungd.xz")
}

fn release_with(commit: &str, file: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("RUNG_RELEASED").map(|all| Path::new(&all).join(commit));
    let folder = folder.filter(|folder| folder.join(file).exists());
    if folder.is_none() {
        skip_missing_release(commit, file);
    }
    folder
}

/// The released binaries, unpacked.
pub fn programs(released: &Path, to: &Path) {
    for name in ["rungd", "ctl"] {
        let program = File::create(to.join(name)).unwrap();
        let packed = released.join(format!("{name}.xz"));
        let mut unpack = Command::new("xz");
        let unpacked = unpack.arg("-dc").arg(packed).stdout(program).status();
        assert!(unpacked.expect("`xz` is installed").success());
        fs::set_permissions(to.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
}

// test: long, slow
#[test]
fn data_of_the_released_versions_opens() {
    // One after the other, since they use the same addresses.
    EARLIER.into_iter().chain([LATEST]).for_each(open_data_of);
}

fn open_data_of(commit: &str) {
    let Some(released) = release_with(commit, "open.sh") else { return };
    // The data says where its nodes are.
    if TcpListener::bind("127.0.0.11:7401").is_err() {
        return skip("another cluster runs on 127.0.0.11");
    }
    let _turn = Turn::take(Company::Others);
    let mut open = Command::new("bash");
    open.arg(released.join("open.sh")).arg(binaries());
    run(&mut open, 8 * SOON).expect(0).saying(&format!("all data of {commit} opens"));
}

/// Three nodes of a release, and the folder of its programs.
fn start_released(released: &Path) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(3).alone());
    let old = cluster.new_folder();
    fs::create_dir(&old).unwrap();
    programs(released, &old);
    cluster.install(&old);
    cluster.found();
    cluster.make_token(2);
    (2..=3).for_each(|number| cluster.join(number));
    cluster.wait_settled();
    // On a saturated machine they would be measured as distant, which adds an instance.
    for dc in ["east", "west"] {
        cluster.ctl(&["dc", "region", dc, "local"]).expect(0);
    }
    (cluster, old)
}

/// Stops a node, and starts it with the new programs.
fn upgrade(cluster: &mut Cluster, node: &str) {
    restart_with(cluster, node, &binaries());
}

fn restart_with(cluster: &mut Cluster, node: &str, programs: &Path) {
    assert_eq!(cluster.stop(node), Some(0), "{node} stops in order");
    cluster.install(programs);
    cluster.restart(node);
    cluster.wait_settled();
    // Another app's operation may be running.
    eventually("hello has 3 healthy instances", SOON, || {
        cluster.healthy("hello").len() == 3 && cluster.app("hello").web.instances.len() == 3
    });
    cluster.wait_serving(DATABASE, 2);
}

// test: slice, slow
#[test]
fn old_nodes_are_replaced_one_by_one_under_load_and_none_comes_back() {
    let Some(released) = released(LATEST) else { return };
    let (mut cluster, old) = start_released(&released);
    cluster.deploy_hello(&Hello { instances: 3, ..Hello::default() });
    cluster.create_database(DATABASE, 2);
    let nodes = ["n3", "n2", "n1"];
    let doors: Vec<Doors> = nodes.iter().map(|node| cluster.doors(node, DATABASE)).collect();
    make_tables(&doors[0].write, &MIX);
    let writers = Workload::start(&doors, MIX);

    for (position, node) in nodes.into_iter().enumerate() {
        // Clients come through a balancer that stays.
        let through = if node == "n1" { "n2" } else { "n1" };
        let plan = Plan { connections: 16, every: Some(Duration::from_millis(50)) };
        let load = Load::start(cluster.http(through), "hello.test", plan);
        load.go_on_for(AROUND);
        upgrade(&mut cluster, node);
        writers.go_on_for(20);
        load.go_on_for(AROUND);
        load.stop().expect_no_failure(&format!("the upgrade of {node}"));
        let Some(waits_for) = nodes.get(position + 1) else { continue };
        // Nothing new before the last one.
        let status = cluster.status_of(node).expect("it answers");
        let waits = format!("{waits_for} runs 0.8.0");
        assert!(status.warnings.iter().any(|warning| warning.contains(&waits)), "{status:#?}");
    }
    wait_for_new_format(&cluster);
    let records = writers.stop();
    for doors in &doors {
        let there = read_latest_rows(&doors.write).expect("the rows");
        let verdict = rows::check(&records.rows, &there);
        assert!(verdict.faults.is_empty(), "{}: {verdict:?}", doors.write.node);
    }

    // The released version neither opens the data nor joins.
    cluster.stop("n3");
    cluster.make_token(1);
    cluster.install(&old);
    let data = cluster.data("n3").display().to_string();
    cluster.refused(&["--data", &data]).expect(1).saying("data-newer");
    let data = cluster.data("n4").display().to_string();
    let mut arguments = vec!["--data".to_owned(), data];
    arguments.extend(cluster.join_arguments(4));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    cluster.refused(&arguments).expect(1).saying("is too old for this cluster");
    cluster.install(&binaries());
    cluster.restart("n3");
    cluster.wait_settled();
}

// test: slice, slow
#[test]
fn both_engines_and_all_bindings_work_in_a_cluster_of_two_versions() {
    let Some(released) = released(LATEST) else { return };
    let (mut cluster, old) = start_released(&released);
    let command = "psql $DATABASE_URL -c 'SELECT 1' && redis-cli -u $CACHE_URL PING | grep PONG \
                   && echo $QUEUE_URL | grep -q ^amqp && exec ./hello";
    let web = "[db]\nengine = \"postgres\"\n[cache]\n[queue]";
    cluster.deploy_hello(&Hello { instances: 3, command, web, ..Hello::default() });
    cluster.wait_serving("hello", 2);
    cluster.ctl(&["db", "create", DATABASE]).expect(0);
    cluster.wait_serving(DATABASE, 2);
    let nodes = ["n3", "n2", "n1"];
    let workloads = ["hello", DATABASE].map(|database| {
        let doors = nodes.map(|node| cluster.doors(node, database));
        make_tables(&doors[0].write, &MIX);
        (Workload::start(&doors, MIX), doors)
    });

    for node in nodes {
        upgrade(&mut cluster, node);
        cluster.wait_serving("hello", 2);
        // The released `ctl` restarts the instances, which check their bindings on every node.
        let mut ctl = Command::new(old.join("ctl"));
        ctl.arg("--data").arg(cluster.data(node));
        run(ctl.args(["env", "set", "hello", &format!("UPGRADED={node}")]), 4 * SOON).expect(0);
        workloads.iter().for_each(|(writers, _)| writers.go_on_for(20));
    }
    for (writers, doors) in workloads {
        let records = writers.stop();
        let verdict =
            rows::check(&records.rows, &read_latest_rows(&doors[0].write).expect("the rows"));
        println!("{verdict}");
        assert_eq!(verdict.faults, []);
    }
}

// test: slice, slow
#[test]
fn jobs_of_a_released_version_are_delivered_in_order_with_newer_ones() {
    const BATCH: u64 = 1_000;
    let Some(released) = released(LATEST) else { return };
    let (mut cluster, _) = start_released(&released);
    cluster.deploy_hello(&Hello { instances: 3, web: "\n[queue]", ..Hello::default() });
    cluster.create_database(DATABASE, 2);
    let nodes = ["n3", "n2", "n1"];
    let urls = nodes.map(|node| cluster.queue_url(node, "hello"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut published = 0;
    let mut publish = |url: &str| {
        runtime.block_on(async {
            let mut client = Amqp::open(url, "backlog").await.unwrap();
            (published..published + BATCH).for_each(|job| client.publish(&job.to_be_bytes()));
            while client.confirmed().await.unwrap() < BATCH {}
        });
        published += BATCH;
    };

    let load = JobLoad::start(&urls);
    for (node, url) in nodes.into_iter().zip(&urls) {
        publish(url);
        upgrade(&mut cluster, node);
        load.go_on_for(AROUND);
    }
    wait_for_new_format(&cluster);
    urls.iter().for_each(|url| publish(url));
    let leader = cluster.queue_leader("hello", &[]);
    cluster.kill(&leader);
    cluster.restart(&leader);
    cluster.wait_settled();
    load.go_on_for(AROUND);
    load.end().expect_sound();

    runtime.block_on(async {
        let mut client = Amqp::open(&urls[0], "backlog").await.unwrap();
        client.consume(100).await.unwrap();
        for job in 0..published {
            client.take().await.unwrap();
            assert_eq!(client.body().await.unwrap(), job.to_be_bytes());
        }
    });
}

/// `scripts/ci/run_tests.py` selects this test by its name.
// test: ci, slow
#[test]
fn the_latest_release_is_upgraded_node_by_node_with_every_store_in_use() {
    upgrade_with_every_store(LATEST, 1);
}

// test: slice, slow
#[test]
fn a_held_upgrade_is_undone_and_repeated_with_every_store_in_use() {
    upgrade_with_every_store(LATEST, 3);
}

/// The clients and checkers of `db-attack` and `queue-attack`. Each killed node returns upgraded.
// test: slice, slow
#[test]
fn histories_and_jobs_survive_failovers_between_versions() {
    let Some(released) = released(LATEST) else { return };
    let (mut cluster, _) = start_released(&released);
    cluster.deploy_hello(&Hello { web: "\n[queue]", ..Hello::default() });
    let nodes = ["n3", "n2", "n1"];
    let jobs = JobLoad::start(&nodes.map(|node| cluster.queue_url(node, "hello")));
    let mut attack = Attack::begin(cluster, Mix { writers: 3, ..Mix::HISTORIES });
    attack.cluster().install(&binaries());
    for node in nodes {
        let promote = ["promote", node, "--database", attack::DATABASE];
        eventually("it is the primary", SOON, || attack.cluster().ctl(&promote).code == 0);
        attack.go_on_for(50);
        attack.kill_primary();
        attack.pause_primary(Duration::from_secs(2));
        jobs.go_on_for(50);
    }
    wait_for_new_format(attack.cluster());
    attack.kill_everybody();
    jobs.go_on_for(50);
    jobs.end().expect_sound();
    attack.end().expect_sound();
}

fn wait_for_new_format(cluster: &Cluster) {
    eventually("the format is raised", SOON, || {
        fs::read_to_string(cluster.data("n1").join("format")).unwrap().trim()
            == rung_proto::format::FORMAT.to_string()
    });
}

/// The rounds alternate between the new and the released programs.
fn upgrade_with_every_store(commit: &str, rounds: usize) {
    let Some(released) = released(commit) else { return };
    let (mut cluster, old) = start_released(&released);
    let web = "[db]\nengine = \"postgres\"\n[cache]\n[queue]\n[redis]\n[files]";
    cluster.deploy_hello(&Hello { instances: 3, web, ..Hello::default() });
    cluster.ctl(&["scale", "lb", "3"]).expect(0);
    // With a queue, default reads are current in both versions.
    let folder = cluster.new_folder();
    fs::create_dir(&folder).unwrap();
    let manifest = format!(
        "name = '{DATABASE}'\ndomain = 'orders.test'\n[web]\ninstances = 3\n\
         command = 'exec python3 -m http.server -b $HOST $PORT'\n[db]\n[queue]"
    );
    fs::write(folder.join("rung.toml"), manifest).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    let nodes = ["n3", "n2", "n1"];
    let with_reads = Mix { registers: 1, levels: &["DEFAULT"], ..MIX };
    let workloads = [("hello", MIX), (DATABASE, with_reads)].map(|(database, mix)| {
        cluster.wait_serving(database, 2);
        let doors = nodes.map(|node| cluster.doors(node, database));
        make_tables(&doors[0].write, &mix);
        (Workload::start(&doors, mix), doors)
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let queue_urls = nodes.map(|node| cluster.queue_url(node, "hello"));
    let mut written = Vec::new();
    let (barrier, deploy) = start_waiting_deploy(&cluster);

    let hold = cluster.data("n2").join("hold-format");
    fs::write(&hold, "").unwrap();
    for (round, node) in (0..rounds).flat_map(|round| nodes.map(|node| (round, node))) {
        eventually("the node can stop", SOON, || cluster.ctl(&["can-lose", node]).code == 0);
        exchange_keys_and_objects(&cluster, &old, &mut written);
        for url in &queue_urls {
            runtime.block_on(async {
                let mut client = Amqp::open(url, "backlog").await.unwrap();
                client.publish(node.as_bytes());
                while client.confirmed().await.unwrap() < 1 {}
            });
        }
        let through = if node == "n1" { "n2" } else { "n1" };
        let plan = Plan { connections: 4, every: Some(Duration::from_millis(50)) };
        let load = Load::start(cluster.http(through), "hello.test", plan);
        restart_with(&mut cluster, node, &if round % 2 == 0 { binaries() } else { old.clone() });
        cluster.wait_serving("hello", 2);
        workloads.iter().for_each(|(writers, _)| writers.go_on_for(20));
        load.go_on_for(20);
        load.stop().expect_no_failure(&format!("the upgrade of {node}"));
    }
    cluster.ctl(&["status"]).saying("n2 holds the format");
    fs::remove_file(hold).unwrap();
    wait_for_new_format(&cluster);
    cluster.ctl(&["op", "show", &deploy]).saying("running");
    drop(barrier);
    cluster.ctl(&["op", "watch", &deploy]).expect(0);
    cluster.wait_healthy("late", 1);
    exchange_keys_and_objects(&cluster, &old, &mut written);
    runtime.block_on(async {
        let mut client = Amqp::open(&queue_urls[0], "backlog").await.unwrap();
        client.consume(100).await.unwrap();
        for node in nodes.repeat(rounds).into_iter().flat_map(|node| [node; 3]) {
            client.take().await.unwrap();
            assert_eq!(client.body().await.unwrap(), node.as_bytes());
        }
    });
    for (writers, doors) in workloads {
        let records = writers.stop();
        let stored = read_latest_rows(&doors[0].write).expect("the rows");
        assert_eq!(rows::check(&records.rows, &stored).faults, []);
        assert_eq!(registers::check(&records.registers), []);
    }
}

/// Starts a deploy whose process listens only once the socket is closed. Returns its operation.
fn start_waiting_deploy(cluster: &Cluster) -> (TcpListener, String) {
    let barrier = TcpListener::bind("127.0.0.1:0").unwrap();
    let manifest = format!(
        "name = 'late'\ndomain = 'late.test'\n[web]\ninstances = 1\nstart_timeout = '10min'\n\
         command = 'curl -s {}; exec python3 -m http.server -b $HOST $PORT'",
        barrier.local_addr().unwrap()
    );
    let manifest = crate::disaster::file(cluster, "late/rung.toml", &manifest);
    cluster.ctl(&["deploy", &manifest, "--timeout", "2s"]);
    let id = rung_tests::until("the deploy has started", SOON, || {
        let listed = cluster.ctl(&["op", "ls", "-o", "json"]).stdout;
        let all: Vec<rung_api::Operation> = serde_json::from_str(&listed).ok()?;
        Some(all.iter().find(|it| it.summary.contains("late"))?.id.to_string())
    });
    (barrier, id)
}

/// Through each node, reads what the previous one wrote to Redis and the bucket, and adds to it.
/// Uses the `ctl` in `programs`.
fn exchange_keys_and_objects(cluster: &Cluster, programs: &Path, written: &mut Vec<String>) {
    // Too large to be stored with its metadata.
    let content = |written: &[String]| written.concat().repeat(100_000);
    let file = cluster.dir().join("object").display().to_string();
    for node in cluster.running() {
        let ctl = |arguments: &[&str]| {
            let mut ctl = Command::new(programs.join("ctl"));
            run(ctl.arg("--data").arg(cluster.data(&node)).args(arguments), SOON).expect(0).stdout
        };
        assert!(written.is_empty() || ctl(&["files", "cp", "hello:log", "-"]) == content(written));
        written.push(node.clone());
        fs::write(&file, content(written)).unwrap();
        ctl(&["files", "cp", &file, "hello:log"]);

        let url = ctl(&["redis", "url", "hello"]);
        let redis = |command: &[&str]| {
            run(Command::new("redis-cli").args(["-e", "-u", url.trim()]).args(command), SOON)
                .expect(0)
        };
        redis(&["APPEND", "log", &node]);
        assert_eq!(redis(&["GET", "log"]).stdout.trim(), written.concat());
    }
}
