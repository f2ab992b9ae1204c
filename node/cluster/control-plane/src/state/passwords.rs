//! The stored history of passwords; see [`crate::queries::passwords`].

use serde::{Deserialize, Serialize};

/// The history of a store's password.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PasswordHistory {
    /// The verifier that the store was created with, once it has been replaced. It is a secret
    /// that never changes, and no longer authenticates clients.
    pub first_verifier: Option<String>,
    /// The store's app was removed. The next app of that name gets a new password.
    pub is_orphaned: bool,
}

impl PasswordHistory {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl super::DatabaseRecord {
    pub(crate) fn replace_verifier(&mut self, verifier: String) {
        let previous = std::mem::replace(&mut self.verifier, verifier);
        self.password.first_verifier.get_or_insert(previous);
        self.password.is_orphaned = false;
    }
}

/// When an app's verifiers last changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PasswordChange {
    pub index: u64,
    /// Runs with lower IDs may have the previous passwords.
    pub next_id: u64,
}
