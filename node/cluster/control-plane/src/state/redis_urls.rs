//! Whether `REDIS_URL` and `CACHE_URL` end in `/0`.
//!
//! A database number in the URL overrides the numbers that an app such as Laravel configures, so
//! the URL of a new store is *bare*: it has none. An older store retains its `/0` until an operator
//! removes it, because the app could otherwise look for its keys in another database.

use rung_proto::Role;

use crate::state::{State, StoreKind};

/// The cluster format from which new stores have bare URLs.
pub const FORMAT: u32 = 22;

impl State {
    /// Whether the URL of an app's Redis or cache is bare. `None` if the app has no such store.
    pub fn has_bare_url(&self, app: &str, role: Role) -> Option<bool> {
        if role == Role::Redis {
            return Some(self.databases.get(&StoreKind::Redis.name_for(app))?.has_bare_url);
        }
        let app = self.apps.get(app)?;
        app.verifiers.contains_key(&role).then_some(app.has_bare_cache_url)
    }

    /// The path of that URL.
    pub fn redis_url_path(&self, app: &str, role: Role) -> &'static str {
        if self.has_bare_url(app, role) == Some(true) { "" } else { "/0" }
    }
}
