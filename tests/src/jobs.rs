//! Publishers and consumers of jobs, through every node of a cluster, while the leader of
//! the queue is killed; and the account of what became of each job.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
    ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, SOON};
use crate::wait::until;

pub(crate) const QUEUE: &str = "attacked";
const PERSISTENT: u8 = 2;
/// For each node. Jobs that arrive together are stored as a segment.
const PUBLISHERS: usize = 4;
/// Jobs that a consumer holds at a time.
const PREFETCH: u16 = 20;
/// A client that waits longer than that gives its connection up.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);
/// Faults of one kind that are printed.
const SHOWN: usize = 5;

/// A job: who published it, and its number there.
type Job = (usize, u64);

/// What clients saw.
#[derive(Debug, Default)]
struct Records {
    /// When each job was confirmed.
    confirmed: BTreeMap<Job, Instant>,
    /// Jobs that a publisher sent again, since its own connection was lost with the answer.
    sent_again: BTreeSet<Job>,
    /// Each delivery, and whether it was marked as a repeated one.
    delivered: BTreeMap<Job, Vec<bool>>,
}

#[derive(Debug, Default)]
struct Shared {
    records: Mutex<Records>,
    confirms: AtomicU64,
    ends: AtomicBool,
    nothing_comes: AtomicBool,
}

impl Shared {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }
}

/// Clients at work.
#[derive(Debug)]
pub struct JobLoad {
    shared: Arc<Shared>,
    runtime: Runtime,
    publishers: Vec<tokio::task::JoinHandle<()>>,
}

/// What became of the jobs.
#[derive(Clone, Debug, Default)]
pub struct Account {
    pub confirmed: usize,
    pub delivered: usize,
    /// Confirmed, and never delivered.
    pub lost: Vec<Job>,
    /// Delivered more than once as if it were new, although it was published once.
    pub doubled: Vec<Job>,
    /// Deliveries beyond the first of a job.
    pub repeated: usize,
}

impl Account {
    /// # Panics
    /// When a job was lost or doubled, or none was confirmed.
    #[track_caller]
    pub fn expect_sound(&self) {
        assert!(self.is_sound(), "{self}");
    }

    pub fn is_sound(&self) -> bool {
        self.lost.is_empty() && self.doubled.is_empty() && self.confirmed > 0
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { confirmed, delivered, lost, doubled, repeated } = self;
        writeln!(
            f,
            "{confirmed} jobs confirmed, {delivered} delivered, {repeated} more than once"
        )?;
        let some = |jobs: &[Job]| format!("{:?}", &jobs[..jobs.len().min(SHOWN)]);
        writeln!(f, "lost: {} {}", lost.len(), some(lost))?;
        write!(f, "doubled without a mark: {} {}", doubled.len(), some(doubled))
    }
}

fn account(records: &Records) -> Account {
    let mut account = Account {
        confirmed: records.confirmed.len(),
        delivered: records.delivered.len(),
        ..Account::default()
    };
    let lost = records.confirmed.keys().filter(|job| !records.delivered.contains_key(job));
    account.lost = lost.copied().collect();
    for (job, deliveries) in &records.delivered {
        account.repeated += deliveries.len() - 1;
        let as_new = deliveries.iter().filter(|repeated| !**repeated).count();
        if as_new > 1 && !records.sent_again.contains(job) {
            account.doubled.push(*job);
        }
    }
    account
}

