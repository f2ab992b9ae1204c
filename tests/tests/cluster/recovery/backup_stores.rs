//! Off-site backups of a sharded database, a queue, a bucket and a Redis, through the loss of their
//! uploader.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use lapin::options::{
    BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties};
use rung_api::{BackupStatus, Top};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, run, until};
use tokio::runtime::Runtime;

use crate::disaster::file;
use crate::durable_redis::call;

const MANIFEST: &str = "name = 'shop'\ndomain = 'shop.test'\n[db]\n[queue]\n[files]\n[redis]\n\
    [web]\ncommand = 'exec python3 -m http.server -b $HOST $PORT'";
const TABLE: &str = "CREATE TABLE orders (id bigint PRIMARY KEY, batch integer NOT NULL);
    COMMENT ON TABLE orders IS 'shard key: id'";
const QUEUE: &str = "mail";

struct Site {
    cluster: Cluster,
    /// The node through which clients connect.
    node: String,
    runtime: Runtime,
}

/// A batch's file. It is too large to be stored with its metadata.
fn content(batch: u32) -> String {
    format!("{batch}\n").repeat(600_000)
}

async fn open_queue(url: &str) -> Result<(Connection, Channel), lapin::Error> {
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let options = QueueDeclareOptions::durable();
    channel.queue_declare(QUEUE.into(), options, FieldTable::default()).await?;
    Ok((connection, channel))
}

pub(crate) async fn publish(url: &str, body: &str) -> Result<(), lapin::Error> {
    let (_connection, channel) = open_queue(url).await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let options = BasicPublishOptions::default();
    let properties = BasicProperties::default().with_delivery_mode(2);
    let sent = channel.basic_publish("".into(), QUEUE.into(), options, body.as_bytes(), properties);
    assert!(matches!(sent.await?.await?, Confirmation::Ack(None)));
    Ok(())
}

pub(crate) async fn drain(url: &str) -> Result<Vec<String>, lapin::Error> {
    let (_connection, channel) = open_queue(url).await?;
    let mut bodies = Vec::new();
    while let Some(got) = channel.basic_get(QUEUE.into(), BasicGetOptions { no_ack: true }).await? {
        bodies.push(String::from_utf8_lossy(&got.delivery.data).into_owned());
    }
    Ok(bodies)
}

impl Site {
    fn start() -> Self {
        let cluster = Cluster::builder().nodes(3).start();
        file(&cluster, "shop/rung.toml", MANIFEST);
        cluster.ctl(&["deploy", cluster.dir().join("shop").to_str().unwrap()]).expect(0);
        cluster.ctl(&["scale", "replicas", "2"]).expect(0);
        cluster.wait_serving("shop", 2);
        let site = Self { cluster, node: "n1".to_owned(), runtime: Runtime::new().unwrap() };
        site.sql("shop", TABLE);
        let [target, key] = ["target", "key"].map(|name| site.path(name));
        site.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
        site
    }

    fn path(&self, name: &str) -> String {
        self.cluster.dir().join(name).display().to_string()
    }

    #[track_caller]
    fn ctl(&self, arguments: &[&str]) -> Run {
        self.cluster.ctl_of(&self.node, arguments)
    }

    #[track_caller]
    fn sql(&self, database: &str, statement: &str) -> String {
        let mut psql = Command::new("psql");
        psql.args(["-XAtc", statement, &self.cluster.url(&self.node, database)]);
        // A change of the primary aborts a transaction without any effect.
        let is_aborted = |it: &Run| it.says("nothing was changed") || it.says("was rolled back");
        let ended = until("the statement is not aborted", SOON, || {
            Some(run(&mut psql, SOON)).filter(|it| !is_aborted(it))
        });
        ended.expect(0).stdout.trim().to_owned()
    }

