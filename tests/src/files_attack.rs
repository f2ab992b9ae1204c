//! A bucket under attack: clients on three nodes upload, overwrite, copy, rename and delete objects
//! while nodes are killed or cut off and a blob file is corrupted.

pub(crate) mod bodies;
mod clients;
pub(crate) mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use rung_api::{BucketInfo, DatabaseShard};

use self::bodies::blob_files;
use self::clients::{Client, Recorder};
use self::requests::{Endpoint, S3};
use crate::check::Outcome;
use crate::check::objects::{self, Access, Contents};
use crate::cluster::{Cluster, SOON};
use crate::namespaces::Cut;
use crate::wait::{eventually, until};

pub const APP: &str = "attacked";
const MANIFEST: &str = r#"name = "attacked"
domain = "attacked.test"

[web]
command = "exec /usr/bin/python3 app.py"
instances = 3
health = "/up"

[files]
dirs = ["media"]
"#;
/// How long unreferenced blobs are retained. An upload that takes longer fails.
const GRACE: &str = "5s";
/// Long enough for a failover.
const CUT: Duration = Duration::from_secs(3);
/// The size of an object whose blob is corrupted, after its first MiB.
const CORRUPTED_BYTES: usize = 1_500_000;
/// Findings of one kind that are printed.
const SHOWN: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    KillPrimary,
    KillReplica,
    KillAll,
    CutPrimary(Cut),
    CutReplica(Cut),
    CorruptBlob,
}

/// A sequence of faults. The first five have a corrupted blob, kills and a cut.
pub fn schedule(count: usize) -> impl Iterator<Item = Fault> {
    use Fault::{CorruptBlob, CutPrimary, CutReplica, KillAll, KillPrimary, KillReplica};
    let first = [KillPrimary, CorruptBlob, CutPrimary(Cut::Both), KillReplica, KillPrimary];
    let second = [CutPrimary(Cut::Out), KillPrimary, CutReplica(Cut::Both), KillAll];
    first.into_iter().chain(second).chain([CutPrimary(Cut::In)]).cycle().take(count)
}

/// A cluster with a bucket, and its clients.
#[derive(Debug)]
pub struct FilesAttack {
    cluster: Cluster,
    nodes: Vec<String>,
    /// One for each node.
    clients: Vec<Client>,
    recorder: Arc<Recorder>,
    threads: Vec<JoinHandle<()>>,
    repairs: Vec<Duration>,
}

#[derive(Clone, Debug)]
pub struct Findings {
    pub writes: u64,
    pub renames: u64,
    pub reads: usize,
    /// The number of failed requests, by outcome.
    pub failures: BTreeMap<String, usize>,
    pub faults: Vec<objects::Fault>,
    /// The time from each corruption until the file was correct again.
    pub repairs: Vec<Duration>,
    /// The blob files that remain after all objects were deleted.
    pub garbage: Vec<PathBuf>,
}

impl FilesAttack {
    /// Starts the cluster, the app and two clients on each node. It needs network namespaces.
    ///
    /// # Panics
    /// When the app cannot be deployed.
    #[track_caller]
    pub fn begin() -> Self {
        let builder = Cluster::builder().nodes(3).alone().dcs(&["east", "west", "north"]);
        let mut cluster = builder.on_machines().variable("RUNG_FILES_GRACE", GRACE).start();
        // Renames go through n1's load balancer, which must return to it after a fault.
        cluster.ctl(&["scale", "lb", "3"]).expect(0);
        let folder = cluster.new_folder();
        fs::create_dir(&folder).expect("a folder");
        fs::write(folder.join("rung.toml"), MANIFEST).expect("a file");
        fs::write(folder.join("app.py"), include_str!("files_attack/app.py")).expect("a file");
        cluster.ctl(&["deploy", folder.to_str().expect("a plain path")]).expect(0);
        let (nodes, recorder) = (cluster.running(), Recorder::new());
        let client = |(number, node): (u32, &String)| Client {
            number,
            s3: S3::of(&cluster, node),
            app: Endpoint::new(&cluster, "n1", cluster.http("n1")),
            recorder: Arc::clone(&recorder),
        };
        let clients: Vec<Client> = (1..).zip(&nodes).map(client).collect();
        let mut attack =
            Self { cluster, nodes, clients, recorder, threads: Vec::new(), repairs: Vec::new() };
        attack.wait_for_replicas();
        let twice = attack.clients.iter().chain(&attack.clients);
        attack.threads = twice.cloned().map(Client::start).collect();
        attack
    }

