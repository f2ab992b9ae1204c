//! Retries of changes whose response was lost; see `rung_control_plane::state::idempotency`.

use rung_api::{ChangeAnswer, ChangeRequest};
use rung_control_plane::state::idempotency::{Decision, IdempotencyKey, KeyStatus};
use rung_control_plane::{Command, State};
use rung_proto::{Code, Failure};

use super::LeaderRequests;
use crate::cluster::control::ProposeFailure;
use crate::cluster::protocol::LeaderAnswer;

impl LeaderRequests {
    /// Returns the final outcome of a change, and makes the change if no attempt has done so.
    /// An error means that the outcome is still open.
    #[tracing::instrument(skip_all, fields(%key))]
    pub(super) async fn retry_change(
        &self,
        request: &ChangeRequest,
        key: IdempotencyKey,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        self.barrier().await?;
        if let Some(outcome) = outcome(&self.control.state(), key) {
            return Ok(outcome);
        }
        let decision = match self.change(request, Some(key)).await {
            Ok(LeaderAnswer::Change(ChangeAnswer::Nothing { .. })) => Decision::Nothing,
            Err(ProposeFailure::Refused(failure)) if !is_transient(&failure) => {
                Decision::Refuse(Box::new(failure))
            }
            other => return other,
        };
        // An earlier attempt may still be on its way and succeed in a later state. Committing the
        // decision fences it. If it was faster, this proposal is refused and its decision stands.
        let proposed = self.control.propose(Command::Decide { key, decision }, "", None).await;
        match outcome(&self.control.state(), key) {
            Some(outcome) => Ok(outcome),
            None => Err(proposed
                .err()
                .unwrap_or_else(|| super::internal("the result of the change is missing"))),
        }
    }
}

fn is_transient(failure: &Failure) -> bool {
    use Code::{NoQuorum, OutcomeUnknown, Overloaded, Unreachable};
    matches!(failure.code, NoQuorum | OutcomeUnknown | Overloaded | Unreachable)
}

/// The response for a key that no attempt can use any more.
fn outcome(state: &State, key: IdempotencyKey) -> Option<LeaderAnswer> {
    let unknown = |what: String, why: &str| {
        let failure = Failure::new(Code::OutcomeUnknown, what).because(why);
        LeaderAnswer::ChangeFailed(
            failure.next("see `ctl audit` and `ctl status` before you retry"),
        )
    };
    let record = match state.key_status(key) {
        KeyStatus::Undecided => return None,
        KeyStatus::Decided(record) => record,
        KeyStatus::Expired => {
            let what = "it is not known whether the change was made".to_owned();
            return Some(unknown(what, "many changes or a forced recovery have followed it"));
        }
    };
    Some(match &record.decision {
        Decision::Start(id) => match state.operations.get(id) {
            Some(started) => {
                LeaderAnswer::Change(ChangeAnswer::Started { operation: started.to_api() })
            }
            None => unknown(
                format!("the change became operation {id}, whose result is not known"),
                "the cluster no longer retains that operation",
            ),
        },
        Decision::Nothing => LeaderAnswer::Change(ChangeAnswer::Nothing { index: record.index }),
        Decision::Refuse(failure) => LeaderAnswer::ChangeFailed((**failure).clone()),
    })
}
