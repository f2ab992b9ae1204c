//! Copies of a database, driven as a replicated log would drive them.

mod archive;
mod compaction;
mod crashes;
mod drafts;
mod examples;
mod group;
mod outsiders;
mod workload;
