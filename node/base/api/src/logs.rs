//! Searches in the logs of apps, roles and load balancers.

use std::ops::Not;

use rung_proto::outcome::Outcome;
use rung_proto::{InstanceId, Role};
use serde::{Deserialize, Serialize};

use super::LogLine;

/// The parameters of `GET /api/v1/logs/search`, which every node applies to its own logs.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogSearch {
    pub app: Option<String>,
    /// Applies if there is no `app`, or no app of that name.
    pub role: Option<Role>,
    pub node: Option<String>,
    /// The maximum number of past lines. The newest are returned.
    pub lines: u32,
    pub follow: bool,
    /// Inclusive, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Exclusive.
    pub until_ms: Option<u64>,
    /// A regular expression.
    pub grep: Option<String>,
    pub ignore_case: bool,
    /// Search the access logs.
    pub requests: bool,
    /// HTTP status codes, such as `404,5xx`.
    pub status: Option<String>,
    /// Do not mask the values in query strings.
    pub show_query: bool,
    /// Apply `grep` to lines in which the app's secrets are masked. The node sets it for viewers.
    #[serde(skip_serializing_if = "Not::not")]
    pub grep_masked: bool,
    /// Include the [`Outcome::Overdue`] lines of requests that had not ended.
    #[serde(skip_serializing_if = "Not::not")]
    pub overdue: bool,
}

/// One line of the response to a [`LogSearch`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum LogRecord {
    Line(LogMatch),
    Gap(LogGap),
    /// From a newer version.
    #[serde(other)]
    Unknown,
}

/// A [`LogLine`] that matches a search, with the request if it is from an access log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogMatch {
    pub at_ms: u64,
    pub node: String,
    /// The app or role that wrote it: `lb` or `cdn` for a request.
    pub source: String,
    #[serde(default)]
    pub instance: Option<InstanceId>,
    pub line: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Box<LoggedRequest>>,
}

impl From<LogLine> for LogMatch {
    fn from(LogLine { at_ms, node, source, instance, line }: LogLine) -> Self {
        Self { at_ms, node, source, instance, line, request: None }
    }
}

/// An entry of an access log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoggedRequest {
    /// Empty if no app has the host name.
    pub app: String,
    /// 0 if the client disconnected before the response.
    pub status: u16,
    pub method: String,
    pub host: String,
    /// With the query string.
    pub path: String,
    pub protocol: String,
    pub client: String,
    pub user_agent: String,
    /// The value of `X-Request-Id`.
    pub id: String,
    pub took_us: u64,
    /// The part of `took_us` that was spent in the request queue.
    pub queued_us: u64,
    /// Whether chance decided between the old and the new release, during a rollout.
    #[serde(skip_serializing_if = "Not::not")]
    pub compared: bool,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub attempts: u32,
    /// Why the load balancer failed or rejected the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether values in the query string are masked.
    #[serde(skip_serializing_if = "Not::not")]
    pub masked: bool,
    /// Absent if it follows from the status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
}

impl LoggedRequest {
    pub fn outcome(&self) -> Outcome {
        self.outcome.unwrap_or(Outcome::of_status(self.status))
    }
}

/// A reason why matching lines may be missing from a result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogGap {
    pub reason: GapReason,
    /// Absent if it concerns the whole result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Set if only lines before this time may be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_ms: Option<u64>,
    /// A complete sentence for the operator.
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapReason {
    /// The node is down, or did not respond in time.
    Unreachable,
    /// The node no longer has a part of the time range.
    Rotated,
    /// More lines match than the limit allows.
    Limit,
    /// The node could not read all of its log.
    Incomplete,
    /// From a newer version.
    #[serde(other)]
    Unknown,
}
