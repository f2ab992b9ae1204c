//! Recent requests, summarized by route and by client.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The response to `GET /api/v1/routes`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficTop {
    /// The number of requests that are summarized. They are the newest ones.
    pub requests: u64,
    /// The times of the first and the last of them, in milliseconds since 1970.
    pub from_ms: u64,
    pub to_ms: u64,
    pub routes: Vec<RouteTop>,
    pub clients: Vec<ClientTop>,
    /// Why requests may be missing, such as a node that did not respond.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The requests with one method and path pattern.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTop {
    pub app: String,
    pub method: String,
    /// The path without its query. `:id` and `*` stand for segments that vary.
    pub route: String,
    pub requests: u64,
    /// Requests that failed: see [`Outcome::is_failure`](rung_proto::outcome::Outcome::is_failure).
    pub errors: u64,
    /// The sum and the 95th percentile of the service time, which excludes the queue time.
    pub total_us: u64,
    pub p95_us: u64,
    /// The mean time in the request queue.
    pub queue_us: u64,
}

/// The requests of one client address.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientTop {
    pub app: String,
    pub address: String,
    pub requests: u64,
    /// The sum of the service time.
    pub total_us: u64,
    /// The user agent of its latest request.
    pub user_agent: String,
}

/// The column by which routes are ranked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RouteOrder {
    #[default]
    Time,
    P95,
    Errors,
}

impl FromStr for RouteOrder {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "time" => Ok(Self::Time),
            "p95" => Ok(Self::P95),
            "errors" => Ok(Self::Errors),
            _ => Err("expected time, p95 or errors"),
        }
    }
}
