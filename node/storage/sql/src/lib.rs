//! PostgreSQL's language on SQLite.
//!
//! Statements are parsed in PostgreSQL's dialect, checked against the catalog,
//! given types, and translated to SQLite's language. What SQLite cannot do is an
//! error with a hint, never a silent difference. Values have one stored form for
//! each type (see [`PgType`]), so that SQLite compares and indexes them rightly.
//!
//! This crate does not replicate, does not speak the wire protocol and knows no
//! transactions: it executes on a connection that somebody else has put into one.

// An error of PostgreSQL's has many parts; it is made where a statement ends, so its
// size costs nothing.
#![allow(clippy::result_large_err)]

pub mod advisory;
mod analyze;
mod catalog;
mod catalog_store;
mod collations;
mod context;
mod executor;
mod functions;
pub mod mirror;
mod parse;
mod pg_type;
mod print;
mod result;
mod row_locks;
mod schema;
mod script;
pub mod settings;
pub mod sharding;
mod signature;
mod statement;
pub mod statistics;
mod system;
mod tape;
mod values;
mod walk;

use rung_sqlite as _;

pub use catalog::{
    Catalog, Column, Constraint, ConstraintKind, Index, Relation, RelationKind, RowFormat, Sequence,
};
pub use catalog_store::{install, load_catalog, load_version};
pub use context::{Context, Effects, SharedContext};
pub use executor::{CopyIn, CopyRow, CopySplit, Executor, Written};
pub use parse::parse;
pub use pg_type::{PgType, TypeUse};
pub use result::{Complete, Description, Formats, Parameters, ResultColumn, RowSink};
pub use row_locks::{Footprint, Lock};
pub use rung_sql_common::{SqlError, SqlState};
pub use script::ScriptError;
pub use statement::{
    AdvisoryUse, Control, CopyCommand, CopyDirection, CopyFormat, CopyHeader, CopySource, Discard,
    FetchDirection, Identity, Isolation, Kind, SessionCommand, Statement, TransactionModes,
};
pub use system::SequenceValues;
pub use tape::Tape;
pub use values::{
    TimeZone, decode_binary, decode_text, encode_binary, encode_text, modifier_text,
    numeric_modifier,
};
