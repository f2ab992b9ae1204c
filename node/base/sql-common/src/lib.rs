//! The parts of SQL that both database engines use: errors and cache hints.

mod error;
mod hints;

pub use error::{SqlError, SqlState};
pub use hints::{keep_for, kept_for};
