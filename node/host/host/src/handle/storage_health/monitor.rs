//! The `storage-health` actor. It has its own thread, because a hung disk can block any other.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use rand::seq::IteratorRandom;
use rung_control_plane::queries::storage::needs_node;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_runtime::{Actor, ChildSpec, Context, Reply, TaskResult, Timer};
use rung_transport::Lane;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::history::{History, Runs, Stamp};
use super::latency::{Comparison, Latency, SAMPLE};
use super::{CALL_TIMEOUT, DIVERGED, Notice, RETENTION, notify, reports};
use crate::cluster::protocol::service;
use crate::handle::host::Host;

const SAMPLES_PER_HEARTBEAT: u64 = 4;
const SAMPLES_PER_SCAN: u64 = 20;
/// The peers that receive each heartbeat or symptom.
const FANOUT: usize = 4;
/// The lifetime of a report that is repeated while its fault lasts.
const ONGOING: Duration = Duration::from_secs(7);

static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("storage-health").enable_all().build()
});

pub(super) fn spec(host: &Arc<Host>) -> Result<ChildSpec, Failure> {
    let failed = |error| Failure::new(Code::Internal, "a thread cannot be started").because(error);
    let runtime = RUNTIME.as_ref().map_err(failed)?.handle().clone();
    let (inbox, host) = (host.storage_health.inbox.clone(), Arc::clone(host));
    let create = move |cx: &Context<Message>| {
        cx.notify(Message::Sample);
        let mut history = History::load(&host.wal);
        history.runs.begin(rand::random());
        Monitor {
            host: Arc::clone(&host),
            history,
            durable: None,
            is_confirmed: false,
            is_syncing: false,
            is_comparing: false,
            calls: BTreeSet::new(),
            latency: Latency::default(),
            timer: cx.timer(|| Message::Sample),
            skips_samples: false,
            syncs_at_heartbeat: 0,
            samples: 0,
            syncs: (0, 0),
            reverted_at: None,
            peer_reverted_at: None,
            scan: None,
        }
    };
    Ok(ChildSpec::actor_with_inbox("storage-health", &inbox, create).on(runtime))
}

pub(super) enum Message {
    Sample,
    /// A fault was reported. If the inbox is full, the next sample publishes it.
    Publish,
    /// A heartbeat is on the disk, unless that is full.
    Synced(Option<Runs>),
    /// A peer's heartbeat. The reply is the stamp that this node remembers of it.
    Heartbeat(NodeId, Runs, Reply<Bytes>),
    /// That reply from a peer, unless the call failed.
    Remembered(NodeId, Option<Option<Stamp>>),
    Notice(Notice, Reply<Bytes>),
    Compared(Vec<Comparison>),
}

struct Monitor {
    host: Arc<Host>,
    history: History,
    /// Peers learn only what is on the disk.
    durable: Option<Runs>,
    /// Whether a peer has accepted the counter. It waits for that, because a machine that resumes
    /// from a snapshot with memory begins no new run.
    is_confirmed: bool,
    is_syncing: bool,
    is_comparing: bool,
    /// The peers with a heartbeat in flight.
    calls: BTreeSet<NodeId>,
    latency: Latency,
    timer: Timer,
    /// Whether the timer is set to the next heartbeat.
    skips_samples: bool,
    syncs_at_heartbeat: u64,
    samples: u64,
    /// The log's count of syncs, and their total in microseconds.
    syncs: (u64, u64),
    /// When a replica last waited because of this node's reversion.
    reverted_at: Option<Instant>,
    peer_reverted_at: Option<Instant>,
    scan: Option<JoinHandle<()>>,
}

impl Actor for Monitor {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Sample => self.sample(cx),
            Message::Publish => self.host.publish_storage_faults(),
            Message::Synced(runs) => {
                self.is_syncing = false;
                self.skip_idle_samples();
                self.durable = runs.or(self.durable.take()).or(Some(Runs::default()));
                let members = self.host.membership.view();
                let peers = members.active().map(|it| it.node).filter(|it| *it != self.host.id);
                self.send_heartbeats(peers.sample(&mut rand::rng(), FANOUT), cx);
            }
            Message::Heartbeat(peer, runs, reply) => {
                reply.send(encoding::encode(&self.remember(peer, &runs)).into());
                if !self.host.storage_health.verified_by.borrow().contains(&peer) {
                    self.send_heartbeats(vec![peer], cx);
                }
            }
            Message::Remembered(peer, reply) => {
                self.calls.remove(&peer);
                let Some(stamp) = reply else { return Ok(()) };
                if let Some(stamp) = stamp.filter(|it| self.history.runs.lacks(*it)) {
                    self.accept_loss(peer, stamp).await?;
                }
                self.is_confirmed = true;
                self.host.storage_health.verified_by.send_if_modified(|all| all.insert(peer));
            }
            Message::Notice(notice, reply) => {
                if let Some(response) = self.receive(notice) {
                    reply.send(response.into());
                    self.host.publish_storage_faults();
                }
            }
            Message::Compared(peers) => {
                self.is_comparing = false;
                self.latency.compare(&peers);
                if self.apply_isolation() {
                    self.compare_with_peers(cx);
                }
            }
        }
        Ok(())
    }
}

