//! Databases on PostgreSQL and Citus.

pub mod citus;
mod citus_commands;
mod citus_faults;
mod citus_sessions;
mod db_care;
mod db_extensions;
mod db_isolation;
mod db_pooling;
mod db_postgres;
mod db_replica_reads;
mod db_unlogged;
mod db_updates;
mod db_upgrade;
