//! Idempotency keys: a client may repeat a change whose response was lost.
//!
//! The first decision for a key that the log commits is final, and is recorded in the same entry
//! as the operation that it starts. The state machine refuses every later one, so a delayed
//! duplicate does nothing, whichever node leads by then.

use std::fmt;
use std::str::FromStr;

use rung_proto::{Code, Failure, OperationId};
use serde::{Deserialize, Serialize};

use crate::state::State;
use crate::state::operation::NewOperation;

/// The number of decisions that the state retains.
pub const MAX_DECISIONS: usize = 512;

/// Identifies one change across all attempts to make it. It names the state that preceded the
/// first attempt, which distinguishes a key without a decision from one whose decision was evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencyKey {
    generation: u64,
    index: u64,
    nonce: u64,
}

impl IdempotencyKey {
    /// A key for a new change.
    pub fn issue(state: &State, nonce: u64) -> Self {
        Self { generation: state.generation, index: state.index, nonce }
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}", self.generation, self.index, self.nonce)
    }
}

impl FromStr for IdempotencyKey {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let parts = text.splitn(3, '-').map(|part| u64::from_str_radix(part, 16));
        match parts.collect::<Result<Vec<_>, _>>().as_deref() {
            Ok(&[generation, index, nonce]) => Ok(Self { generation, index, nonce }),
            _ => Err(Failure::new(Code::Usage, "the idempotency key is malformed")
                .next("request one with GET /api/v1/idempotency-key")),
        }
    }
}

/// What becomes of a change: `Start` holds the operation in a command, and its id in the state.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision<Operation = Box<NewOperation>> {
    Start(Operation),
    /// The state already was as requested.
    Nothing,
    Refuse(Box<Failure>),
}

/// A committed decision.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DecisionRecord {
    pub key: IdempotencyKey,
    /// The log index at which it was committed.
    pub index: u64,
    pub decision: Decision<OperationId>,
}

/// What the state knows about a key.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum KeyStatus<'a> {
    /// No attempt has had any effect.
    Undecided,
    Decided(&'a DecisionRecord),
    /// A decision may have been evicted, or lost in a forced recovery.
    Expired,
}

impl State {
    pub fn key_status(&self, key: IdempotencyKey) -> KeyStatus<'_> {
        if let Some(record) = self.decisions.iter().find(|record| record.key == key) {
            return KeyStatus::Decided(record);
        }
        let may_be_evicted = self.decisions.len() >= MAX_DECISIONS
            && self.decisions.front().is_some_and(|oldest| oldest.index > key.index);
        if may_be_evicted || key.generation != self.generation {
            return KeyStatus::Expired;
        }
        KeyStatus::Undecided
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::NodeId;

    use super::*;
    use crate::apply::Machine;
    use crate::samples::{Applies, cluster};
    use crate::state::command::{Answer, Command};

    fn issue(machine: &Machine, nonce: u64) -> IdempotencyKey {
        IdempotencyKey::issue(&machine.state, nonce)
    }

    fn start(key: IdempotencyKey) -> Command {
        let operation = NewOperation {
            kind: "test".to_owned(),
            summary: "test".to_owned(),
            result: String::new(),
            subjects: Vec::new(),
            initial: Vec::new(),
            steps: Vec::new(),
            compensation: Vec::new(),
        };
        Command::Decide { key, decision: Decision::Start(Box::new(operation)) }
    }

    #[test]
    fn the_first_decision_for_a_key_is_final() {
        let mut machine = cluster(&["east"]);
        let (started, declined) = (issue(&machine, 1), issue(&machine, 2));
        let Answer::Operation(id) = machine.done(start(started)) else { panic!("no operation") };
        machine.done(Command::Decide { key: declined, decision: Decision::Nothing });

        for (key, first) in [(started, Decision::Start(id)), (declined, Decision::Nothing)] {
            assert_eq!(machine.run(start(key)).unwrap_err().code, Code::AlreadyExists);
            let status = machine.state.key_status(key);
            assert!(matches!(status, KeyStatus::Decided(record) if record.decision == first));
        }
        assert_eq!(machine.state.operations.len(), 1);
    }

    #[test]
    fn a_key_whose_decision_was_evicted_starts_nothing() {
        let mut machine = cluster(&["east"]);
        let old = issue(&machine, 0);
        machine.done(start(old));
        for nonce in 1..=MAX_DECISIONS as u64 {
            assert!(matches!(machine.state.key_status(old), KeyStatus::Decided(_)));
            let key = issue(&machine, nonce);
            machine.done(Command::Decide { key, decision: Decision::Nothing });
        }
        assert_eq!(machine.state.key_status(old), KeyStatus::Expired);
        assert_eq!(machine.run(start(old)).unwrap_err().code, Code::Precondition);
        machine.done(start(issue(&machine, 0)));
        assert_eq!(machine.state.decisions.len(), MAX_DECISIONS);
    }

    #[test]
    fn a_forced_recovery_expires_undecided_keys() {
        let mut machine = cluster(&["east"]);
        let key = issue(&machine, 1);
        assert_eq!(machine.state.key_status(key), KeyStatus::Undecided);
        machine.done(Command::BeginGeneration { generation: 2, node: NodeId(1) });
        assert_eq!(machine.state.key_status(key), KeyStatus::Expired);
    }

    #[test]
    fn a_key_is_parsed_from_its_string() {
        let key = IdempotencyKey { generation: 1, index: 300, nonce: u64::MAX };
        assert_eq!(key.to_string().parse(), Ok(key));
        for text in ["", "1-2", "1-2-3-4", "1-2-x", "1-2-fffffffffffffffff"] {
            assert!(text.parse::<IdempotencyKey>().is_err(), "{text}");
        }
    }
}
