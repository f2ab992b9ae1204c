//! The command that changes the URL of an app's Redis or cache.

use rung_proto::Role;

use super::Attempt;
use crate::state::{AppRecord, DatabaseRecord, StoreKind, Update};

impl Attempt<'_> {
    /// Does nothing if the store was removed meanwhile.
    pub(super) fn set_bare_url(&mut self, app: &str, role: Role, on: bool) {
        let (state, name) = (&self.machine.state, StoreKind::Redis.name_for(app));
        if role == Role::Redis {
            let Some(store) = state.databases.get(&name).cloned() else { return };
            let store = DatabaseRecord { has_bare_url: on, ..store };
            self.put(Update::Database(name, Some(Box::new(store))));
        } else if let Some(app) = state.apps.get(app).cloned() {
            self.put_app(AppRecord { has_bare_cache_url: on, ..app });
        }
    }
}
