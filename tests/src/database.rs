//! A cluster's databases, as `ctl` shows and changes them.

use std::time::Duration;

use rung_api::{DatabaseReplica, DatabaseShard, DatabaseUrl, Status};

use crate::cluster::{Cluster, SOON};
use crate::process::{Run, run};
use crate::sql::Door;
use crate::wait::{eventually, until};
use crate::workload::Doors;

/// Longer than `ctl` waits for a node that does not answer.
const ASK: Duration = Duration::from_secs(30);

impl Cluster {
    /// Creates a database with so many copies beside the primary's, and waits until
    /// all of them serve.
    #[track_caller]
    pub fn create_database(&self, database: &str, replicas: usize) {
        // Without the engine, which former versions do not know.
        self.create_with(&["db", "create", database], database, replicas);
    }

    /// The same on an engine.
    #[track_caller]
    pub fn create_database_on(&self, engine: &str, database: &str, replicas: usize) {
        self.create_with(&["db", "create", database, "--engine", engine], database, replicas);
    }

    #[track_caller]
    fn create_with(&self, create: &[&str], database: &str, replicas: usize) {
        self.ctl(create).expect(0);
        if replicas > 0 {
            self.ctl(&["scale", "replicas", &replicas.to_string()]).expect(0);
        }
        self.wait_serving(database, replicas);
    }

    /// The first shard of a database in the eyes of a node.
    #[track_caller]
    fn shard_of(&self, node: &str, database: &str) -> Option<DatabaseShard> {
        let asked = run(&mut self.ctl_command(node, &["status", "-o", "json"]), ASK);
        let status: Status = serde_json::from_str(&asked.stdout).ok()?;
        status.db.into_iter().find(|shard| shard.database == database && shard.shard == 0)
    }

    /// The first shard of a database, in the eyes of whoever knows the latest of the
    /// nodes that run, but for those that are not to be asked.
    #[track_caller]
    pub fn shard(&self, database: &str, except: &[&str]) -> Option<DatabaseShard> {
        let asked = self.running().into_iter().filter(|node| !except.contains(&node.as_str()));
        let known = asked.filter_map(|node| self.shard_of(&node, database));
        known.max_by_key(|shard| (shard.epoch, shard.position))
    }

    /// The node whose copy takes writes, once there is one.
    #[track_caller]
    pub fn primary(&self, database: &str, except: &[&str]) -> String {
        until("the database has a primary", SOON, || {
            let primary = self.shard(database, except)?.primary?;
            (self.is_up(&primary) && !except.contains(&primary.as_str())).then_some(primary)
        })
    }

    /// Until there is a primary and so many copies beside it that serve.
    #[track_caller]
    pub fn wait_serving(&self, database: &str, replicas: usize) -> Duration {
        // Of an even number of copies beyond two, one does not vote.
        let voting = if replicas % 2 == 1 && replicas > 1 { replicas - 1 } else { replicas };
        eventually(&format!("{database} has a primary and {replicas} replicas"), SOON, || {
            let Some(shard) = self.shard(database, &[]) else { return false };
            let serving: Vec<_> = shard.replicas.iter().filter(serves).collect();
            let votes = serving.iter().filter(|replica| replica.votes).count();
            shard.primary.is_some() && serving.len() >= replicas && votes >= voting
        })
    }

    /// Waits until every replica reports the primary's position, and returns their nodes.
    /// Positions are gossiped and may all be stale: before checking a replica's rows, make a
    /// linearizable read on it.
    #[track_caller]
    pub fn wait_level(&self, database: &str) -> Vec<String> {
        until("the replicas have all that the primary has", SOON, || {
            let shard = self.shard(database, &[])?;
            let level =
                |replica: &DatabaseReplica| serves(&replica) && replica.position == shard.position;
            let all = shard.primary.is_some() && shard.replicas.iter().all(level);
            all.then(|| shard.replicas.into_iter().map(|replica| replica.node).collect())
        })
    }

    /// The only server of PostgreSQL that a node runs.
    ///
    /// # Panics
    /// When it has none.
    pub fn server_process(&self, node: &str) -> u32 {
        let homes = std::fs::read_dir(self.data(node).join("pg")).expect("servers");
        let files = homes.flatten().map(|home| home.path().join("data/postmaster.pid"));
        let texts = files.flat_map(std::fs::read_to_string);
        let mut numbers = texts.flat_map(|text| text.lines().next()?.parse().ok());
        numbers.next().expect("a server")
    }

    /// What that server says to its superuser, who does not come through the node.
    ///
    /// # Panics
    /// When the node has none, or the query fails.
    #[track_caller]
    pub fn ask_server(&self, node: &str, query: &str) -> String {
        self.query_server(node, query).expect(0).stdout.trim().to_owned()
    }

    /// Like [`Self::ask_server`], for a server that may be stopped.
    ///
    /// # Panics
    /// When the node has none.
    #[track_caller]
    pub fn query_server(&self, node: &str, query: &str) -> Run {
        let mut homes = std::fs::read_dir(self.data(node).join("pg")).expect("servers").flatten();
        let sockets = homes.next().expect("a server").path().join("run");
        let mut psql = std::process::Command::new("psql");
        psql.arg("-h").arg(sockets).args(["-XAt", "-U", "rung_node", "-c", query, "postgres"]);
        crate::run(&mut psql, SOON)
    }

    /// A node's doors to a database.
    ///
    /// # Panics
    /// When it does not tell the URLs.
    #[track_caller]
    pub fn doors(&self, node: &str, database: &str) -> Doors {
        let urls = until("the node knows the database's URLs", SOON, || {
            let asked = self.ctl_of(node, &["db", "url", database, "-o", "json"]);
            serde_json::from_str::<DatabaseUrl>(&asked.stdout).ok()
        });
        let write = Door::new(node, &urls.url, self.namespace(node));
        let read = write.with_url(&urls.replica_url);
        Doors { write, read }
    }
}

pub(crate) fn serves(replica: &&DatabaseReplica) -> bool {
    replica.state == "serving"
}