impl Monitor {
    fn sample(&mut self, cx: &Context<Message>) {
        let (host, state) = (Arc::clone(&self.host), self.host.control.state());
        let stats = host.wal.stats().syncs;
        let (count, micros) = std::mem::replace(&mut self.syncs, (stats.count(), stats.sum_micros));
        let mean = (self.syncs.1 - micros).checked_div(self.syncs.0 - count);
        let elapsed =
            if std::mem::take(&mut self.skips_samples) { SAMPLES_PER_HEARTBEAT } else { 1 };
        for _ in 0..elapsed {
            self.latency.sample(mean.map(Duration::from_micros), self.is_syncing);
        }
        self.timer.set_at(rung_sched::tick_after(SAMPLE));
        if let Some(left) = self.latency.probation() {
            let (host, kind) = (&self.host, rung_control_plane::queries::storage::PROBATION);
            host.storage_health.report(
                host.id,
                kind,
                reports::probation(host.name(), left),
                SAMPLE * 4,
            );
        }
        self.apply_isolation();
        self.samples += elapsed;
        if state.nodes.len() > 1 {
            self.history.peers.retain(|peer, _| !state.removed.contains_key(peer));
            if self.samples.is_multiple_of(SAMPLES_PER_HEARTBEAT) || self.durable.is_none() {
                self.sync_heartbeat(cx);
                self.compare_with_peers(cx);
            }
            let mut peers = Vec::from_iter(host.membership.view().active().map(|it| it.node));
            peers.retain(|it| {
                *it != host.id && !host.storage_health.verified_by.borrow().contains(it)
            });
            self.send_heartbeats(peers, cx);
        }
        self.report_reversions();
        host.publish_storage_faults();
        if (self.samples == 1 || self.samples.is_multiple_of(SAMPLES_PER_SCAN))
            && self.scan.as_ref().is_none_or(JoinHandle::is_finished)
        {
            self.scan = Some(tokio::task::spawn_blocking(move || {
                if let Some(finding) = reports::set_aside(host.name(), &host.data) {
                    host.storage_health.report(host.id, DIVERGED, finding, ONGOING);
                }
            }));
        }
    }

    /// Only a heartbeat can begin a stall, so an idle, healthy disk needs no sample before the next.
    fn skip_idle_samples(&mut self) {
        let syncs = self.host.wal.stats().syncs.count();
        let is_idle = std::mem::replace(&mut self.syncs_at_heartbeat, syncs) + 1 == syncs;
        self.skips_samples = is_idle
            && self.samples.is_multiple_of(SAMPLES_PER_HEARTBEAT)
            && self.latency.is_healthy()
            && self.host.storage_health.faults.lock().is_empty();
        if self.skips_samples {
            let skipped = SAMPLE * (SAMPLES_PER_HEARTBEAT as u32 - 1);
            self.timer.set_at(rung_sched::tick_within(SAMPLE) + skipped);
        }
    }

    fn sync_heartbeat(&mut self, cx: &Context<Message>) {
        if std::mem::replace(&mut self.is_syncing, true) {
            return;
        }
        if std::mem::take(&mut self.is_confirmed) {
            self.history.runs.advance();
        }
        let (runs, stored) =
            (self.history.runs.clone(), self.history.store(self.host.id, &self.host.wal));
        cx.pipe(stored.map(|result| Message::Synced(result.ok().map(|()| runs))));
    }

    fn send_heartbeats(&mut self, peers: Vec<NodeId>, cx: &Context<Message>) {
        let Some(runs) = &self.durable else { return };
        for peer in peers.into_iter().filter(|peer| self.calls.insert(*peer)) {
            let (mesh, body) = (self.host.mesh.clone(), encoding::encode(runs).into());
            cx.pipe(async move {
                let timeout = rung_sched::stretch(CALL_TIMEOUT);
                let reply = mesh.call(peer, Lane::Control, service::DISK_HEARTBEAT, body, timeout);
                Message::Remembered(
                    peer,
                    reply.await.ok().and_then(|it| encoding::decode(&it).ok()),
                )
            });
        }
    }

