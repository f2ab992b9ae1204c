//! Backups, restores and storage faults.

mod backup_damage;
mod backup_postgres;
pub mod backup_stores;
pub mod disaster;
pub mod lost_stores;
mod physical_restore;
mod restores;
mod space;
mod storage_faults;
mod store_lifecycle;
