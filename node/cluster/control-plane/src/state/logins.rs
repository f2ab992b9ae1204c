//! The further logins of a database on PostgreSQL. Nodes check their passwords; the roles
//! themselves are in the database's servers.

use std::collections::BTreeMap;

use rung_api::RoleAccess;
use serde::{Deserialize, Serialize};

use super::State;

/// By name.
pub type Logins = BTreeMap<String, LoginRecord>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginRecord {
    /// See [`crate::queries::passwords`].
    pub verifier: String,
    /// What its role is created with, after a restore to a time before it existed.
    pub access: RoleAccess,
}

impl State {
    pub fn login(&self, database: &str, name: &str) -> Option<&LoginRecord> {
        self.databases.get(database)?.postgres.logins.get(name)
    }
}
