//! What is said of calls that cannot be.

use sqlparser::ast::DateTimeField;

use super::is_aggregate;
use crate::analyze::resolve::Failure;
use crate::signature::{FunctionKind, Signature, Signatures};
use crate::{PgType, SqlError, SqlState};

pub(super) fn call_text(name: &str, types: &[PgType]) -> String {
    let types: Vec<&str> = types.iter().map(|base| base.name()).collect();
    format!("{name}({})", types.join(", "))
}

pub(in crate::analyze) fn no_function(name: &str, types: &[PgType], failure: &Failure) -> SqlError {
    let call = call_text(name, types);
    if types.iter().any(|base| matches!(base, PgType::Record(_))) {
        return SqlError::not_supported(
            format!("the call {call}"),
            "Pass the fields of the record individually.",
        );
    }
    match failure {
        Failure::None if name.contains("_tsvector") || name.contains("_tsquery") => {
            crate::parse::types::no_text_search()
        }
        Failure::None => {
            SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("function {call} does not exist"))
                .hint(
                    "No function matches the given name and argument types. You might need to add \
             explicit type casts.",
                )
        }
        Failure::Ambiguous => SqlError::new(
            SqlState::AMBIGUOUS_FUNCTION,
            format!("function {call} is not unique"),
        )
        .hint(
            "Could not choose a best candidate function. You might need to add explicit type \
                 casts.",
        ),
    }
}

/// A known function of another kind is told apart from an unknown one.
pub(super) fn no_aggregate(name: &str, types: &[PgType], failure: &Failure) -> SqlError {
    let is_scalar = |signature: &Signature| signature.kind == FunctionKind::Scalar;
    if Signatures::get().named(name).iter().any(is_scalar) && !is_aggregate(name) {
        return SqlError::new(
            SqlState::WRONG_OBJECT_TYPE,
            format!(
                "OVER specified, but {name} is not a window function nor an aggregate function"
            ),
        );
    }
    no_function(name, types, failure)
}

pub(super) fn field_name(field: &DateTimeField) -> String {
    field.to_string().trim_matches(['\'', '"']).to_lowercase()
}

pub(super) fn abbreviated(text: &str) -> String {
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
