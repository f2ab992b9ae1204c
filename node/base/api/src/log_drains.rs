//! Log drains, which send the logs of apps to an OTLP receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

/// The definition of a drain. The URL and the headers are secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDrainSettings {
    /// `/v1/logs` is appended unless the URL ends with it.
    pub url: String,
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// Empty for all apps.
    #[serde(default)]
    pub apps: BTreeSet<String>,
    /// Whether the access log is omitted.
    #[serde(default)]
    pub no_requests: bool,
}

impl fmt::Debug for LogDrainSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogDrainSettings").field("apps", &self.apps).finish_non_exhaustive()
    }
}

/// The part of a drain that is not secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogDrain {
    pub apps: BTreeSet<String>,
    pub no_requests: bool,
    /// Earlier lines are not sent.
    pub since_ms: u64,
    /// The index of the log entry that set its settings.
    pub version: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedLogDrain {
    pub name: String,
    #[serde(flatten)]
    pub drain: LogDrain,
    /// Each with the node that reports it.
    pub problems: Vec<(String, DrainProblem)>,
}

/// Why a node's lines do not reach the receiver.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DrainProblem {
    pub drain: String,
    pub since_ms: u64,
    /// Whether lines were lost. Otherwise they are waiting.
    pub is_loss: bool,
    pub error: String,
}
