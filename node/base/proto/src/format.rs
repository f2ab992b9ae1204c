//! Formats: which words nodes of different versions may use with each other.
//!
//! A cluster speaks one format. It is raised once every node understands the next one;
//! until then nothing that came with it is written or sent by anybody.
//!
//! | format | came with | brought |
//! | --- | --- | --- |
//! | 1 | 0.1 | everything before |
//! | 2 | 0.2 | queues, workers, ranges of instances, new settings below `[web]`, advisory locks |
//! | 3 | 0.2 | stores that can be removed, shares of data centers |
//! | 4 | 0.2 | databases on PostgreSQL, caches, edges, records of domains |
//! | 5 | 0.2 | certificates that the cluster keeps, shards |
//! | 6 | 0.2 | answers of queries that nodes keep, keys of caches that move, databases that move to PostgreSQL |
//! | 7 | 0.2 | caches that all data centers share, limits of caches, clients that are near to a data center, metrics of apps |
//! | 8 | 0.3 | locales and settings of PostgreSQL databases, queue lists of workers, composite shard keys, cache and queue handover messages |
//! | 9 | 0.3 | builds, release commands, consoles, cron jobs, images, resource limits, canceled operations |
//! | 10 | 0.3 | buckets, off-site backups, paused apps |
//! | 11 | 0.3 | trusted proxies, maintenance, gRPC, static sites, compression, GeoIP, zone transfers, operators |
//! | 12 | 0.3 | metric history, alerts, log search, rolling upgrades, PostgreSQL upgrades, durable Redis, streams |
//! | 13 | 0.3 | queue segments |
//! | 14 | 0.4 | physical restores, file locks and appends, password rotation, limit alerts, connection limits per IP, shared cache links |
//! | 15 | 0.4 | replica sets, pools, rebalancing, homes of public roles, cut links, shared heartbeats, soft state changes, transaction pooling, Citus |
//! | 16 | 0.4 | language runtimes, release checks, private services, volumes, expiring apps, process alerts, heartbeats |
//! | 17 | 0.4 | sandboxes, memory and CPU limits of databases |
//! | 18 | 0.5 | watched rollouts, blocked addresses, settings of the request queue, retained variables, effects of steps, restores that switch all stores at once, undoing of sharding, `ctl grow` |
//! | 19 | 0.6 | read leases, current reads by default, regions and homes of apps, outcomes of requests, new backup chains after a revert |
//! | 20 | 0.7 | hidden columns, planner statistics, online moves to PostgreSQL, backlogs in Redis and SQL, Redis renames and padding without values, pool demands, sampled trial restores, strict health checks, watched variables, database sessions, preferred homes, named and adopted volumes of projects, read barriers on data streams |
//! | 21 | 0.8 | headers and immutable files of `[static]`, port checks, unwatched changes of variables, legacy stores, declared index clauses, returns to the embedded engine, probation of workers, arrivals in backlogs, database logins, imports, floating addresses |
//! | 22 | 0.9 | safe defaults for caches, restores, buckets, instance files, workers and reads |

/// The newest format that this program understands.
pub const FORMAT: u32 = 22;

/// The oldest format in which this program runs beside nodes of an earlier release. A cluster with
/// older data stops all its nodes for the upgrade, and then goes straight to [`FORMAT`].
pub const OLDEST_LIVE: u32 = 21;

/// The file in a data directory that prevents a raise of the format. It is a file because the
/// operator must be able to create it while an older release runs.
pub const HOLD_FILE: &str = "hold-format";

/// The HTTP header in which `ctl` announces the newest format that it understands.
pub const FORMAT_HEADER: &str = "rung-format";

/// That of whoever says nothing of it.
pub fn first_format() -> u32 {
    1
}

/// Whether it need not be said.
#[allow(clippy::trivially_copy_pass_by_ref)] // as serde wants it
pub fn is_first_format(format: &u32) -> bool {
    *format == first_format()
}
