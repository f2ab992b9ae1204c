//! Dumps, and restores from dumps, archives and off-site backups.

pub mod archives;
pub mod backup;
pub mod offsite;
pub mod restore;