    /// Adds 100 rows, a job, a set member and a file, and overwrites the file `latest`. Returns
    /// a time after that, once it is off site.
    fn write(&self, batch: u32) -> String {
        let (first, last) = (batch * 100, batch * 100 + 99);
        let rows = format!("FROM PROGRAM 'seq -f %g,{batch} {first} {last}' CSV");
        self.sql("shop", &format!("\\copy orders (id, batch) {rows}"));
        let url = self.cluster.queue_url(&self.node, "shop");
        self.runtime.block_on(publish(&url, &batch.to_string())).unwrap();
        let () =
            call(&self.cluster, &self.node, "shop", redis::cmd("ZADD").arg("z").arg(&[batch; 2]));
        let source = file(&self.cluster, "upload", &content(batch));
        for key in [format!("shop:{batch}"), "shop:latest".to_owned()] {
            self.ctl(&["files", "cp", &source, &key]).expect(0);
        }
        let written = jiff::Timestamp::now();
        self.ctl(&["backup", "now"]).expect(0);
        let status = self.ctl(&["backup", "status", "-o", "json"]).json();
        let status: BackupStatus = serde_json::from_value(status).unwrap();
        assert!(status.apps[0].newest_ms >= u64::try_from(written.as_millisecond()).ok());
        format!("{written:.3}")
    }

    /// Checks that an app has exactly the batches up to `last`. It consumes the jobs.
    #[track_caller]
    fn expect_batches(&self, app: &str, last: u32) {
        let rows = self.sql(app, "SELECT count(*), max(batch) FROM orders");
        assert_eq!(rows, format!("{}|{last}", last * 100));
        let jobs = self.runtime.block_on(drain(&self.cluster.queue_url(&self.node, app))).unwrap();
        assert_eq!(jobs, (1..=last).map(|batch| batch.to_string()).collect::<Vec<_>>());
        let members: Vec<u32> =
            call(&self.cluster, &self.node, app, redis::cmd("ZRANGE").arg(&["z", "0", "-1"]));
        assert_eq!(members, Vec::from_iter(1..=last));

        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (format!("{app}:"), dir.path().display().to_string());
        self.ctl(&["files", "cp", "--recursive", &from, &to]).expect(0);
        let files = fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
        let files = files.map(|it| {
            (it.file_name().into_string().unwrap(), fs::read_to_string(it.path()).unwrap())
        });
        let files: BTreeMap<String, String> = files.collect();
        let mut expected: BTreeMap<String, String> =
            (1..=last).map(|batch| (batch.to_string(), content(batch))).collect();
        expected.insert("latest".to_owned(), content(last));
        assert!(files == expected, "{app} has other files: {:?}", files.keys());
    }

    /// The stores' objects in the target whose paths match a pattern, sorted.
    fn objects(&self, pattern: &str) -> Vec<PathBuf> {
        let (stores, pattern) = (self.path("target/stores"), format!("*{pattern}*.age"));
        let found = run(Command::new("find").args([stores.as_str(), "-path", &pattern]), SOON);
        let mut paths: Vec<PathBuf> = found.stdout.lines().map(PathBuf::from).collect();
        paths.sort();
        paths
    }

    /// The node that uploads the first shard of the database.
    fn uploader(&self) -> String {
        until("the database has an uploader", SOON, || {
            let top: Top = serde_json::from_value(self.ctl(&["top", "-o", "json"]).json()).unwrap();
            let mut nodes = top.nodes.into_iter();
            let uploads = |path: &str| path.ends_with("replica:shop/uploader");
            nodes.find(|node| node.actors.iter().any(|it| uploads(&it.path))).map(|node| node.name)
        })
    }

