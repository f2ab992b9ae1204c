//! The life of a request, from the question for a name to the database.

use std::net::IpAddr;

use rung_proto::Role;
use rung_proto::trace::TraceId;
use serde::{Deserialize, Serialize};

/// What a tier did for a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TraceStep {
    /// The name of the node.
    pub node: String,
    pub role: Role,
    /// When it began, in microseconds since 1970, by the clock of the node that tells of it.
    pub at_us: u64,
    pub took_us: u64,
    pub what: String,
}

/// What a name server of the cluster says of a host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NameAnswer {
    pub addresses: Vec<IpAddr>,
    /// What was done to find out.
    pub step: TraceStep,
}

/// A request that `ctl trace` had made, as a visitor would make it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Visit {
    pub trace: TraceId,
    pub status: u16,
    pub took_us: u64,
    /// Where it was sent on to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}
