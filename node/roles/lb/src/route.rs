//! Decides what responds to a request.

pub(crate) mod bucket;
mod cached;
mod cached_body;
mod own_answers;
