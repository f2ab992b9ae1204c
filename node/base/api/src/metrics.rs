//! What apps count with queries of their databases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What one query of `[metrics]` gave.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct AppMetric {
    pub name: String,
    /// One for each row.
    pub values: Vec<MetricValue>,
    /// Why there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A number, and what it is about.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MetricValue {
    /// The other columns of its row.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    pub value: f64,
}