    /// Lets the clients work until so many writes and a rename are acknowledged, injects a fault,
    /// and waits until the cluster has recovered.
    #[track_caller]
    pub fn inject(&mut self, fault: Fault, writes_before: u64) {
        let renames = self.recorder.renames.load(Ordering::Relaxed);
        self.wait_for_writes(writes_before);
        eventually("a rename is acknowledged", SOON, || {
            self.recorder.renames.load(Ordering::Relaxed) > renames
        });
        let primary = until("the bucket has a primary", SOON, || self.store()?.primary);
        let replica = self.nodes.iter().rfind(|node| **node != primary).cloned();
        let replica = replica.expect("three nodes");
        match fault {
            Fault::KillPrimary => self.kill(&primary),
            Fault::KillReplica => self.kill(&replica),
            Fault::KillAll => {
                self.cluster.kill_all(&self.nodes);
                self.nodes.iter().for_each(|node| self.cluster.spawn(node, &[]));
            }
            Fault::CutPrimary(cut) => self.cut(&primary, cut),
            Fault::CutReplica(cut) => self.cut(&replica, cut),
            Fault::CorruptBlob => self.corrupt(rand::random_range(0..self.nodes.len())),
        }
        self.wait_for_replicas();
        self.recorder.era.fetch_add(1, Ordering::Relaxed);
    }

    fn kill(&mut self, node: &str) {
        self.cluster.kill(node);
        self.wait_for_writes(10);
        self.cluster.restart(node);
    }

    fn cut(&mut self, node: &str, cut: Cut) {
        let begun = Instant::now();
        self.cluster.machines().expect("machines").isolate(node, cut);
        while begun.elapsed() < CUT {
            self.wait_for_writes(10);
        }
        self.cluster.machines().expect("machines").heal(node);
    }

    /// Changes a byte of a new object's blob on one node, and reads the object on that node.
    fn corrupt(&mut self, index: usize) {
        let (client, data) = (&self.clients[index], self.cluster.data(&self.nodes[index]));
        let (key, version) = until("an upload is acknowledged", SOON, || {
            let version = self.recorder.new_version(CORRUPTED_BYTES);
            let key = format!("media/corrupted-{version}");
            client.put(&key, version).then_some((key, version))
        });
        // A blob file also has checksums, so it is compared with its own earlier contents.
        let read_file = || {
            let (path, _) = blob_files(&data).into_iter().find(|file| file.1 == version)?;
            Some((fs::read(&path).ok()?.get(..CORRUPTED_BYTES)?.to_vec(), path))
        };
        let original = until("the node's blob is corrupted", SOON, || {
            let (original, path) = read_file()?;
            let (file, at) = (fs::OpenOptions::new().write(true).open(path).ok()?, 1_200_000);
            file.write_all_at(&[!original[at]], at as u64).ok().map(|()| original)
        });
        let repair = eventually("the corrupted blob is repaired", SOON, || {
            client.get(&key).is_some() && read_file().is_some_and(|(bytes, _)| bytes == original)
        });
        self.repairs.push(repair);
    }

    /// The bucket's store, according to the node with the newest information.
    fn store(&self) -> Option<DatabaseShard> {
        let of = |node: &String| {
            let listed = self.cluster.ctl_of(node, &["files", "du", "-o", "json"]);
            serde_json::from_str::<Vec<BucketInfo>>(&listed.stdout).ok()?.pop()?.store
        };
        self.nodes.iter().filter_map(of).max_by_key(|store| (store.epoch, store.position))
    }

