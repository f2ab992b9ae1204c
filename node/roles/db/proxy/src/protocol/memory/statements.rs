//! Tracks prepared statements in the order in which the server creates and drops them.

use bytes::Bytes;

use super::{MAX_ASKED, MAX_KEPT, Memory, Request};
use crate::protocol::classifier::{Tie, Trace};

/// A Parse or Close message.
#[derive(Debug)]
pub struct Step {
    name: Box<[u8]>,
    /// `None` for Close.
    pub(super) parse: Option<Bytes>,
    traces: Vec<Trace>,
    /// How many messages of the request precede it.
    position: usize,
    /// The client has not sent it.
    pub(super) is_inserted: bool,
}

impl Request {
    pub(super) fn add_step(&mut self, name: &[u8], parse: Option<Bytes>, traces: Vec<Trace>) {
        self.steps.push_back(Step {
            name: name.into(),
            parse,
            traces,
            position: self.sent,
            is_inserted: false,
        });
    }

    pub(super) fn step_for(&self, name: &[u8]) -> Option<&Step> {
        self.steps.iter().rfind(|step| *step.name == *name)
    }
}

impl Memory {
    /// The effects of executing a statement, assuming that outstanding Parse messages succeed.
    pub(super) fn traces_of(&self, name: &[u8], current: Option<&Request>) -> Vec<Trace> {
        let step = self.asked.iter().chain(current).rev().find_map(|it| it.step_for(name));
        step.map(|step| &step.traces).or_else(|| self.marked.get(name)).cloned().unwrap_or_default()
    }

    /// Applies a message of the server. A rollback does not undo these changes.
    pub(super) fn track_statements(&mut self, kind: u8, body: &[u8]) {
        let Some(request) = self.asked.front_mut().or(self.next.as_mut()) else { return };
        request.completed += usize::from(b"123TnCIs".contains(&kind));
        match kind {
            b'1' | b'3' => {
                let Some(step) = request.steps.pop_front() else { return };
                self.mark(&step.name, step.traces);
                match step.parse {
                    Some(message) => self.keep(step.name, message),
                    None => self.forget(&step.name),
                }
            }
            // The server drops the unnamed statement before it parses the next one.
            b'E' => {
                let failed = request.steps.front().filter(|it| it.position == request.completed);
                if failed.is_some_and(|step| step.name.is_empty()) {
                    self.leave(Trace::Forget(Box::default()), false, self.status);
                }
            }
            b'C' if body.starts_with(b"DEALLOCATE") || body.starts_with(b"DISCARD ALL") => {
                let drops = |it: &Trace| {
                    matches!(it, Trace::Forget(_) | Trace::ForgetAll | Trace::DiscardAll)
                };
                let Some(index) = request.traces.iter().position(drops) else { return };
                let trace = request.traces.remove(index);
                if trace == Trace::DiscardAll {
                    request.traces.drain(..index);
                    self.end_transaction(false);
                }
                self.leave(trace, false, self.status);
            }
            _ => {}
        }
    }

    fn mark(&mut self, name: &[u8], traces: Vec<Trace>) {
        if traces.is_empty() {
            self.marked.remove(name);
        } else if self.marked.len() < MAX_ASKED {
            self.marked.insert(name.into(), traces);
        } else {
            self.ties.insert(Tie::Statement);
        }
    }

    pub(super) fn keep(&mut self, name: Box<[u8]>, message: Bytes) {
        self.forget(&name);
        if self.kept + message.len() > MAX_KEPT || self.statements.len() > MAX_ASKED {
            self.forget_all();
            self.ties.insert(Tie::Statement);
        } else if !self.ties.contains(&Tie::Statement) {
            self.kept += message.len();
            self.statements.insert(name, message);
        }
    }

    pub(super) fn forget(&mut self, name: &[u8]) {
        self.lacks_unnamed &= !name.is_empty();
        self.forget_shape(name);
        self.kept -= self.statements.remove(name).map_or(0, |message| message.len());
    }

    pub(super) fn forget_all(&mut self) {
        // `DEALLOCATE ALL` does not drop the unnamed statement.
        self.statements.retain(|name, _| name.is_empty());
        self.marked.retain(|name, _| name.is_empty());
        self.shapes.clear();
        self.kept = self.statements.values().map(Bytes::len).sum();
    }
}
