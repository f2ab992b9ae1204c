//! The crates and modules whose events `ctl logs ROLE` shows.

use rung_assembly::node::role_log::LogTargets;
use rung_proto::Role;

pub const ROLES: &[LogTargets] = &[
    (Role::Control, CONTROL),
    (Role::Lb, &["rung_lb", "rung_edge"]),
    (Role::Cdn, &["rung_cdn", "rung_static"]),
    (Role::Dns, &["rung_dns"]),
    (
        Role::Db,
        &[
            "rung_db",
            "rung_postgres",
            "rung_postgres_replicas",
            "rung_storage",
            "rung_shard",
            "rung_pages",
        ],
    ),
    (Role::Queue, &["rung_queue", "rung_amqp"]),
    (Role::Cache, &["rung_cache", "rung_resp"]),
    (Role::Redis, &["rung_redis"]),
    (Role::Files, &["rung_files", "rung_bucket", "rung_s3", "rung_fuse"]),
    (Role::Web, &["rung_web", "rung_isolation", "rung_php"]),
];

const CONTROL: &[&str] = &[
    "rung_consensus",
    "rung_control_plane",
    "rung_host::cluster::control",
    "rung_host::cluster::control_machine",
    "rung_host::cluster::follow",
    "rung_host::leader",
    "rung_assembly::admin::control_recovery",
    "rung_assembly::run::tasks::control_replica",
];
