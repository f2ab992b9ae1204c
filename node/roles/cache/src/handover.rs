//! Moves slots between nodes so that each key is on one node, and only that node serves it.
//!
//! The directory names the owner of a slot. A new owner does not serve the slot until every
//! other node has confirmed that it uses the same directory, and so has stopped serving it.
//! The owner then pulls the keys ([`import`]) from the nodes that have some ([`export`]).
//! `DESIGN.md` explains why this holds under any sequence of changes.

mod batch;
pub mod export;
pub mod import;
mod messages;
mod words;
