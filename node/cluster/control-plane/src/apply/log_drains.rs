//! Commands about log drains.

use std::collections::BTreeSet;

use rung_api::LogDrain;

use super::Attempt;
use crate::state::Update;
use crate::state::sealed::Sealed;

impl Attempt<'_> {
    pub(super) fn put_log_drain(
        &mut self,
        name: &str,
        apps: &BTreeSet<String>,
        no_requests: bool,
        settings: &Sealed,
    ) {
        let known = self.machine.state.log_drains.get(name);
        let since_ms = known.map_or(self.proposal.at_ms, |it| it.since_ms);
        let drain = LogDrain { apps: apps.clone(), no_requests, since_ms, version: self.index };
        self.machine.secrets.log_drains.insert(name.to_owned(), settings.clone());
        self.put(Update::LogDrain(name.to_owned(), Some(Box::new(drain))));
    }

    pub(super) fn remove_log_drain(&mut self, name: &str) {
        self.machine.secrets.log_drains.remove(name);
        self.put(Update::LogDrain(name.to_owned(), None));
    }
}
