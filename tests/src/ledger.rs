//! Numbered writes to a store of any kind, and the check that it has every acknowledged one.

use std::collections::{BTreeMap, HashSet};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

use lapin::options::{BasicAckOptions, BasicGetOptions};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::check::objects::Contents;
use crate::check::rows::{self, Numbered, Row};
use crate::check::{Outcome, Timed};
use crate::cluster::{Cluster, SOON};
use crate::files_attack::bodies::{body, identify, version};
use crate::files_attack::requests::S3;
use crate::jobs;
use crate::sql::SqlClient;
use crate::wait::{eventually, until};
use crate::workload::{Doors, read_latest_rows};

/// The table of [`Store::Sql`]. Nothing that a writer sends is unique, so repetitions show.
pub const TABLE: &str = "CREATE TABLE IF NOT EXISTS numbered (
    id bigserial PRIMARY KEY, writer int NOT NULL, number bigint NOT NULL, part int NOT NULL);
    COMMENT ON TABLE numbered IS 'shard key: number'";
const PAUSE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(15);
/// Large enough to be stored as a blob.
const OBJECT_BYTES: usize = 5000;

/// A store, as the clients of one node reach it.
#[derive(Clone, Debug)]
pub enum Store {
    Sql(Box<Doors>),
    /// An AMQP URL.
    Queue(String),
    Redis(String),
    Bucket(S3),
}

impl Store {
    /// The bucket of the app [`crate::files_attack::APP`].
    pub fn bucket(cluster: &Cluster, node: &str) -> Self {
        Self::Bucket(S3::of(cluster, node))
    }
}

/// All writes to one store. Dropping it stops its writers.
pub struct Ledger {
    name: &'static str,
    /// The same store through different nodes.
    endpoints: Vec<Store>,
    writers: Vec<Writer>,
    last_writer: u32,
    history: Vec<Timed<Numbered>>,
    /// The jobs that were consumed, or the objects that were downloaded, by earlier checks.
    fetched: HashSet<Row>,
}

struct Writer {
    progress: Arc<Progress>,
    thread: JoinHandle<Vec<Timed<Numbered>>>,
}

#[derive(Default)]
struct Progress {
    acknowledged: AtomicU64,
    should_stop: AtomicBool,
}

impl Ledger {
    pub fn new(name: &'static str, endpoints: Vec<Store>) -> Self {
        let (writers, history, fetched) = Default::default();
        Self { name, endpoints, writers, last_writer: 0, history, fetched }
    }

    /// Starts a writer for each endpoint.
    pub fn start(&mut self) {
        for store in self.endpoints.iter().cloned() {
            self.last_writer += 1;
            let (writer, progress) = (self.last_writer, Arc::<Progress>::default());
            let shared = Arc::clone(&progress);
            let thread = std::thread::spawn(move || write_all(&store, writer, &shared));
            self.writers.push(Writer { progress, thread });
        }
    }

    /// Stops each writer after its next acknowledged write. Returns the number of writes since
    /// [`Ledger::start`], by outcome.
    ///
    /// # Panics
    /// When a writer makes no progress, or did not read its own write.
    pub fn stop(&mut self) -> BTreeMap<String, usize> {
        let count = |writer: &Writer| writer.progress.acknowledged.load(Relaxed);
        let before: Vec<u64> = self.writers.iter().map(count).collect();
        eventually(&format!("{} accepts writes through each node", self.name), SOON, || {
            let mut writers = self.writers.iter().zip(&before);
            writers.all(|(writer, before)| count(writer) > *before || writer.thread.is_finished())
        });
        self.request_stop();
        let mut outcomes = BTreeMap::new();
        for write in self.writers.drain(..).flat_map(|it| it.thread.join().expect("a writer")) {
            *outcomes.entry(format!("{:?}", write.outcome)).or_default() += 1;
            self.history.push(write);
        }
        outcomes
    }

    fn request_stop(&self) {
        self.writers.iter().for_each(|it| it.progress.should_stop.store(true, Relaxed));
    }

    /// Compares the store with all writes so far, and returns the number of acknowledged ones.
    /// Objects are downloaded again only with `is_final`.
    ///
    /// # Panics
    /// When a write is missing or repeated, or was applied although it was refused.
    pub fn check(&mut self, is_final: bool) -> usize {
        let name = self.name;
        let found = until(&format!("{name} is readable"), SOON, || {
            self.read(is_final).inspect_err(|error| println!("reading {name}: {error}")).ok()
        });
        let verdict = rows::check(&self.history, &found);
        assert!(verdict.faults.is_empty(), "{name}: {verdict}");
        verdict.acknowledged
    }

