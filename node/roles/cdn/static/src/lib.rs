//! Static sites: the files of a release, their URLs and their compressed variants.
//!
//! A [`FileSet`] indexes the directory of one release. A [`Site`] maps a request to a file of one
//! of an app's releases. A lookup performs no I/O: when a release must be indexed or a file
//! compressed, [`Lookup`] says so, and the caller does that work on another thread.

mod asset;
mod file_set;
mod media_type;
mod names;
mod response;
mod retained;
mod rules;
mod site;
mod storage;

pub use asset::Compression;
pub use file_set::FileSet;
pub use response::Response;
pub use rules::Rules;
pub use site::{Availability, Lookup, Mount, Release, Site};
pub use storage::{Content, MemoryBudget};

#[cfg(test)]
mod tests;
