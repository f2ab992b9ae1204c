//! The trait for backups, alerts, history and telemetry.

use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::{Finding, History, HistoryQuery, Status};
use rung_control_plane::{State, View};
use rung_runtime::ChildSpec;

/// A part of every node that is not a role: the cluster does not place it, and it serves no apps.
pub trait Subsystem: Send + Sync + 'static {
    /// Its actors, which become children of the root of the supervision tree.
    fn actors(self: Arc<Self>) -> Vec<ChildSpec> {
        Vec::new()
    }

    /// Serves a request if the path is its own. The admin API has these routes under `control`.
    fn request(&self, _request: &RoleRequest) -> Option<Answer<'_, Bytes>> {
        None
    }

    /// Queries the history of metrics, if this is the part of the node that records it.
    fn history(&self, _query: &HistoryQuery) -> Option<Answer<'_, History>> {
        None
    }

    /// Adds its part to `ctl status`, after the roles.
    fn status(&self, _status: &mut Status) {}

    /// Its findings for `ctl doctor`.
    fn findings(&self, state: &State, view: &View) -> Vec<Finding>;

    /// Appends its metrics in the Prometheus text format.
    fn metrics(&self, _out: &mut String) {}
}
