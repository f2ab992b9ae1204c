//! The steps that watch a rollout; see [`crate::decisions::rollout`].

use serde::{Deserialize, Serialize};

use super::InstanceRecord;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watch {
    pub app: String,
    pub release: u32,
    pub previous: u32,
    /// The data center whose old instances are on standby. Without one, the step only warns.
    pub dc: Option<String>,
    /// In a change of variables, their version before it. Both releases are then the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_env: Option<u64>,
}

/// See [`crate::decisions::rollout::probation`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Probation {
    pub app: String,
    pub release: u32,
    pub workers: Vec<String>,
    /// The workers that were crashing when the change was planned. Since format 22.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing: Vec<String>,
}

impl Watch {
    pub fn is_new(&self, instance: &InstanceRecord) -> bool {
        instance.release == self.release
            && self.previous_env.is_none_or(|it| instance.env_version > it)
    }

    pub fn is_old(&self, instance: &InstanceRecord) -> bool {
        instance.release == self.previous && !self.is_new(instance)
    }

    /// What the new and the old instances are called in messages.
    pub(crate) fn names(&self) -> [String; 2] {
        match self.previous_env {
            Some(_) => ["new", "previous"]
                .map(|it| format!("release {} with the {it} variables", self.release)),
            None => [self.release, self.previous].map(|it| format!("release {it}")),
        }
    }
}
