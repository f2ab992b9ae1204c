//! Commands about operators.

use rung_proto::api::Operator;
use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::operators::MAX_OPERATORS;
use crate::state::Update;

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