    fn read(&mut self, is_final: bool) -> Result<Vec<Row>, Box<dyn Error>> {
        let failed = |outcome: Outcome| format!("{outcome:?}");
        match &self.endpoints[0] {
            Store::Sql(doors) => Ok(read_latest_rows(&doors.write).map_err(failed)?),
            Store::Redis(url) => {
                let entries: Vec<Vec<u8>> = redis::cmd("LRANGE")
                    .arg(&["ledger", "0", "-1"])
                    .query(&mut connect_redis(url)?)?;
                Ok(entries.iter().map(|entry| parse(entry)).collect())
            }
            // Delivery is at least once, so a repeated job is no fault.
            Store::Queue(url) => {
                let consumed = consume(url, &mut self.fetched);
                runtime().block_on(async { timeout(SOON, consumed).await })??;
                Ok(self.fetched.iter().copied().collect())
            }
            Store::Bucket(s3) => {
                let mut found = Vec::new();
                for key in s3.keys().map_err(failed)? {
                    let row = parse(key.replace('-', ":").as_bytes());
                    if is_final || !self.fetched.contains(&row) {
                        let contents = identify(&s3.get(&key).map_err(failed)?.body);
                        assert_eq!(contents, Contents::Version(version_of(row.writer, row.number)));
                        self.fetched.insert(row);
                    }
                    found.push(row);
                }
                Ok(found)
            }
        }
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.request_stop();
    }
}

fn write_all(store: &Store, writer: u32, progress: &Progress) -> Vec<Timed<Numbered>> {
    let (runtime, mut history) = (runtime(), Vec::new());
    let _context = runtime.enter();
    let (mut sql, mut channel, mut redis) = (None, None, None);
    while !progress.should_stop.load(Relaxed) {
        let number = history.len() as u64;
        let parts = if matches!(store, Store::Sql(_)) && number % 2 == 1 { 2 } else { 1 };
        let what = Numbered { writer, number, parts };
        let result = match store {
            Store::Sql(doors) => {
                let connect = || [doors.write.clone(), doors.read.clone()].map(SqlClient::new);
                runtime.block_on(insert(sql.get_or_insert_with(connect), what))
            }
            Store::Queue(url) => {
                let published = jobs::publish_one(url, &mut channel, (writer as usize, number));
                let result = runtime.block_on(timeout(TIMEOUT, published));
                result.map_err(unknown).and_then(|it| it.map_err(unknown))
            }
            Store::Redis(url) => push(url, &mut redis, what).map_err(unknown),
            Store::Bucket(s3) => {
                s3.put(&format!("{writer}-{number}"), &body(version_of(writer, number))).map(drop)
            }
        };
        match result {
            Ok(()) => _ = progress.acknowledged.fetch_add(1, Relaxed),
            Err(_) => (channel, redis) = (None, None),
        }
        let outcome = result.err().unwrap_or(Outcome::Acknowledged);
        history.push(Timed { client: writer, invoked: 0, completed: 0, outcome, what });
        runtime.block_on(tokio::time::sleep(PAUSE));
    }
    history
}

/// Writes in autocommit mode or in a transaction, and reads the result from a nearby replica.
async fn insert([primary, replica]: &mut [SqlClient; 2], what: Numbered) -> Result<(), Outcome> {
    let Numbered { writer, number, parts } = what;
    let lives = primary.door().lives();
    let statements = async |client: &tokio_postgres::Client| {
        for part in 0..parts {
            let text = format!(
                "INSERT INTO numbered (writer, number, part) VALUES ({writer}, {number}, {part})"
            );
            client.batch_execute(&text).await?;
        }
        Ok(())
    };
    match parts {
        1 => primary.run(statements).await?,
        _ => primary.transaction("BEGIN", statements).await?,
    }
    // The range makes every shard take part.
    let query =
        format!("SELECT count(*) FROM numbered WHERE writer = {writer} AND number >= {number}");
    match replica.rows(&query).await {
        // A restarted node does not remember its clients' writes.
        Ok(rows) if lives == primary.door().lives() => {
            assert_eq!(rows, [[parts.to_string()]], "{query}")
        }
        Err(Outcome::Refused(why)) => assert!(!why.starts_with("ERROR 42"), "{query}: {why}"),
        _ => {}
    }
    Ok(())
}

fn push(url: &str, open: &mut Option<redis::Connection>, what: Numbered) -> redis::RedisResult<()> {
    let connection = match open {
        Some(connection) => connection,
        None => open.insert(connect_redis(url)?),
    };
    redis::cmd("RPUSH")
        .arg("ledger")
        .arg(format!("{}:{}", what.writer, what.number))
        .exec(connection)
}

fn connect_redis(url: &str) -> redis::RedisResult<redis::Connection> {
    let connection = redis::Client::open(url)?.get_connection_with_timeout(TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    Ok(connection)
}

async fn consume(url: &str, consumed: &mut HashSet<Row>) -> Result<(), lapin::Error> {
    let channel = jobs::open(url).await?;
    while let Some(job) = channel.basic_get(jobs::QUEUE.into(), BasicGetOptions::default()).await? {
        consumed.insert(parse(&job.delivery.data));
        job.delivery.ack(BasicAckOptions::default()).await?;
    }
    Ok(())
}

fn parse(entry: &[u8]) -> Row {
    let (writer, number) = jobs::read(entry).expect("WRITER:NUMBER");
    Row { writer: writer as u32, number, part: 0 }
}

fn version_of(writer: u32, number: u64) -> u64 {
    version(u64::from(writer) << 16 | number, OBJECT_BYTES)
}

fn unknown(error: impl Error) -> Outcome {
    Outcome::Unknown(error.to_string())
}

/// It has a worker thread, so that connections make progress between two calls.
fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().expect("a runtime")
}
