//! The control group's state machine: applies proposals and tells those who follow.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use rung_consensus::{Committed, SnapshotSource, StateMachine};
use rung_control_plane::state::secrets::Secrets;
use rung_control_plane::{Delta, Machine, Proposal, State};
use rung_proto::encoding;
use rung_proto::format::FORMAT;
use tokio::sync::{broadcast, watch};

/// Deltas that a slow follower may be behind before it is sent the whole state.
const DELTAS: usize = 256;
/// The largest snapshot of the control state that is read.
const MAX_SNAPSHOT: u64 = 256 << 20;

/// What the state machine publishes.
#[derive(Clone)]
pub struct Published {
    /// The newest state that this node knows, by its own log or by following.
    pub state: watch::Sender<Arc<State>>,
    /// What each entry changed; only where the log is.
    pub deltas: broadcast::Sender<Arc<Delta>>,
    /// Only where the log is.
    pub secrets: Arc<RwLock<Secrets>>,
    /// The state that `secrets` belong to. It is older than `state` while the log is replayed.
    applied: Arc<RwLock<Arc<State>>>,
    /// Set once the log has something that this program does not understand.
    outdated: Arc<AtomicBool>,
    /// Set while the state has entries that the cluster has lost. A voter's state replaces it.
    pub has_diverged: Arc<AtomicBool>,
}

impl Published {
    pub fn new(state: State) -> Self {
        Self {
            state: watch::Sender::new(Arc::new(state)),
            deltas: broadcast::Sender::new(DELTAS),
            secrets: Arc::default(),
            applied: Arc::default(),
            outdated: Arc::default(),
            has_diverged: Arc::default(),
        }
    }

    /// Whether the control log needs a newer program than this one. Its replica here has
    /// stopped then, and this node only follows.
    pub fn is_outdated(&self) -> bool {
        self.outdated.load(Ordering::Acquire)
    }

    /// The newest state.
    pub fn current(&self) -> Arc<State> {
        self.state.borrow().clone()
    }

    /// The state of this node's replica, and the secrets as of the same entry.
    pub fn with_secrets(&self) -> (Arc<State>, Secrets) {
        let secrets = self.secrets.read();
        (self.applied.read().clone(), secrets.clone())
    }

    /// Whether this node knows of entries that its replica has not applied yet.
    pub fn is_replica_behind(&self) -> bool {
        self.current().is_newer_than(&self.applied.read())
    }
}

/// The control group's replica on this node.
pub struct ControlMachine {
    machine: Machine,
    published: Published,
}

impl ControlMachine {
    pub fn new(published: Published) -> Self {
        Self { machine: Machine::default(), published }
    }

    /// A replica that skipped what it does not understand would differ from the others
    /// from then on, so it stops instead.
    fn outdated(&self, what: impl std::fmt::Display) -> io::Error {
        self.published.outdated.store(true, Ordering::Release);
        io::Error::other(format!("the control log needs a newer version of Rung: {what}"))
    }

    fn publish(&self) {
        // The lock is held until the state is published too, so that readers can get a matching pair.
        let mut secrets = self.published.secrets.write();
        secrets.clone_from(&self.machine.secrets);
        let applied = Arc::new(self.machine.state.clone());
        *self.published.applied.write() = Arc::clone(&applied);
        // A node that joins the group may already know more by following than
        // the log that it is just being sent; the state never goes back.
        self.published.state.send_if_modified(|state| {
            let newer = self.machine.state.is_newer_than(state);
            if newer {
                *state = applied;
            }
            newer
        });
    }
}

impl StateMachine for ControlMachine {
    fn apply(&mut self, entries: &[Committed]) -> io::Result<Vec<Bytes>> {
        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            let proposal = encoding::decode::<Proposal>(&entry.payload)
                .map_err(|error| self.outdated(format!("entry {}: {error}", entry.index)))?;
            let (outcome, delta) = self.machine.apply(entry.index, &proposal);
            let format = self.machine.state.format;
            if format > FORMAT {
                return Err(self.outdated(format!("it uses format {format}")));
            }
            // Nobody follows, or they take the whole state when they do.
            let _ = self.published.deltas.send(Arc::new(delta));
            answers.push(Bytes::from(encoding::encode(&outcome)));
        }
        self.publish();
        Ok(answers)
    }

    /// A new voter replays the log in long batches, which would stall gossip and heartbeats.
    fn waits_for_disk(&self, entries: &[Committed]) -> bool {
        entries.len() > 1
    }

    fn snapshot(&mut self) -> io::Result<SnapshotSource> {
        Ok(Box::new(io::Cursor::new(encoding::encode(&self.machine))))
    }

    fn restore(&mut self, source: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        source.take(MAX_SNAPSHOT).read_to_end(&mut bytes)?;
        // What arrives was verified, so that it cannot be read has one reason.
        let machine: Machine = encoding::decode(&bytes).map_err(|error| self.outdated(error))?;
        if machine.state.format > FORMAT {
            return Err(self.outdated(format!("it uses format {}", machine.state.format)));
        }
        self.machine = machine;
        self.publish();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rung_control_plane::Command;

    use super::*;

    fn entry(index: u64, payload: &[u8]) -> Committed {
        Committed { index, term: 1, payload: Bytes::copy_from_slice(payload) }
    }

    fn proposal(command: Command) -> Vec<u8> {
        encoding::encode(&Proposal { at_ms: 1, if_index: None, by: String::new(), command })
    }

    /// A machine that knows of one event, and the entry that would tell of another.
    fn machine() -> (ControlMachine, Vec<u8>) {
        let note = |kind: &str| {
            let (kind, message) = (kind.to_owned(), String::new());
            proposal(Command::Note { kind, message, node: None, app: None })
        };
        let mut machine = ControlMachine::new(Published::new(State::default()));
        machine.apply(&[entry(1, &note("one"))]).unwrap();
        (machine, note("two"))
    }

    #[test]
    fn an_entry_that_cannot_be_read_is_not_skipped() {
        let mut later = machine().1;
        let at = later.windows(4).position(|word| word == b"note").unwrap();
        later[at..at + 4].copy_from_slice(b"knot");
        for unknown in [later, proposal(Command::SetFormat { format: FORMAT + 1 })] {
            let (mut machine, next) = machine();
            assert!(!machine.published.is_outdated());
            assert!(machine.apply(&[entry(2, &unknown), entry(3, &next)]).is_err());
            assert!(machine.published.is_outdated());
            assert_eq!(machine.published.current().index, 1);
        }
    }

    #[test]
    fn secrets_come_with_the_state_of_their_entry_during_a_replay() {
        let (mut first, next) = machine();
        first.apply(&[entry(2, &next)]).unwrap();
        let saved = State::clone(&first.published.current());
        let mut restarted = ControlMachine::new(Published::new(saved));
        for (index, is_behind) in [(1, true), (2, false)] {
            restarted.apply(&[entry(index, &next)]).unwrap();
            assert_eq!(restarted.published.with_secrets().0.index, index);
            assert_eq!(restarted.published.is_replica_behind(), is_behind);
        }
    }

    #[test]
    fn a_snapshot_of_a_newer_format_is_not_taken() {
        let (mut machine, _) = machine();
        let mut newer = Machine::default();
        (newer.state.format, newer.state.index) = (FORMAT + 1, 7);
        let bytes = encoding::encode(&newer);
        assert!(machine.restore(&mut bytes.as_slice()).is_err());
        assert!(machine.published.is_outdated());
        assert_eq!(machine.published.current().index, 1);
    }
}
