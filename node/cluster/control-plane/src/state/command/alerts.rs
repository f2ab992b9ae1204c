//! Commands about alerts.

use rung_api::{Alert, AlertMatcher, AlertRule, Delivered, ReceiverKind, RuleSettings, Silence};
use serde::{Deserialize, Serialize};

use crate::state::sealed::Sealed;

/// Each is idempotent, so the leader may repeat one whose outcome is unknown.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertCommand {
    PutReceiver {
        name: String,
        kind: ReceiverKind,
        endpoint: Sealed,
    },
    RemoveReceiver {
        name: String,
    },
    SetRule {
        rule: AlertRule,
        settings: RuleSettings,
    },
    Silence(Silence),
    Unsilence(AlertMatcher),
    /// Ignored if the ID exists, or if the same rule is firing for the same subject.
    Fire(Box<Alert>),
    /// Makes a firing alert due for the receivers that lack a delivery mark, unless it is
    /// silenced.
    Announce {
        id: String,
    },
    Resolve {
        id: String,
        reason: String,
    },
    /// Advances a delivery mark, and clears the receiver's failure.
    MarkDelivered {
        id: String,
        receiver: String,
        delivered: Delivered,
    },
    /// Sets or clears the failure of a receiver, unless its endpoint has been replaced.
    SetFailure {
        receiver: String,
        version: u64,
        error: Option<String>,
    },
}