impl JobLoad {
    /// Starts publishers and a consumer on each of these URLs.
    ///
    /// # Panics
    /// When threads cannot be started.
    pub fn start(urls: &[String]) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime for the clients");
        let shared = Arc::new(Shared::default());
        let mut publishers = Vec::new();
        for url in urls {
            for _ in 0..PUBLISHERS {
                let publisher = publish(Arc::clone(&shared), url.clone(), publishers.len());
                publishers.push(runtime.spawn(publisher));
            }
            runtime.spawn(consume(Arc::clone(&shared), url.clone()));
        }
        Self { shared, runtime, publishers }
    }

    /// Lets so many more jobs be confirmed.
    #[track_caller]
    pub fn go_on_for(&self, jobs: u64) {
        let goal = self.shared.confirms.load(Ordering::Relaxed) + jobs;
        until("jobs are confirmed", SOON, || {
            (self.shared.confirms.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }

    /// How long after a moment the next job was confirmed.
    #[track_caller]
    pub fn next_confirm(&self, since: Instant) -> Duration {
        until("a job is confirmed", SOON, || {
            let records = self.shared.records();
            let after = records.confirmed.values().filter(|at| **at > since).min();
            after.map(|at| at.duration_since(since))
        })
    }

    /// The longest time since a moment in which no job was confirmed.
    pub fn longest_pause(&self, since: Instant) -> Duration {
        let mut confirms: Vec<Instant> =
            self.shared.records().confirmed.values().copied().collect();
        confirms.retain(|at| *at > since);
        confirms.push(since);
        confirms.sort_unstable();
        let pauses = confirms.windows(2).map(|two| two[1].duration_since(two[0]));
        pauses.max().unwrap_or_default()
    }

    /// Ends the publishers, waits until nothing confirmed is missing or nothing comes any
    /// more, and says what became of the jobs.
    ///
    /// # Panics
    /// When a publisher panicked.
    pub fn end(self) -> Account {
        self.shared.ends.store(true, Ordering::Relaxed);
        for publisher in self.publishers {
            self.runtime.block_on(publisher).expect("the publisher ends");
        }
        let deadline = Instant::now() + SOON;
        loop {
            let account = account(&self.shared.records());
            if account.lost.is_empty() || Instant::now() > deadline {
                self.shared.nothing_comes.store(true, Ordering::Relaxed);
                self.runtime.shutdown_timeout(Duration::from_secs(1));
                return account;
            }
            std::thread::sleep(PAUSE);
        }
    }
}

pub(crate) async fn open(url: &str) -> Result<Channel, lapin::Error> {
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let options = QueueDeclareOptions::durable();
    channel.queue_declare(QUEUE.into(), options, FieldTable::default()).await?;
    Ok(channel)
}

/// One job after the other, each until it is confirmed.
async fn publish(shared: Arc<Shared>, url: String, index: usize) {
    let mut number = 0;
    let mut channel = None;
    while !shared.ends.load(Ordering::Relaxed) {
        let job = (index, number);
        match timeout(PATIENCE, publish_one(&url, &mut channel, job)).await {
            Ok(Ok(())) => {
                shared.records().confirmed.insert(job, Instant::now());
                shared.confirms.fetch_add(1, Ordering::Relaxed);
                number += 1;
            }
            Ok(Err(_)) | Err(_) => {
                // Nobody knows whether it arrived.
                channel = None;
                shared.records().sent_again.insert(job);
                sleep(PAUSE).await;
            }
        }
    }
}

pub(crate) async fn publish_one(
    url: &str,
    kept: &mut Option<Channel>,
    job: Job,
) -> Result<(), lapin::Error> {
    let channel = match kept {
        Some(channel) => channel,
        None => {
            let channel = open(url).await?;
            channel.confirm_select(ConfirmSelectOptions::default()).await?;
            kept.insert(channel)
        }
    };
    let body = format!("{}:{}", job.0, job.1);
    let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
    let options = BasicPublishOptions::default();
    let sent = channel
        .basic_publish("".into(), QUEUE.into(), options, body.as_bytes(), properties)
        .await?;
    match sent.await? {
        Confirmation::Ack(None) => Ok(()),
        other => Err(std::io::Error::other(format!("not confirmed: {other:?}")).into()),
    }
}

async fn consume(shared: Arc<Shared>, url: String) {
    while !shared.nothing_comes.load(Ordering::Relaxed) {
        // The reason is of no interest: its jobs come again, to whoever is there.
        let _ = consume_until_lost(&shared, &url).await;
        sleep(PAUSE).await;
    }
}

async fn consume_until_lost(shared: &Shared, url: &str) -> Result<(), lapin::Error> {
    let channel = open(url).await?;
    channel.basic_qos(PREFETCH, BasicQosOptions::default()).await?;
    let options = BasicConsumeOptions::default();
    let mut consumer =
        channel.basic_consume(QUEUE.into(), "".into(), options, FieldTable::default()).await?;
    while let Some(delivery) = consumer.next().await {
        let delivery = delivery?;
        let job = read(&delivery.data).expect("a job of ours");
        shared.records().delivered.entry(job).or_default().push(delivery.redelivered);
        delivery.ack(BasicAckOptions::default()).await?;
    }
    Ok(())
}

pub(crate) fn read(body: &[u8]) -> Option<Job> {
    let (index, number) = std::str::from_utf8(body).ok()?.split_once(':')?;
    Some((index.parse().ok()?, number.parse().ok()?))
}

impl Cluster {
    /// How programs on a node reach the queues of an app.
    #[track_caller]
    pub fn queue_url(&self, node: &str, app: &str) -> String {
        until("the node knows the queue's URL", SOON, || {
            let asked = self.ctl_of(node, &["queue", "url", app]);
            (asked.code == 0).then(|| asked.stdout.trim().to_owned())
        })
    }

    /// The node that leads the queues of an app.
    #[track_caller]
    pub fn queue_leader(&self, app: &str, except: &[&str]) -> String {
        until("the queue has a leader", SOON, || {
            let mut asked = self.running().into_iter().filter(|n| !except.contains(&n.as_str()));
            asked.find_map(|node| {
                let told = self.ctl_of(&node, &["queue", "ls", "-o", "json"]);
                let told: serde_json::Value = serde_json::from_str(&told.stdout).ok()?;
                let of_app = |queue: &&serde_json::Value| queue["app"] == app;
                let leader = told["queues"].as_array()?.iter().find(of_app)?["leader"].as_str()?;
                (self.is_up(leader) && !except.contains(&leader)).then(|| leader.to_owned())
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(delivered: &[(Job, &[bool])], sent_again: &[Job]) -> Records {
        Records {
            confirmed: [(0, 1), (0, 2)].map(|job| (job, Instant::now())).into(),
            sent_again: sent_again.iter().copied().collect(),
            delivered: delivered.iter().map(|(job, marks)| (*job, marks.to_vec())).collect(),
        }
    }

    #[test]
    fn lost_and_doubled_jobs_are_noticed() {
        let sound = records(&[((0, 1), &[false]), ((0, 2), &[false, true])], &[]);
        assert!(account(&sound).is_sound());
        let lost = account(&records(&[((0, 1), &[false])], &[]));
        assert_eq!(lost.lost, [(0, 2)]);
        let twice: &[(Job, &[bool])] = &[((0, 1), &[false, false]), ((0, 2), &[true])];
        assert_eq!(account(&records(twice, &[])).doubled, [(0, 1)]);
        assert!(account(&records(twice, &[(0, 1)])).is_sound());
    }
}
