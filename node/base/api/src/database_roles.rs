//! The roles that a database on PostgreSQL has besides its owner.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

const MAX_NAME_BYTES: usize = 63;
/// SQL gives these a meaning, or a server admits them to the database of the same name.
const RESERVED: [&str; 5] = ["public", "none", "postgres", "template0", "template1"];

/// The privileges with which a role is created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RoleAccess {
    /// None, until the owner grants some.
    #[default]
    Granted,
    ReadOnly,
    ReadWrite,
}

impl RoleAccess {
    pub fn name(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::ReadOnly => "read-only",
            Self::ReadWrite => "read-write",
        }
    }
}

/// A role. It has no other attribute, so none can be imported or requested.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseRole {
    pub name: String,
    pub login: bool,
    pub access: RoleAccess,
    /// Whether it has the privileges of `member_of` only after `SET ROLE`.
    pub no_inherit: bool,
    pub member_of: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "LoginLimits::is_empty")]
    pub limits: LoginLimits,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RoleNameError {
    #[error("{0} is the owner of the database")]
    Owner(String),
    #[error("the role name {0} is reserved")]
    Reserved(String),
    #[error(
        "the role name {0:?} must have 1 to 63 ASCII characters, and no quote, comma or backslash"
    )]
    Invalid(String),
    #[error("the login name {0:?} may contain only letters, digits, `_`, `.` and `-`")]
    InvalidLogin(String),
}

impl DatabaseRole {
    /// # Errors
    /// When `database` cannot have a further role of this name.
    pub fn check_name(name: &str, database: &str) -> Result<(), RoleNameError> {
        let is_allowed = |byte| matches!(byte, b' '..=b'~') && !b"\"',\\".contains(&byte);
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
            Err(RoleNameError::Invalid(name.to_owned()))
        } else if name == database {
            Err(RoleNameError::Owner(name.to_owned()))
        } else if RESERVED.contains(&name) || name.starts_with("pg_") || name.starts_with("rung_") {
            Err(RoleNameError::Reserved(name.to_owned()))
        } else {
            Ok(())
        }
    }

    /// # Errors
    /// As [`Self::check_name`], and when the name would need escaping in a URL.
    pub fn check_login_name(name: &str, database: &str) -> Result<(), RoleNameError> {
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte)) {
            return Err(RoleNameError::InvalidLogin(name.to_owned()));
        }
        Self::check_name(name, database)
    }
}

/// A change of one role. Each may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RoleChange {
    /// Creates it. An existing role keeps its privileges, and can gain a login.
    Add {
        login: bool,
        access: RoleAccess,
        no_inherit: bool,
        /// Unless empty, they replace those of an existing login.
        #[serde(default, skip_serializing_if = "LoginLimits::is_empty")]
        limits: LoginLimits,
    },
    /// Replaces its password.
    Rotate,
    /// Revokes its password, and drops it unless an object, a policy or a member needs it.
    RemoveLogin,
    Remove,
    Grant {
        to: String,
    },
    Revoke {
        from: String,
    },
}

/// What a further login may use. For each limit, 0 means none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginLimits {
    /// On each server.
    pub connections: Option<u32>,
    /// The `statement_timeout` with which its sessions begin.
    pub timeout_ms: Option<u32>,
}

impl LoginLimits {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
