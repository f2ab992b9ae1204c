//! A running node: its host and the roles that this program knows.

pub mod chaos;
pub mod kept_logs;
pub mod role_log;
pub mod traces;

use std::sync::Arc;

use rung_host::handle::role::AppLog;
use rung_host::{Host, NodeRole, Subsystem};

use crate::node::chaos::Chaos;
use crate::node::kept_logs::KeptLogs;
use crate::node::role_log::RoleLog;

/// Clones are the same node.
#[derive(Clone)]
pub struct Node {
    pub host: Arc<Host>,
    /// Each role once, in the order in which they are shown.
    pub roles: Arc<[Arc<dyn NodeRole>]>,
    pub subsystems: Arc<[Arc<dyn Subsystem>]>,
    pub(crate) role_log: Arc<RoleLog>,
    /// The last lines of others.
    pub(crate) kept_logs: Arc<KeptLogs>,
    pub(crate) chaos: Arc<Chaos>,
}

impl Node {
    /// The log of an app's processes here; nothing where none ever ran.
    pub(crate) fn app_log(&self, app: &str, lines: usize) -> Option<AppLog> {
        self.roles.iter().find_map(|role| role.app_log(app, lines))
    }
}
