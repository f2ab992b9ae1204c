//! The step that watches a deploy on live traffic; see [`crate::decisions::rollout`].

use serde::{Deserialize, Serialize};

/// The first format with [`super::operation::Work::Watch`].
pub const FORMAT: u32 = 18;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watch {
    pub app: String,
    pub release: u32,
    pub previous: u32,
    /// The data center whose old instances are on standby. Without one, the step only warns.
    pub dc: Option<String>,
}