    /// Checks that a restore fails without these objects, and still restores the database.
    #[track_caller]
    fn expect_failure_without(&self, objects: &[PathBuf], messages: &[&str], rows: &[&str]) {
        assert!(!objects.is_empty());
        let hidden = |path: &PathBuf| path.with_extension("hidden");
        objects.iter().for_each(|path| fs::rename(path, hidden(path)).unwrap());
        let refused = self.ctl(&["backup", "restore", "shop", "--as", "broken"]);
        assert!(messages.iter().any(|it| refused.says(it)), "{}", refused.stderr);
        assert_ne!(refused.code, 0);
        let count = self.sql("broken", "SELECT count(*) FROM orders");
        assert!(rows.contains(&count.as_str()), "{count} rows");
        self.ctl(&["app", "rm", "broken", "--with-data"]).expect(0);
        objects.iter().for_each(|path| fs::rename(hidden(path), path).unwrap());
    }
}

// test: ci
#[test]
fn stores_are_restored_to_points_before_and_after_a_failover_of_their_uploader() {
    let mut site = Site::start();
    let before_split = site.write(1);
    site.ctl(&["shard", "split", "shop"]).expect(0);
    site.write(2);

    let (uploader, bases) = (site.uploader(), site.objects("/base-"));
    site.cluster.kill(&uploader);
    site.node = site.cluster.primary("shop", &[]);
    let after_failover = site.write(3);
    site.write(4);
    assert_eq!(site.objects("/base-"), bases, "the new uploaders continue the chains");
    site.cluster.restart(&uploader);
    site.cluster.wait_joined(&uploader);

    site.ctl(&["backup", "restore", "shop", "--at", &after_failover, "--as", "copy"]).expect(0);
    site.expect_batches("copy", 3);

    let entries = site.objects("shop.queue.*/entries-");
    // The database goes back to the queue's last intact point, which may precede the last batch.
    // The message depends on whether the watermarks already cover the lost object.
    let messages = ["has lost the backup of queue/shop", "files are missing"];
    site.expect_failure_without(&entries[entries.len() - 1..], &messages, &["300", "400"]);
    site.expect_failure_without(
        &site.objects("shop.files.*/blobs/"),
        &["missing or damaged"],
        &["400"],
    );

    // In place: the broker is running, and the database has another number of shards.
    site.ctl(&["backup", "restore", "shop", "--at", &before_split, "--accept-data-loss"]).expect(0);
    site.expect_batches("shop", 1);
}

// test: slice
#[test]
fn a_reverted_cluster_begins_new_chains_and_the_old_ones_stay_restorable() {
    let mut site = Site::start();
    let nodes = site.cluster.running();
    let while_stopped = |site: &mut Site, script: &str| {
        nodes.iter().for_each(|node| assert_eq!(site.cluster.stop(node), Some(0)));
        for data in nodes.iter().map(|node| site.cluster.data(node)) {
            run(Command::new("sh").args(["-ec", script]).arg(data), SOON).expect(0);
        }
        nodes.iter().for_each(|node| site.cluster.restart(node));
        site.cluster.wait_serving("shop", 2);
        let queue = site.cluster.queue_url(&site.node, "shop");
        until("the queue and the bucket are back", SOON, || {
            let has_queue = site.runtime.block_on(async { open_queue(&queue).await.is_ok() });
            (has_queue && site.ctl(&["files", "ls", "shop:"]).code == 0).then_some(())
        });
    };
    let archive = site.path("archive");
    fs::create_dir(&archive).unwrap();
    site.ctl(&["db", "archive", "shop", "--to", &archive]).expect(0);
    site.write(1);
    while_stopped(&mut site, r#"cp -a "$0" "$0.snapshot""#);
    site.write(2);
    let before_revert = site.write(3);
    while_stopped(&mut site, r#"rm -r "$0"; mv "$0.snapshot" "$0""#);
    site.write(2);
    assert!(site.ctl(&["doctor"]).says("a new chain has begun"));

    site.ctl(&["backup", "restore", "shop", "--as", "current"]).expect(0);
    site.expect_batches("current", 2);
    site.ctl(&["backup", "restore", "shop", "--at", &before_revert, "--as", "undone"]).expect(0);
    site.expect_batches("undone", 3);
    let mut folders = fs::read_dir(&archive).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(folders.any(|name| name.to_string_lossy().starts_with("diverged-")));
}