    /// Returns the previous record, which stays until the peer has accepted any loss.
    fn remember(&mut self, peer: NodeId, runs: &Runs) -> Option<Stamp> {
        let known = self.history.peers.get(&peer).copied();
        let Some(current) = runs.current() else { return known };
        if known.is_some_and(|stamp| runs.lacks(stamp)) {
            self.peer_reverted_at = Some(Instant::now());
            self.report_reversions();
        } else {
            self.history.peers.insert(peer, current);
        }
        known
    }

    async fn accept_loss(&mut self, peer: NodeId, stamp: Stamp) -> TaskResult {
        tracing::error!(%peer, "a peer remembers writes that this node's disk has lost");
        // The marks come first: once the loss is recorded, no peer reports it again.
        self.host.consensus.distrust_logs().await?;
        self.history.runs.accept_loss(stamp, rand::random());
        (self.history.reversion, self.reverted_at) = (Some(rand::random()), Some(Instant::now()));
        self.report_reversions();
        Ok(self.history.store(self.host.id, &self.host.wal).await?)
    }

    fn report_reversions(&mut self) {
        let (host, is_recent) = (&self.host, |at: Instant| at.elapsed() < RETENTION);
        let (own, of_peer) = (self.history.reversion, self.peer_reverted_at.is_some_and(is_recent));
        let now = super::Reversions { own, of_peer };
        host.storage_health.reversions.send_if_modified(|it| std::mem::replace(it, now) != now);
        if own.is_none() {
            return;
        }
        let control = host.control.group().filter(rung_consensus::Group::abstains);
        let is_waiting = control.is_some_and(|it| it.status().borrow().voters.contains(&host.id))
            || host
                .soft
                .mine()
                .databases
                .iter()
                .any(|it| it.abstains && it.voters.contains(&host.id));
        if is_waiting {
            self.reverted_at = Some(Instant::now());
        }
        if self.reverted_at.is_some_and(is_recent) {
            let finding = reports::reverted(host.name(), is_waiting);
            host.storage_health.report(host.id, "reverted", finding, ONGOING);
        }
    }

    fn compare_with_peers(&mut self, cx: &Context<Message>) {
        let symptom = self.latency.symptom(rung_sched::allowance());
        let Some(symptom) = symptom.filter(|_| !self.is_comparing) else { return };
        let (host, is_isolated) = (&self.host, self.latency.is_isolated);
        let finding = reports::disk(host.name(), symptom, is_isolated);
        host.storage_health.report(host.id, "disk", finding, CALL_TIMEOUT * 2);
        let (state, ca) = (host.control.state(), host.identity().ca_hash());
        let peers = state.nodes.values().filter(|it| it.id != host.id);
        let peers = peers.filter(|it| is_isolated || host.control.answers(it.id));
        let notice =
            Notice::Disk { node: host.id, runs: self.history.runs.clone(), symptom, is_isolated };
        let peers = peers.sample(&mut rand::rng(), FANOUT).into_iter();
        let replies = join_all(peers.map(|it| notify(it.mesh, ca, notice.clone())));
        self.is_comparing = true;
        cx.pipe(replies.map(|all| Message::Compared(all.into_iter().flatten().collect())));
    }

    /// Returns whether the isolation has begun or ended.
    fn apply_isolation(&self) -> bool {
        let (published, now) = (&self.host.storage_health.is_isolated, self.latency.is_isolated);
        self.host.mesh.set_isolated(now);
        let has_changed = published.send_if_modified(|it| std::mem::replace(it, now) != now);
        match (has_changed, now) {
            (false, _) => {}
            (true, true) => tracing::error!("the disk is too slow; isolating this node"),
            (true, false) => tracing::warn!("this node is no longer isolated"),
        }
        has_changed
    }

    /// Ignores a notice that does not prove its sender.
    fn receive(&self, notice: Notice) -> Option<Vec<u8>> {
        let host = &self.host;
        match notice {
            Notice::Starting(_) => None,
            Notice::Clone(runs, address) => {
                runs.current().filter(|it| self.history.runs.includes_run_of(*it))?;
                host.storage_health.report(
                    host.id,
                    "clone",
                    reports::clone(host.name(), address),
                    RETENTION,
                );
                Some(encoding::encode(&()))
            }
            Notice::Disk { node, runs, symptom, is_isolated } => {
                self.history.peers.get(&node).filter(|it| runs.includes_run_of(**it))?;
                let state = host.control.state();
                let finding = reports::disk(&state.node_name(node), symptom, is_isolated);
                host.storage_health.report(node, "disk", finding, CALL_TIMEOUT * 2);
                if is_isolated {
                    // Calls in flight fail now instead of timing out.
                    host.mesh.disconnect(node);
                }
                let is_needed = needs_node(node, &state, &host.view());
                Some(encoding::encode(&Comparison { latency: self.latency.peak, is_needed }))
            }
        }
    }
}
