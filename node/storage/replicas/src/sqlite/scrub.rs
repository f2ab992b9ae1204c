//! Scrubs: every page of every copy of a database is read and compared, once a day, or
//! how often the node's settings say, and when somebody asks.
//!
//! The primary puts marks into the log; at each, every copy hashes the same pages of the
//! same position (see `rung_shard`). Who is alone with what it has stops serving and is
//! made anew, the primary included. What cannot be decided is reported.

mod compare;
mod judge;
mod service;

use std::time::Duration;

use rung_host::machine::clock::now_ms;
use rung_proto::GroupId;
use rung_runtime::{Actor, ChildSpec, Context, Inbox, TaskResult, Timer};
use rung_shard::{CopyState, Shard};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::compare::Scrub;
pub use crate::local::replicas::{Asked, ScrubMessage};
use crate::local::replicas::{LocalReplica, Storage};

pub use service::{serve, start};

const LOOK: Duration = Duration::from_millis(250);
/// A primary that knows of no scrub begins one so long after it came to lead, or sooner
/// where they are made more often.
const FIRST: Duration = Duration::from_secs(600);
/// The schedule is checked ten times per period, and at least this often.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const INBOX_CAPACITY: usize = 4;

/// The actor that runs the scrubs of a replica while it is the primary.
pub fn spec(storage: &Storage, group: GroupId) -> ChildSpec {
    let (storage, inbox) = (storage.clone(), Inbox::new(INBOX_CAPACITY));
    let address = inbox.clone();
    let create = move |cx: &Context<ScrubMessage>| {
        storage.scrubbers.send_modify(|all| drop(all.insert(group, address.clone())));
        cx.notify(ScrubMessage::Tick);
        Scrubber {
            storage: storage.clone(),
            group,
            timer: cx.timer(|| ScrubMessage::Tick),
            requested: None,
            running: None,
            primary_since: None,
        }
    };
    ChildSpec::actor_with_inbox("scrubber", &inbox, create).never_give_up()
}

struct Scrubber {
    storage: Storage,
    group: GroupId,
    timer: Timer,
    requested: Option<Asked>,
    running: Option<AbortHandle>,
    primary_since: Option<Instant>,
}

impl Actor for Scrubber {
    type Message = ScrubMessage;

    async fn handle(&mut self, message: ScrubMessage, cx: &Context<ScrubMessage>) -> TaskResult {
        if let ScrubMessage::Start(asked) = message {
            self.requested = Some(asked);
        }
        let period =
            Duration::from_millis(self.storage.host.settings.scrub_every_ms.unwrap_or(u64::MAX));
        let interval = (period / 10).clamp(LOOK, MAX_CHECK_INTERVAL);
        self.timer.set(if self.requested.is_some() { LOOK } else { interval });
        let replica = self.storage.replica(self.group);
        let shard = replica.as_ref().and_then(|replica| replica.shard.clone());
        let primary = shard.filter(|shard| shard.state().borrow().is_primary());
        let Some((replica, shard)) = replica.zip(primary) else {
            self.primary_since = None;
            return Ok(());
        };
        let since = *self.primary_since.get_or_insert_with(Instant::now);
        if self.running.as_ref().is_none_or(AbortHandle::is_finished)
            && let Some(asked) =
                self.requested.take().or_else(|| due(&self.storage, self.group, since))
        {
            let scrub = Scrub::new(self.storage.clone(), replica, shard, asked);
            self.running = Some(cx.spawn(scrub.run()));
        }
        Ok(())
    }
}

/// Runs after the scrub's task has been aborted, so that no scrub is reported as running forever.
impl Drop for Scrubber {
    fn drop(&mut self) {
        self.storage.scrubbers.send_modify(|all| drop(all.remove(&self.group)));
        self.storage.scrubs.send_modify(|all| {
            if let Some(status) = all.get_mut(&self.group).filter(|status| status.running) {
                status.running = false;
                status.problem = Some("it was interrupted by a restart".to_owned());
            }
        });
    }
}

/// A scrub for which it is time.
fn due(storage: &Storage, group: GroupId, leads_since: Instant) -> Option<Asked> {
    let nodes = storage.host.soft.all();
    let scrubs = nodes.values().filter_map(|soft| soft.replica(group)?.scrub.as_ref());
    let last = scrubs.map(|scrub| scrub.id.max(scrub.complete_ms)).max().unwrap_or(0);
    let every = storage.host.settings.scrub_every_ms?;
    let is_due = match last {
        0 => leads_since.elapsed() >= FIRST.min(Duration::from_millis(every)),
        last => now_ms().saturating_sub(last) >= every,
    };
    is_due.then(|| Asked { id: now_ms(), rate: bytes_per_second(storage) })
}

/// Bytes that each copy reads in a second, when nobody says another number.
fn bytes_per_second(storage: &Storage) -> u64 {
    storage.host.settings.scrub_rate << 20
}

/// Whether this copy is what a scrub of another primary speaks of.
fn stops(copy: &LocalReplica) -> bool {
    let state = |shard: &Shard| matches!(*shard.state().borrow(), CopyState::Stopped(_));
    copy.shard.as_ref().is_none_or(state)
}
