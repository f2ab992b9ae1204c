//! Where a lone process has written a database or uploads into its own folders.

use rung_proto::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};

use super::command::{Command, PlacementCommand};
use super::operation::{Effect, app_subject};
use super::{AppRecord, InstanceRecord, State};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnFiles {
    pub node: NodeId,
    /// The first instance that had them. What older instances left on the node is outdated.
    pub since: InstanceId,
    /// The operator has accepted that a running operation moves the process without them.
    pub may_be_left: bool,
}

impl OwnFiles {
    pub const FORMAT: u32 = 22;

    pub(crate) fn of(instance: &InstanceRecord) -> Self {
        Self { node: instance.node, since: instance.id, may_be_left: false }
    }

    /// The process that a key of [`AppRecord::own_files`] stands for.
    pub(crate) fn process_of(key: &str) -> Option<&str> {
        Some(key).filter(|it| !it.is_empty())
    }
}

impl AppRecord {
    pub fn own_files(&self, process: Option<&str>) -> Option<&OwnFiles> {
        self.own_files.get(process.unwrap_or_default())
    }

    pub(crate) fn set_own_files(&self, process: Option<&str>, record: Option<OwnFiles>) -> Command {
        let (app, process) = (self.name.clone(), process.unwrap_or_default().to_owned());
        Command::Placement(PlacementCommand::SetOwnFiles { app, process, record })
    }
}

impl State {
    /// Whether the app's running deploy has `--accept-data-loss`. `None` without a deploy.
    pub fn running_deploy_accepts_loss(&self, app: &str) -> Option<bool> {
        let subject = app_subject(app);
        let mut running = self.operations.values().filter(|it| !it.state.is_finished());
        let deploy = running.find(|it| it.kind == "deploy" && it.subjects.contains(&subject))?;
        Some(deploy.has_effect(Effect::AcceptsDataLoss))
    }
}
