//! Values as text for people. Everything here is pure.

pub mod alerts;
pub mod backups;
pub mod cache;
pub mod cdn;
pub mod certificates;
pub mod databases;
pub mod dns;
pub mod doctor;
pub mod files;
pub mod history;
pub mod metrics;
pub mod operation;
pub mod overview;
pub mod queues;
pub mod redis;
pub mod routes;
pub mod scaling;
pub mod shards;
pub mod table;
pub mod text;
pub mod time;
pub mod top;
pub mod trace;
