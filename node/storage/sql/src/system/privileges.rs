//! `acldefault`: the privileges that PostgreSQL gives to a new object.

use rusqlite::types::Value;

use super::rows::Cell;
use crate::{SqlError, SqlState};

/// The access control list of a new object, by the letter of its kind.
pub(super) fn default(kind: &str, owner: &str) -> Result<Value, SqlError> {
    let (of_public, of_owner) = match kind {
        "c" => ("", ""),
        "r" => ("", "arwdDxt"),
        "s" => ("", "rwU"),
        "d" => ("Tc", "CTc"),
        "f" => ("X", "X"),
        "l" | "T" => ("U", "U"),
        "L" => ("", "rw"),
        "n" => ("", "UC"),
        "p" => ("", "sA"),
        "t" => ("", "C"),
        "F" | "S" => ("", "U"),
        _ => {
            let message = format!("unrecognized object type abbreviation: {kind}");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
    };
    let owner = match owner.chars().all(|letter| letter.is_alphanumeric() || letter == '_') {
        true => owner.to_owned(),
        false => crate::parse::names::quote(owner),
    };
    let grants = [("", of_public), (owner.as_str(), of_owner)].into_iter();
    let grants = grants.filter(|(_, privileges)| !privileges.is_empty());
    let items = grants.map(|(grantee, privileges)| format!("{grantee}={privileges}/{owner}"));
    Ok(Cell::from(items.collect::<Vec<_>>()).0)
}
