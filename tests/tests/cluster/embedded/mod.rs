//! The embedded SQL engine and its shards.

mod db_archive;
mod db_attack;
mod db_bad_days;
mod db_checks;
mod db_creation;
pub mod db_operations;
mod db_reads;
mod db_recover;
mod db_scrub;
mod db_statistics;
mod db_tls;
mod shard_restore;
mod shards;
mod sql_clients;
