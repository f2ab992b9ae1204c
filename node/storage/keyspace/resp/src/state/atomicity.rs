//! Aborts a script or transaction of a durable key space that has written and cannot finish.
//!
//! The store cannot undo a write. The owner therefore commits only the earlier effects, and loads
//! the store again from its log.

use crate::state::State;

/// The running request of a resumable session.
pub(crate) struct Request {
    effects_before: usize,
    pub has_written: bool,
    /// Why it was aborted.
    pub abort_reason: Option<&'static str>,
}

impl State {
    pub(crate) fn begin_request(&mut self) {
        let effects_before = self.store.effect_bytes();
        self.request = Some(Request { effects_before, has_written: false, abort_reason: None });
    }

    /// Whether stopping the running request would leave a part of it in a durable key space.
    pub(crate) fn has_written(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.has_written)
    }

    /// Discards the running request, if it [has written](Self::has_written).
    pub(crate) fn abort_request(&mut self, reason: &'static str) {
        if let Some(request) = self.request.as_mut().filter(|request| request.has_written) {
            request.abort_reason.get_or_insert(reason);
            (self.valid_effects, self.is_paused) = (Some(request.effects_before), true);
        }
    }
}
