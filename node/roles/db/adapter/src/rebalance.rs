//! The actors that move rows between shards: one for each shard whose primary is on this node.
//!
//! A step can wait long for another shard. Separate actors keep that from delaying the reports by
//! which all nodes find the rows of the other shards.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rung_api::soft::ShardStatus;
use rung_control_plane::View;
use rung_control_plane::queries::databases::staging::has_previous_replicas;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_db::{Kept, Server, ShardKeeper};
use rung_host::cluster::soft_state::Urgency;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};
use rung_sql::sharding::SlotSet;
use rung_sql::{SqlError, SqlState};
use rung_storage::compactor::{Compactor, Pace};
use tokio::sync::watch;

use crate::DbRole;
use crate::shards::reported_bytes;

/// The interval between polls for new primaries, and between the steps of a balanced shard.
const POLL: Duration = Duration::from_millis(500);

/// A balanced shard whose database has not changed for this long gets one step per such period.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

/// A database's name and a shard's number.
type ShardId = (String, u32);

/// The actor `shards`, which supervises the actors of the shards.
pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let role = Arc::clone(role);
    ChildSpec::actor("shards", move |cx| {
        cx.watch(role.host.control.watch_state(), || Message::StateChanged);
        cx.notify(Message::Poll);
        let view = watch::Sender::new(Arc::new(role.host.view()));
        Supervisor {
            role: Arc::clone(&role),
            view,
            children: BTreeMap::new(),
            next_poll: cx.timer(|| Message::Poll),
        }
    })
}

enum Message {
    StateChanged,
    Poll,
}

struct Supervisor {
    role: Arc<DbRole>,
    /// Built once per poll for all children.
    view: watch::Sender<Arc<View>>,
    children: BTreeMap<ShardId, Child>,
    /// Set while the cluster has a sharded database.
    next_poll: Timer,
}

impl Actor for Supervisor {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        if let Message::StateChanged = message {
            self.next_poll.set_at_most(POLL / 2);
            return Ok(());
        }
        let host = &self.role.host;
        let (state, view) = (host.control.state(), Arc::new(host.view()));
        self.view.send_replace(Arc::clone(&view));
        let mut previous = std::mem::take(&mut self.children);
        for database in state.stores(StoreKind::Database).filter(|it| it.shards.len() > 1) {
            self.next_poll.set(POLL);
            if database.is_inactive() || has_previous_replicas(database, &state, &view) {
                continue;
            }
            for (number, shard) in database.shards.iter().filter(|(_, shard)| shard.founded) {
                if view.primary(shard.group).is_some_and(|(node, _)| node == host.id) {
                    let id = (database.name.clone(), *number);
                    let child = previous.remove(&id).unwrap_or_else(|| cx.child(self.spec(&id)));
                    self.children.insert(id, child);
                }
            }
        }
        Ok(())
    }
}

impl Supervisor {
    fn spec(&self, id: &ShardId) -> ChildSpec {
        let (role, view, id) = (Arc::clone(&self.role), self.view.subscribe(), id.clone());
        ChildSpec::actor(format!("rebalance:{}:{}", id.0, id.1), move |cx| {
            cx.notify(Step);
            Rebalancer {
                role: Arc::clone(&role),
                view: view.clone(),
                id: id.clone(),
                keeper: None,
                balanced: None,
                reported_at: Instant::now() - POLL,
                pace: Pace::default(),
                given: 0,
                compactor: Compactor::default(),
                next_step: cx.timer(|| Step),
            }
        })
    }
}

struct Step;

struct Rebalancer {
    role: Arc<DbRole>,
    view: watch::Receiver<Arc<View>>,
    id: ShardId,
    /// With the server that it uses, which the actor `sql` replaces when it restarts.
    keeper: Option<(Weak<Server>, ShardKeeper)>,
    balanced: Option<BalancedStep>,
    reported_at: Instant,
    pace: Pace,
    /// The slots that have left since the last compaction. Their pages are sparse, but not free.
    given: usize,
    compactor: Compactor,
    next_step: Timer,
}

/// The last step of a shard, if it left nothing to do.
struct BalancedStep {
    at: Instant,
    /// The control index, and the epoch and sequence of each shard of the database.
    inputs: (u64, Vec<Option<(u64, u64)>>),
    unchanged_since: Instant,
}

impl Actor for Rebalancer {
    type Message = Step;

    /// A step consists of transactions, and the next keeper continues from what they committed.
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, Step: Step, _: &Context<Step>) -> TaskResult {
        self.follow_server();
        let pause = self.step().await;
        self.next_step.set(pause.unwrap_or(POLL));
        Ok(())
    }
}

impl Drop for Rebalancer {
    fn drop(&mut self) {
        report(&self.role, &self.id, None);
    }
}

impl Rebalancer {
    fn follow_server(&mut self) {
        let Some(server) = self.role.port.server() else {
            self.keeper = None;
            return report(&self.role, &self.id, None);
        };
        // A step must not keep a stopping server listening.
        let current = Arc::downgrade(&server);
        if self.keeper.as_ref().is_none_or(|(known, _)| !known.ptr_eq(&current)) {
            let shard = u16::try_from(self.id.1).unwrap_or(u16::MAX);
            self.keeper =
                Some((current, ShardKeeper::new(server.embedded.clone(), &self.id.0, shard)));
            self.balanced = None;
        }
    }

