//! A site with every kind of store, and a record of what it has acknowledged.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, run, until};
use tokio::runtime::Runtime;

use crate::backup_stores::{drain, publish};
use crate::disaster::file;
use crate::durable_redis::call;
use crate::lost_stores::deploy;

/// Part of every stored value, so that a test can find it in the files.
pub const MARKER: &str = "acknowledged-value";
const STORES: [&str; 5] = ["shop", "blog", "queue/shop", "redis/shop", "files/shop"];
const SHOP: &str = "name = 'shop'\ndomain = 'shop.test'\n\
    [db]\n[queue]\n[files]\n[redis]\n[web]\ninstances = 3\n\
    command = 'exec python3 -m http.server -b $HOST $PORT'";
const BLOG: &str = "name = 'blog'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n\
    [db]\nengine = 'postgres'";

#[derive(Clone, Default)]
pub struct Written {
    pub values: BTreeSet<String>,
    /// Those that are still in the queue.
    jobs: BTreeSet<String>,
}

pub struct Site {
    pub cluster: Cluster,
    /// The node that clients use.
    pub via: String,
    pub written: Written,
    runtime: Runtime,
}

impl Site {
    pub fn start() -> Self {
        let cluster = Cluster::builder().nodes(3).argument("--simulate-links").start();
        file(&cluster, "shop/index.html", MARKER);
        deploy(&cluster, "shop", SHOP);
        deploy(&cluster, "blog", BLOG);
        let runtime = Runtime::new().unwrap();
        let site = Self { cluster, via: "n1".to_owned(), written: Written::default(), runtime };
        for app in ["shop", "blog"] {
            site.sql(app, "CREATE TABLE IF NOT EXISTS t (v text)");
        }
        site.wait_whole();
        site
    }

    /// Repeats a command until it succeeds.
    pub fn ctl(&self, arguments: &[&str]) -> String {
        let end = Instant::now() + SOON * 2;
        until("the command succeeds", SOON * 4, || {
            let run = self.cluster.ctl_of(&self.via, arguments);
            (run.code == 0 || Instant::now() > end).then(|| run.expect(0).stdout)
        })
    }

    pub fn sql(&self, app: &str, statement: &str) -> BTreeSet<String> {
        let url = self.cluster.url(&self.via, app);
        until(statement, SOON, || {
            let run = run(Command::new("psql").args(["-XAtqc", statement, &url]), SOON);
            (run.code == 0).then(|| run.stdout.lines().map(str::to_owned).collect())
        })
    }

    pub fn wait_whole(&self) {
        self.ctl(&["can-lose", "1"]);
    }

    pub fn wait_reported(&self, text: &str) {
        eventually(text, SOON, || {
            self.cluster.ctl_of(&self.via, &["doctor", "-o", "json"]).says(text)
        });
    }

    pub fn promote(&self, node: &str) {
        for store in STORES {
            self.ctl(&["promote", node, "--database", store]);
        }
    }

    /// Writes a new value to every store, and prints when each had acknowledged it.
    pub fn write(&mut self) {
        let (value, start) = (format!("{MARKER}-{}", self.written.values.len()), Instant::now());
        let insert = format!("INSERT INTO t VALUES ('{value}')");
        self.sql("shop", &insert);
        let () = call(&self.cluster, &self.via, "shop", redis::cmd("SADD").arg("s").arg(&value));
        let queue = self.cluster.queue_url(&self.via, "shop");
        until("a job is confirmed", SOON, || self.runtime.block_on(publish(&queue, &value)).ok());
        let blob = file(&self.cluster, "blob", &value.repeat(1000));
        self.ctl(&["files", "cp", &blob, &format!("shop:{value}")]);
        let embedded = start.elapsed();
        self.sql("blog", &insert);
        println!("embedded stores after {embedded:.1?}, PostgreSQL after {:.1?}", start.elapsed());
        self.ctl(&["env", "set", "blog", &format!("V{}=1", self.written.values.len())]);
        self.written.jobs.insert(value.clone());
        self.written.values.insert(value);
    }

    /// A request may fail and is then repeated, but the first answer must be right.
    pub fn verify(&mut self) {
        let values = &self.written.values;
        assert_eq!(&self.sql("shop", "SET rung.read = linearizable; SELECT v FROM t"), values);
        assert_eq!(&self.sql("blog", "SELECT v FROM t"), values);
        let members: BTreeSet<String> =
            call(&self.cluster, &self.via, "shop", redis::cmd("SMEMBERS").arg("s"));
        assert_eq!(&members, values);
        let (blob, variables) = (self.cluster.dir().join("read"), self.ctl(&["env", "ls", "blog"]));
        for (number, value) in values.iter().enumerate() {
            self.ctl(&["files", "cp", &format!("shop:{value}"), blob.to_str().unwrap()]);
            assert_eq!(std::fs::read_to_string(&blob).unwrap(), value.repeat(1000));
            std::fs::remove_file(&blob).unwrap();
            assert!(variables.contains(&format!("V{number}")), "{variables}");
        }
        let queue = self.cluster.queue_url(&self.via, "shop");
        let jobs = until("the queue is read", SOON, || self.runtime.block_on(drain(&queue)).ok());
        // Delivery is at least once.
        let jobs = BTreeSet::from_iter(jobs);
        assert!(jobs.is_superset(&self.written.jobs) && jobs.is_subset(values), "{jobs:?}");
        self.written.jobs.clear();
    }

    /// Reads a file of the release in a new process on `node`.
    pub fn verify_release(&self, node: &str) {
        let others = Vec::from_iter(["n1", "n2", "n3"].into_iter().filter(|it| *it != node));
        others.iter().for_each(|other| drop(self.ctl(&["node", "cordon", other])));
        let script = "echo $RUNG_NODE; cat index.html";
        let output = self.ctl(&["run", "shop", "--no-tty", "--", "sh", "-c", script]);
        assert_eq!(output.trim(), format!("{node}\n{MARKER}"));
        others.iter().for_each(|other| drop(self.ctl(&["node", "uncordon", other])));
    }
}
