//! Blobs: their files, and their transfer between nodes.

pub(crate) mod fan_out;
pub(crate) mod format;
pub(crate) mod reader;
pub(crate) mod store;
pub(crate) mod transfer;
pub(crate) mod upload;
pub(crate) mod writer;
