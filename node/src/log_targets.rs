//! The crates and modules whose events `ctl logs ROLE` shows.

use rung_assembly::node::role_log::LogTargets;
use rung_proto::Role;

pub const ROLES: &[LogTargets] = &[
    (Role::Control, CONTROL),
    (Role::Lb, &["rung_lb", "rung_edge"]),
    (Role::Cdn, &["rung_cdn", "rung_static"]),
    (Role::Dns, &["rung_dns", "rung_geo"]),
    (Role::Db, &["rung_db", "rung_db_wire", "rung_db_embedded", "rung_sql"]),
    (Role::Db, &["rung_postgres", "rung_postgres_proxy", "rung_postgres_replicas"]),
    (Role::Db, &["rung_storage", "rung_shard", "rung_pages"]),
    (Role::Queue, &["rung_queue", "rung_amqp"]),
    (Role::Cache, &["rung_cache", "rung_cache_server"]),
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};

    use rung_assembly::node::role_log::role_of;

    use super::*;

    const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

    /// The folder of each crate in the workspace, by its log target.
    fn crates() -> BTreeMap<String, PathBuf> {
        let manifest = |folder: &str| -> toml::Table {
            let path = Path::new(ROOT).join(folder).join("Cargo.toml");
            std::fs::read_to_string(path).unwrap().parse().unwrap()
        };
        let mut crates = BTreeMap::new();
        for member in manifest("")["workspace"]["members"].as_array().unwrap() {
            let folder = member.as_str().unwrap();
            let name = manifest(folder)["package"]["name"].as_str().unwrap().replace('-', "_");
            crates.insert(name, PathBuf::from(folder));
        }
        crates
    }

    #[test]
    fn the_log_of_a_role_covers_every_crate_in_its_folder() {
        for (name, folder) in crates() {
            let owner = match folder.to_str().unwrap().split('/').collect::<Vec<_>>()[..] {
                ["node", "roles", "edge"] => Some("lb"),
                ["node", "roles", role, ..] => Some(role),
                ["node", "cluster" | "storage", ..] => continue,
                _ => None,
            };
            for target in [format!("{name}::module::inner"), name] {
                assert_eq!(role_of(&target, ROLES).map(Role::name), owner, "{target}");
            }
        }
    }

    #[test]
    fn every_named_crate_and_module_exists_and_includes_its_submodules() {
        let crates = crates();
        for (role, targets) in ROLES {
            for target in *targets {
                let (name, module) = target.split_once("::").unwrap_or((target, "lib"));
                let folder = crates.get(name).unwrap_or_else(|| panic!("there is no crate {name}"));
                let file = folder.join(format!("src/{}.rs", module.replace("::", "/")));
                assert!(Path::new(ROOT).join(file).is_file(), "there is no module {target}");
                assert_eq!(role_of(&format!("{target}::inner"), ROLES), Some(*role), "{target}");
            }
        }
    }
}
