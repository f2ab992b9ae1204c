//! The limits of a node that need an operator's attention.

use serde::{Deserialize, Serialize};

use crate::Finding;

/// A limit that was reached in the last minute, or is nearly full.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LimitStatus {
    pub name: String,
    /// The setting that raises it.
    pub option: String,
    pub max: u64,
    pub is_reached: bool,
    /// Names the app or database that is responsible, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finding: Option<Finding>,
}

impl LimitStatus {
    /// The name of a PostgreSQL server's `max_connections`, which more nodes do not raise.
    pub const POSTGRES: &str = "postgres-connections";

    /// What an operator can do about it.
    pub fn remedy(&self, node: &str) -> String {
        if let Some(finding) = &self.finding {
            return finding.next.clone();
        }
        match self.name.as_str() {
            Self::POSTGRES => {
                "share sessions with pool = \"transaction\" under [db] in rung.toml, \
                               or raise max_connections with `ctl db set`"
                    .to_owned()
            }
            _ => format!("raise {} on {node}, or add nodes", self.option),
        }
    }

    /// One line for `ctl doctor` and alerts.
    pub fn describe(&self, node: &str) -> String {
        if let Some(finding) = &self.finding {
            return finding.message.clone();
        }
        let verb = if self.is_reached { "has reached" } else { "is close to" };
        format!("{node} {verb} its limit on {} ({})", self.name, self.max)
    }
}
