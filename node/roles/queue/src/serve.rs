//! What moves a leader: the words of sessions, what was written and read, and time.
//!
//! At most three writes are under way. What comes meanwhile is the next one, so they grow with
//! the load.

use std::collections::VecDeque;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use rung_runtime::TaskSet;
use rung_shard::{
    Cancel, CopyState, FileUsage, Length, ReadLevel, Shard, ShardError, Tenant, Turn, Verdict,
};
use rung_sql::Executor;
use tokio::sync::{mpsc, watch};

use crate::broker::BrokerConfig;
use crate::job::{Job, places};
use crate::leader::{Batch, Dying, Leader, Read};
use crate::link::{BrokerEnd, FromBroker, Hello, ToBroker};
use crate::outbox::Outbox;
use crate::room;
use crate::session::SessionId;
use crate::status::BrokerStatus;
use crate::store::{self, Loaded, Op, Outcome};
use crate::window::Fill;

/// A write that takes longer has an unknown outcome.
const WRITE: Duration = Duration::from_secs(30);
const READ: Duration = Duration::from_secs(10);
/// Writes that are under way at once.
const IN_FLIGHT: usize = 3;
/// Concurrent reads. A new leader reads the head of every non-empty queue.
const MAX_READS: usize = 32;
/// No more is taken from sessions while a batch has so many operations, or bytes.
const BATCH: usize = 8_192;
const BATCH_BYTES: usize = 8 << 20;
/// The part of a snapshot that one transaction writes.
const SNAPSHOT_PART_BYTES: usize = 4 << 20;
/// A write with so few operations is executed at once where nothing else is written.
const FEW: usize = 32;
/// Figures, and what is left of memory and disk, are looked at so long after a change.
const LOOK: Duration = Duration::from_millis(200);
/// A session says who it is within that time.
const HELLO: Duration = Duration::from_secs(10);

/// What happens on links.
#[derive(Debug)]
pub(crate) enum Event {
    Opened { link: u64, hello: Hello, to_session: mpsc::Sender<FromBroker> },
    Said { link: u64, session: SessionId, words: Vec<ToBroker> },
    Room { link: u64, session: SessionId },
    Ended { link: u64, session: SessionId },
}

/// Links that sessions have opened, in whatever state this node is.
pub(crate) type Links = mpsc::Receiver<BrokerEnd>;

/// What was read.
enum Found {
    Next(u32, Fill, Vec<(i64, Job)>, bool),
    Dying(Vec<Dying>, Vec<Option<Job>>),
}

/// Leads the queues until the copy is not the primary of this epoch any more, a write fails,
/// or a handover has ended. Then nobody may rely on what is in memory.
///
/// # Errors
/// What failed.
pub(crate) async fn lead(
    shard: &Shard,
    epoch: u64,
    config: &BrokerConfig,
    links: &mut Links,
    status: &watch::Sender<BrokerStatus>,
) -> Result<(), ShardError> {
    let mut state = shard.state();
    let tenant = shard.tenant().await;
    if *state.borrow() != (CopyState::Primary { epoch }) {
        return Ok(());
    }
    let (events, heard) = mpsc::channel(64);
    let mut leader = Leader::new(epoch, load(shard).await?, Arc::clone(&config.format));
    let listeners = TaskSet::new();
    let mut led = Led {
        shard,
        config,
        events,
        heard,
        links,
        links_opened: 0,
        listeners,
        // At once, so that a failover does not unblock the publishers.
        look: Some(Instant::now()),
        file: FileUsage::default(),
    };
    status.send_replace(leader.status());
    let done = tokio::select! {
        done = led.run(&mut leader, status, tenant) => done,
        _ = state.wait_for(|state| *state != CopyState::Primary { epoch }) => Ok(()),
    };
    let primary = shard.group().status().borrow().leader;
    for session in leader.sessions.values_mut() {
        session.say(FromBroker::NotLeader { leader: primary });
    }
    done
}

struct Led<'a> {
    shard: &'a Shard,
    config: &'a BrokerConfig,
    events: mpsc::Sender<Event>,
    heard: mpsc::Receiver<Event>,
    links: &'a mut Links,
    links_opened: u64,
    /// One task for each link.
    listeners: TaskSet,
    look: Option<Instant>,
    /// The last successful sample.
    file: FileUsage,
}

