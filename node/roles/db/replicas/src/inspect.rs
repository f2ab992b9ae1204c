//! Queries of running servers: their roles and statements, and what `ctl doctor` reports.

pub mod findings;
pub mod roles;
pub mod statements;
