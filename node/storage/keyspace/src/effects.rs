//! Effects: a description of every change of a store, from which another store reproduces it.
//!
//! They are recorded below the commands, so they depend on no clock, random number or script.
//! Their encoding is stored on disk: see "Stored format" in `durable/DESIGN.md`, and never change
//! the meaning of a code.

mod apply;
mod codec;
mod edit;
mod record;
mod snapshot;
mod stream;

pub(crate) use edit::{Edit, Edits};
pub(crate) use snapshot::Snapshot;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const EXPIRE: u8 = 3;
const EDIT: u8 = 4;
const SPLICE: u8 = 5;
const CLEAR: u8 = 6;
const RENAME: u8 = 7;
const EXTEND: u8 = 8;

const STRING: u8 = 1;
const HASH: u8 = 2;
const LIST: u8 = 3;
const SET: u8 = 4;
const SORTED_SET: u8 = 5;
const STREAM: u8 = 6;

/// Why effects could not be applied. The store must be discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EffectError {
    #[error("an effect is malformed")]
    Malformed,
    #[error("an effect has the unknown code {0}; a newer version may have written it")]
    Unknown(u8),
    #[error("an effect does not match the data that precedes it")]
    Mismatch,
}
