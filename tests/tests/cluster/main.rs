//! What a user sees of real clusters, also when parts of them die.

mod apps;
mod buckets;
mod compatibility;
mod containers;
mod control;
mod deploys;
mod embedded;
mod monitoring;
mod node;
mod postgres;
mod recovery;
mod redis;
mod traffic;
mod workers;

// Modules whose helpers other tests use.
use self::compatibility::upgrades;
use self::control::voters;
use self::embedded::db_operations;
use self::postgres::citus;
use self::recovery::{backup_stores, disaster, lost_stores};
use self::redis::durable_redis;
