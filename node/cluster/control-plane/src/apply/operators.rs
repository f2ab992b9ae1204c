//! Commands about operators.

use rung_api::Operator;
use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::command::{Command, Proposal};
use crate::state::{ACCESS_MERGE_MS, ACCESS_NOTE, MAX_OPERATORS, State, Update};

impl Attempt<'_> {
    pub(super) fn put_operator(&mut self, operator: &Operator) -> Result<(), Failure> {
        let operators = &self.machine.state.operators;
        let others: Vec<&Operator> =
            operators.values().filter(|other| other.name != operator.name).collect();
        if others.len() >= MAX_OPERATORS {
            let what = format!("a cluster has at most {MAX_OPERATORS} operators");
            return refuse(Code::Precondition, what);
        }
        if others.iter().any(|other| other.token_hash == operator.token_hash) {
            return refuse(Code::AlreadyExists, "another operator has the same token");
        }
        let mut operator = operator.clone();
        if operator.created_by.is_empty() {
            operator.created_by.clone_from(&self.proposal.by);
        }
        self.put(Update::Operator(operator.name.clone(), Some(Box::new(operator))));
        Ok(())
    }
}

impl State {
    /// Whether a proposal repeats a recent access note of the same operator. Recording each one
    /// would let cheap reads evict the audit log and the events.
    pub(crate) fn is_repeated_access(&self, proposal: &Proposal) -> bool {
        let Command::Note { kind, message, .. } = &proposal.command else { return false };
        kind == ACCESS_NOTE
            && self.audit.iter().rev().any(|entry| {
                entry.at_ms.abs_diff(proposal.at_ms) < ACCESS_MERGE_MS
                    && entry.by == proposal.by
                    && entry.action == *message
            })
    }
}