    /// Returns the pause before the next step, if a move or a compaction continues.
    async fn step(&mut self) -> Option<Duration> {
        let (state, view) = (self.role.host.control.state(), Arc::clone(&self.view.borrow()));
        let (database, (_, keeper)) = (state.databases.get(&self.id.0)?, self.keeper.as_mut()?);
        let group = database.shards.get(&self.id.1)?.group;
        let primaries = database.shards.values().map(|shard| view.primary(shard.group));
        let positions = primaries.map(|primary| primary.map(|(_, it)| (it.epoch, it.sequence)));
        let (at, inputs) = (Instant::now(), (state.index, Vec::from_iter(positions)));
        let unchanged = self.balanced.as_ref().filter(|it| it.inputs == inputs);
        let unchanged_since = unchanged.map_or(at, |it| it.unchanged_since);
        if unchanged
            .is_some_and(|it| at - unchanged_since > IDLE_PERIOD && at - it.at < IDLE_PERIOD)
        {
            return None;
        }

        self.balanced = None;
        keeper.set_parcel_bytes(self.pace.bytes());
        let kept = keeper.step(&wanted(database)).await;
        let mut pause = None;
        if let given @ 1.. = keeper.take_given() {
            (self.given, self.compactor) = (self.given + given, Compactor::default());
            pause = kept.is_ok().then_some(self.pace.record(at.elapsed()));
        }
        // A report wakes the reconcile loops of every node. Statements find moved rows without it.
        if kept.as_ref().is_ok_and(|it| it.misplaced > 0) && self.reported_at.elapsed() < POLL {
            return pause;
        }
        self.reported_at = Instant::now();
        let bytes = self.role.storage.data_bytes(group).await;
        let bytes = bytes.unwrap_or_else(|| reported_bytes(group, &view));
        let mut status =
            ShardStatus { slots: keeper.slots().to_string(), bytes, ..status(&self.id, kept) };
        if status.misplaced == 0 && status.problem.is_none() {
            self.pace = Pace::default();
            status.is_compacting = (1..=self.given * 16).contains(&keeper.slots().len())
                && !self.compactor.has_failed();
            if !status.is_compacting {
                self.balanced = Some(BalancedStep { at, inputs, unchanged_since });
            }
        }
        let is_compacting = status.is_compacting;
        report(&self.role, &self.id, Some(status));
        if !is_compacting {
            return pause;
        }
        let replica = self.role.storage.replica(group)?.shard?;
        match self.compactor.run(&self.role.storage, &replica, Instant::now() + POLL).await {
            Ok(true) => self.given = 0,
            Ok(false) => {}
            Err(error) => {
                let (database, shard) = &self.id;
                tracing::warn!(role = "db", database, shard, %error, "cannot compact a split shard");
                return None;
            }
        }
        Some(Duration::ZERO)
    }
}

/// Replaces or removes the status of one shard.
fn report(role: &DbRole, (database, shard): &ShardId, status: Option<ShardStatus>) {
    let is_same_shard = |it: &ShardStatus| it.database == *database && it.shard == *shard;
    let mine = role.host.soft.mine();
    let old = mine.shards.iter().find(|it| is_same_shard(it)).cloned();
    if old == status {
        return;
    }
    let without_size = |it: &ShardStatus| ShardStatus { bytes: 0, ..it.clone() };
    role.host.soft.report(Urgency::of(old.as_slice(), status.as_slice(), without_size), |mine| {
        mine.shards.retain(|it| !is_same_shard(it));
        mine.shards.extend(status);
        mine.shards.sort_by(|a, b| (&a.database, a.shard).cmp(&(&b.database, b.shard)));
    });
}

/// The slots that each shard should have.
fn wanted(database: &DatabaseRecord) -> BTreeMap<u16, SlotSet> {
    let mut wanted: BTreeMap<u16, SlotSet> = BTreeMap::new();
    for (number, shard) in &database.shards {
        let slots = wanted.entry(u16::try_from(*number).unwrap_or(u16::MAX)).or_default();
        shard.slots.iter().for_each(|(first, last)| slots.insert(*first, *last));
    }
    wanted
}

fn status((database, shard): &ShardId, kept: Result<Kept, SqlError>) -> ShardStatus {
    let of = ShardStatus { database: database.clone(), shard: *shard, ..ShardStatus::default() };
    match kept {
        Ok(kept) => {
            ShardStatus { misplaced: u32::try_from(kept.misplaced).unwrap_or(u32::MAX), ..of }
        }
        Err(error) => {
            let refusals = [SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, SqlState::NOT_SUPPORTED];
            tracing::warn!(role = "db", database, shard, %error, "a shard is blocked");
            ShardStatus {
                problem: Some(error.to_string()),
                is_refused: refusals.contains(&error.state),
                ..of
            }
        }
    }
}
