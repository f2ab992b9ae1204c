//! Commands about geo-DNS and secondary name servers.

use std::collections::BTreeSet;

use rung_api::{DcLocation, GeoDatabase, Secondary};
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::state::sealed::Sealed;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GeoCommand {
    /// Replaces or removes the database that locates clients.
    SetDatabase { database: Option<GeoDatabase> },
    /// Replaces the location of a data center. An empty one removes it.
    Locate { dc: String, location: DcLocation },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecondaryCommand {
    /// Adds or replaces a TSIG key.
    Put { secondary: Secondary, secret: Sealed },
    /// Removes a TSIG key.
    Remove { name: String },
    /// Replaces the set of nodes whose addresses zone transfers omit.
    Omit { nodes: BTreeSet<NodeId> },
}
