//! The Citus extension, which shards PostgreSQL databases.

use serde::{Deserialize, Serialize};

/// A build of Citus.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CitusVersion {
    /// The major version of PostgreSQL that it is built for.
    pub major: u32,
    /// The version of the extension, such as `13.2-1`.
    pub version: String,
}