    #[track_caller]
    fn wait_for_replicas(&self) {
        eventually("the bucket has a primary and two voting replicas", SOON, || {
            self.store().is_some_and(|store| {
                let ready = store.replicas.iter().filter(|it| it.votes && it.state == "serving");
                store.primary.is_some() && ready.count() == 2
            })
        });
    }

    #[track_caller]
    fn wait_for_writes(&self, count: u64) {
        let writes = || self.recorder.writes.load(Ordering::Relaxed);
        let wanted = writes() + count;
        eventually("writes are acknowledged", SOON, || writes() >= wanted);
    }

    /// Stops the clients, reads every key on every node, deletes everything and waits for the
    /// garbage collection.
    ///
    /// # Panics
    /// When an object cannot be read or deleted.
    #[track_caller]
    pub fn end(mut self) -> Findings {
        self.wait_for_writes(10);
        self.recorder.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("a client"));
        let writes = self.recorder.writes.load(Ordering::Relaxed);
        let keys: BTreeSet<_> = self.recorder.history().into_iter().map(|it| it.what.key).collect();
        std::thread::scope(|scope| {
            for client in &self.clients {
                scope.spawn(|| read_all(client, &keys));
            }
        });
        let garbage = self.empty_bucket();
        let history = self.recorder.history();
        let reads = history.iter().filter(|it| matches!(it.what.access, Access::Read(_)));
        Findings {
            writes,
            renames: self.recorder.renames.load(Ordering::Relaxed),
            reads: reads.filter(|read| read.is_acknowledged()).count(),
            failures: self.recorder.failures(),
            faults: objects::check(&history),
            repairs: self.repairs.clone(),
            garbage,
        }
    }

    /// Returns the blob files that are not collected.
    fn empty_bucket(&self) -> Vec<PathBuf> {
        let client = &self.clients[0];
        eventually("the bucket is empty", SOON * 2, || {
            let Ok(keys) = client.s3.keys() else { return false };
            keys.iter().for_each(|key| _ = client.delete(key));
            keys.is_empty() && client.s3.abort_uploads() == Ok(false)
        });
        let begun = Instant::now();
        until("garbage is collected", SOON * 2, || {
            let files = self.nodes.iter().flat_map(|node| blob_files(&self.cluster.data(node)));
            let files: Vec<PathBuf> = files.map(|(path, _)| path).collect();
            (files.is_empty() || begun.elapsed() > SOON).then_some(files)
        })
    }
}

/// A key that a listing omits counts as read and absent. Every other key is downloaded.
fn read_all(client: &Client, keys: &BTreeSet<String>) {
    let invoked = client.recorder.now();
    let listed = until("the bucket is listed", SOON, || client.s3.keys().ok());
    for key in keys {
        if listed.contains(key) {
            until(&format!("{key} is readable"), SOON, || client.get(key));
        } else {
            client.record(invoked, &Outcome::Acknowledged, key, Access::Read(Contents::Absent));
        }
    }
}

impl Drop for FilesAttack {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (history, failures) = (self.recorder.history(), self.recorder.failures());
            eprintln!("{} operations, of which these failed: {failures:#?}", history.len());
            objects::check(&history).iter().take(SHOWN).for_each(|fault| eprintln!("{fault}"));
        }
        self.recorder.is_over.store(true, Ordering::Relaxed);
    }
}

impl Findings {
    pub fn is_sound(&self) -> bool {
        self.faults.is_empty() && self.garbage.is_empty()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writes, renames, reads, failures, faults, repairs, garbage } = self;
        writeln!(
            f,
            "acknowledged: {writes} writes, of which {renames} renames, and {reads} reads"
        )?;
        failures.iter().try_for_each(|(why, count)| writeln!(f, "{count:>8} {why}"))?;
        writeln!(f, "corrupted blobs were repaired after {repairs:?}")?;
        writeln!(f, "{} objects are lost, mixed or resurrected", faults.len())?;
        faults.iter().take(SHOWN).try_for_each(|fault| writeln!(f, "    {fault}"))?;
        writeln!(f, "{} blob files are not collected", garbage.len())?;
        garbage.iter().take(SHOWN).try_for_each(|path| writeln!(f, "    {}", path.display()))
    }
}
