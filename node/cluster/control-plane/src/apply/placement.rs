//! Commands about where processes and public roles run.

use std::collections::BTreeSet;

use rung_proto::{Code, Failure, InstanceId, NodeId, Role};

use super::{Attempt, refuse};
use crate::state::command::PlacementCommand;
use crate::state::{AppRecord, InstanceRecord, RoleRecord, Update};

impl Attempt<'_> {
    pub(super) fn placement(&mut self, command: &PlacementCommand) -> Result<(), Failure> {
        match command {
            PlacementCommand::MoveInstance { id, to } => self.move_instance(*id, *to)?,
            PlacementCommand::SetTraffic { app, traffic } => {
                self.put_app(AppRecord { traffic: traffic.clone(), ..self.app(app)? });
            }
            PlacementCommand::SetAppHome { app, dc } => {
                self.put_app(AppRecord { home: dc.clone(), ..self.app(app)? });
                if let Some(dc) = dc {
                    self.event(
                        "home",
                        format!("the home of {app} is {dc}"),
                        None,
                        Some(app.clone()),
                    );
                }
            }
            PlacementCommand::SetRelocation { app, record } => {
                self.put_app(AppRecord { relocation: (**record).clone(), ..self.app(app)? });
            }
            PlacementCommand::SetOwnFiles { app, process, record } => {
                let mut app = self.app(app)?;
                app.own_files.remove(process);
                app.own_files.extend(record.map(|it| (process.clone(), it)));
                self.put_app(app);
            }
            PlacementCommand::SetHomes { role, homes } => self.set_homes(*role, homes.clone()),
        }
        Ok(())
    }

    pub(super) fn set_homes(&mut self, role: Role, homes: BTreeSet<NodeId>) {
        self.put(Update::Role(role, RoleRecord { homes, ..self.machine.state.role(role) }));
    }

    fn move_instance(&mut self, id: InstanceId, to: NodeId) -> Result<(), Failure> {
        let Some(old) = self.machine.state.instances.get(&id).filter(|it| !it.drain).cloned()
        else {
            return refuse(Code::IndexChanged, format!("instance {id} was stopped concurrently"));
        };
        let message = old.describe_move(to, &self.machine.state);
        self.event("rebalance", message, None, Some(old.app.clone()));
        let new = self.place(&old.app, old.process.as_ref(), (old.release, old.env_version), to)?;
        for record in [InstanceRecord { successor: Some(new.id), ..old }, new] {
            let record = InstanceRecord { moved_ms: Some(self.proposal.at_ms), ..record };
            self.put(Update::Instance(record.id, Some(Box::new(record))));
        }
        Ok(())
    }
}