impl Led<'_> {
    /// Serves until a handover or a shutdown begins, and saves the leader's memory for the next
    /// term. Sessions then wait on their links until it is known where that term runs.
    async fn run(
        &mut self,
        leader: &mut Leader,
        status: &watch::Sender<BrokerStatus>,
        mut tenant: Tenant,
    ) -> Result<(), ShardError> {
        self.serve(leader, status, &mut tenant).await?;
        let mut batch = leader.take_batch();
        let ops = Arc::new(std::mem::take(&mut batch.ops));
        leader.settled(batch, &ops, write(self.shard.clone(), Arc::clone(&ops)).await?);
        let encoded = leader.snapshot().map(|it| rmp_serde::to_vec_named(&it)).transpose();
        let encoded = encoded.map_err(|error| ShardError::Failed(error.to_string()))?;
        for part in encoded.unwrap_or_default().chunks(SNAPSHOT_PART_BYTES) {
            write(self.shard.clone(), Arc::new(vec![Op::SaveMemory(Bytes::copy_from_slice(part))]))
                .await?;
        }
        let mut ended = pin!(tenant.leave());
        loop {
            tokio::select! {
                () = &mut ended => return Ok(()),
                // Confirms are still sent. Sessions repeat their requests in the next term.
                event = self.heard.recv() => if let Some(Event::Room { link, session }) = event {
                    leader.has_room(session, link);
                },
            }
        }
    }

    /// Returns `Ok` when the tenant is evicted and no write is in flight.
    async fn serve(
        &mut self,
        leader: &mut Leader,
        status: &watch::Sender<BrokerStatus>,
        tenant: &mut Tenant,
    ) -> Result<(), ShardError> {
        let mut evicted = pin!(tenant.evicted());
        let mut writes = FuturesOrdered::new();
        let mut written: VecDeque<(Batch, Arc<Vec<Op>>)> = VecDeque::new();
        let mut reads = FuturesUnordered::new();
        let mut events = Vec::new();
        loop {
            leader.tick();
            leader.resume_deferred();
            leader.deliver_awake();
            let count = leader.reads.len().min(MAX_READS - reads.len());
            reads.extend(leader.reads.drain(..count).map(|read| perform(self.shard.clone(), read)));
            let delayed_until = leader.batch_delayed_until();
            if writes.len() < IN_FLIGHT && !leader.batch.is_empty() && delayed_until.is_none() {
                let mut batch = leader.take_batch();
                let ops = Arc::new(std::mem::take(&mut batch.ops));
                writes.push_back(write(self.shard.clone(), Arc::clone(&ops)));
                written.push_back((batch, ops));
            }
            let has_room = leader.batch.ops.len() < BATCH && leader.batch.bytes < BATCH_BYTES;
            let next = [leader.next_timer(), self.look, delayed_until].into_iter().flatten().min();
            tokio::select! {
                biased;
                () = &mut evicted => break,
                Some(outcome) = writes.next(), if !writes.is_empty() => {
                    if let Some((batch, ops)) = written.pop_front() {
                        leader.settled(batch, &ops, outcome?);
                    }
                }
                Some(found) = reads.next(), if !reads.is_empty() => match found? {
                    Found::Next(queue, fill, jobs, are_all) => {
                        leader.filled(queue, fill, jobs, are_all);
                    }
                    Found::Dying(dying, jobs) => leader.read_dying(&dying, jobs),
                },
                Some(end) = self.links.recv() => {
                    self.links_opened += 1;
                    self.listeners.spawn(listen(end, self.links_opened, self.events.clone()));
                }
                _ = self.heard.recv_many(&mut events, 16), if has_room => {
                    events.drain(..).for_each(|event| self.hear(leader, event));
                }
                () = sleep_until(next) => {}
            }
            self.look_around(leader, status);
        }
        while let Some((outcome, (batch, ops))) = writes.next().await.zip(written.pop_front()) {
            leader.settled(batch, &ops, outcome?);
        }
        Ok(())
    }

    fn hear(&self, leader: &mut Leader, event: Event) {
        match event {
            Event::Opened { link, hello, to_session } => {
                let session = SessionId::from_be_bytes(hello.session);
                leader.open(hello, Outbox::new((session, link), to_session, self.events.clone()));
            }
            Event::Said { link, session, words } => {
                if leader.is_current(session, link) {
                    words.into_iter().for_each(|word| leader.receive(session, word));
                }
            }
            Event::Room { link, session } => leader.has_room(session, link),
            Event::Ended { link, session } => leader.lost(session, link),
        }
    }

    /// Tells how the queues are, and whether publishing must wait, a moment after something
    /// has changed.
    fn look_around(&mut self, leader: &mut Leader, status: &watch::Sender<BrokerStatus>) {
        let now = Instant::now();
        if *self.look.get_or_insert(now + LOOK) > now {
            return;
        }
        self.file = self.shard.file_usage().unwrap_or(self.file);
        leader.set_blocked(room::why_blocked(self.config, leader.in_memory, self.file));
        self.look = leader.blocked.is_some().then_some(now + LOOK);
        let news = leader.status();
        status.send_if_modified(|known| {
            let is_news = *known != news;
            *known = news;
            is_news
        });
    }
}

