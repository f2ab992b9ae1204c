//! The steps of `ctl db import` that concern servers: the outside source, and its local copy.
//!
//! Every step blocks on file operations, and may be canceled and repeated.

mod address;
mod check;
mod compare;
mod fenced;
mod load;
mod prediction;
mod schema;
mod session;
mod source;
mod target;

use rung_proto::{Code, Failure};

pub use address::Address;
pub use load::Load;
pub use source::{Fence, Service, Source, cleanup_statements};
pub use target::{Target, unsubscribe};

use crate::Problem;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ImportError {
    /// A restart of the source or of the network may be the cause.
    #[error("{0}")]
    Source(Problem),
    /// A failover may be the cause.
    #[error(transparent)]
    Target(#[from] Problem),
    /// A repetition would fail in the same way.
    #[error("{0}")]
    Refused(Failure),
}

impl ImportError {
    fn refused(what: &str, why: impl std::fmt::Display, next: &str) -> Self {
        Self::Refused(Failure::new(Code::Precondition, what).because(why).next(next))
    }
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Source(why) => {
                Failure::new(Code::Unreachable, "a request to the source failed").because(why).next(
                    "check that the source runs, and admits the login from every database node",
                )
            }
            ImportError::Target(why) => {
                Failure::new(Code::Unreachable, "a step on the copy failed")
                    .because(why)
                    .next("see `ctl doctor` and `ctl logs db`")
            }
            ImportError::Refused(failure) => failure,
        }
    }
}

/// An SQL expression for a string from the source. Neither `psql` nor a setting can misread it.
fn literal(text: &str) -> String {
    format!("pg_catalog.convert_from(pg_catalog.decode('{}', 'hex'), 'UTF8')", hex(text))
}

fn hex(text: &str) -> String {
    let digits = text.bytes().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}
