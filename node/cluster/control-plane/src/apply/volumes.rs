//! Commands about volumes.

use rung_proto::{Code, Failure, GroupId};

use super::{Attempt, refuse, replay};
use crate::state::{Generation, Update, VolumeCommand, VolumePhase, VolumeRecord};

/// Older retired generations are not deleted with the volume. `ctl doctor` still lists them.
const MAX_RETIRED: usize = 64;

impl Attempt<'_> {
    fn inherit_volume(&mut self, name: &str, release: u32) -> Result<(), Failure> {
        let (state, mut app) = (&self.machine.state, self.app(name)?);
        if let Some((target, before)) = app.releases.get_mut(&release).zip(state.apps.get(name)) {
            state.inherit_volume(before, &mut target.manifest);
        }
        self.put_app(app);
        Ok(())
    }

    pub(super) fn volume(&mut self, app: &str, change: VolumeCommand) -> Result<(), Failure> {
        if let VolumeCommand::Inherit { release } = change {
            return self.inherit_volume(app, release);
        }
        let (state, created_ms) = (&self.machine.state, self.proposal.at_ms);
        let new = || VolumeRecord { app: app.to_owned(), created_ms, ..VolumeRecord::default() };
        let mut volume = state.volumes.get(app).cloned().unwrap_or_else(new);
        let (limit, mut dropped) = (state.max_apps(), Vec::new());
        let is_full = state.volumes.len() >= limit && !state.volumes.contains_key(app);
        let change = match (change, volume.incoming) {
            (VolumeCommand::Activate, Some((new, VolumePhase::Restore { .. }))) => {
                VolumeCommand::Commit { id: new.id }
            }
            _ => change,
        };
        match (change, volume.incoming.take()) {
            (VolumeCommand::Begin { .. }, _) if is_full => {
                return refuse(
                    Code::Precondition,
                    format!("a cluster has at most {limit} volumes"),
                );
            }
            (VolumeCommand::Begin { node, phase }, previous) => {
                if phase == VolumePhase::Create && volume.current.is_some() {
                    return Ok(());
                }
                dropped.extend(previous.map(|(it, _)| it.id));
                volume.incoming = Some((Generation { id: self.next_id(), node }, phase));
            }
            (VolumeCommand::Advance { id, phase }, Some((new, _))) if new.id == id => {
                volume.incoming = Some((new, phase));
            }
            (VolumeCommand::Commit { id }, Some((new, phase))) if new.id == id => {
                let old = volume.current.replace(new).map(|it| it.id);
                volume.failed_moves = None;
                match phase {
                    VolumePhase::Finish => dropped.extend(old),
                    _ => volume.retired.extend(old),
                }
                volume.retired.drain(..volume.retired.len().saturating_sub(MAX_RETIRED));
                let node = self.node(new.node)?.name;
                let message = format!("the volume of {app} is on {node}, as generation {id}");
                self.event("volume", message, Some(node), Some(app.to_owned()));
            }
            (VolumeCommand::Abort { id }, Some((new, phase))) if new.id == id => {
                if phase == VolumePhase::Finish
                    && self.machine.state.format >= replay::VOLUME_BACKOFF
                {
                    let count = volume.failed_moves.map_or(0, |(count, _)| count);
                    volume.failed_moves = Some((count.saturating_add(1), self.proposal.at_ms));
                }
                dropped.push(id);
            }
            (VolumeCommand::Remove, incoming) => {
                dropped.extend(incoming.map(|(it, _)| it.id));
                dropped.extend(volume.current.take().map(|it| it.id));
                dropped.append(&mut volume.retired);
            }
            _ => return refuse(Code::IndexChanged, format!("the volume of {app} has changed")),
        }
        for id in dropped {
            self.put(Update::Dropped(GroupId(id), Some(Box::new(volume.store_name()))));
        }
        let exists = volume.current.is_some() || volume.incoming.is_some();
        self.put(Update::Volume(app.to_owned(), exists.then(|| Box::new(volume))));
        self.release_retained_env(app);
        Ok(())
    }
}
