//! Copies of a database: dumps, archives, off-site backups, imports and major version upgrades.

pub mod archive;
pub mod dump;
pub mod import;
pub mod loader;
pub mod moment;
pub mod offsite;
pub mod replayed;
pub mod upgrade;
