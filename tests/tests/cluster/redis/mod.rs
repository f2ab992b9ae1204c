//! The cache and durable Redis.

mod caches;
pub mod durable_redis;
mod redis_jobs;