/// Passes on what a session says. Who does not read what he is told is not listened to.
async fn listen(mut end: BrokerEnd, link: u64, events: mpsc::Sender<Event>) {
    let hello = tokio::time::timeout(HELLO, end.from_session.recv()).await;
    let Ok(Some(ToBroker::Hello(hello))) = hello else { return };
    let session = SessionId::from_be_bytes(hello.session);
    let opened = Event::Opened { link, hello, to_session: end.to_session.clone() };
    if events.send(opened).await.is_err() {
        return;
    }
    loop {
        let mut words = Vec::new();
        let heard = async {
            // The permit is released at once: after a large delivery, the outbox waits until the
            // channel's whole capacity is free.
            if end.to_session.reserve().await.is_err() {
                return 0;
            }
            end.from_session.recv_many(&mut words, 256).await
        };
        let count = tokio::select! {
            count = heard => count,
            () = events.closed() => return,
        };
        if count == 0 {
            // Nobody leads any more, or the session has gone.
            let _ = events.send(Event::Ended { link, session }).await;
            return;
        }
        if events.send(Event::Said { link, session, words }).await.is_err() {
            return;
        }
    }
}

/// What a new leader begins with. As a write it comes after everything that former leaders
/// have written, and is answered when that is settled.
async fn load(shard: &Shard) -> Result<Loaded, ShardError> {
    let work = |executor: &mut Executor| match store::load(executor.connection()) {
        Ok(loaded) => Verdict::Keep(Ok(loaded)),
        Err(error) => Verdict::Undo(Err(ShardError::Failed(error.to_string()))),
    };
    shard.write(WRITE, &Cancel::new(), work).await?.0
}

async fn write(shard: Shard, ops: Arc<Vec<Op>>) -> Result<Outcome, ShardError> {
    if ops.is_empty() {
        return Ok(Outcome::default());
    }
    let length = if ops.len() <= FEW { Length::Short } else { Length::Long };
    let work = move |executor: &mut Executor| match store::execute_all(executor.connection(), &ops)
    {
        Ok(outcome) => Verdict::Keep(Ok(outcome)),
        Err(error) => Verdict::Undo(Err(ShardError::Failed(error.to_string()))),
    };
    shard.write_short(WRITE, &Cancel::new(), move |_| length, work).await?.0
}

async fn perform(shard: Shard, read: Read) -> Result<Found, ShardError> {
    loop {
        let (read, cancel) = (read.clone(), Cancel::new());
        let work = move |executor: &mut Executor, _: &Turn| find(executor, read.clone());
        match shard.read(ReadLevel::Any, READ, &cancel, work).await {
            Ok((found, _)) => return found.map_err(|error| ShardError::Failed(error.to_string())),
            // A checkpoint was made meanwhile.
            Err(ShardError::SnapshotTooOld) => {}
            Err(error) => return Err(error),
        }
    }
}

fn find(executor: &mut Executor, read: Read) -> rusqlite::Result<Found> {
    let connection = executor.connection();
    match read {
        Read::Fill { queue, fill, most } => {
            let (jobs, are_all) = store::read(connection, fill.behind, places(queue).1, most)?;
            Ok(Found::Next(queue, fill, jobs, are_all))
        }
        Read::Dying(dying) => {
            let jobs = dying.iter().map(|it| store::read_one(connection, it.place));
            let jobs = jobs.collect::<rusqlite::Result<_>>()?;
            Ok(Found::Dying(dying, jobs))
        }
    }
}

async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => pending().await,
    }
}
