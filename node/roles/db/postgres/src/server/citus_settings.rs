//! What a server needs to load the Citus extension.

use std::collections::BTreeMap;
use std::fs;

use rung_api::soft::CitusVersion;

use crate::server::home::Home;
use crate::server::install::{has_module, shared_file};
use crate::server::settings::MAX_CONNECTIONS;
use crate::server::sql::Admin;

pub(crate) const FIRST_PORT: u32 = 6000;
/// A placeholder among the startup settings, so that a new version causes a rolling restart.
pub(crate) const VERSION_SETTING: &str = "rung.citus_version";
/// For a former primary, on which the slot of an interrupted move would retain WAL.
pub(crate) const DROP_LOGICAL_SLOTS: &str = "SELECT pg_drop_replication_slot(slot_name) \
    FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT active";

/// The build of Citus that this machine has for a major version. Blocks.
pub fn installed(major: u32) -> Option<CitusVersion> {
    let control = fs::read_to_string(shared_file(major, "extension/citus.control")?).ok()?;
    let line = control.lines().find(|line| line.starts_with("default_version"))?;
    let version = line.split('\'').nth(1)?.to_owned();
    has_module(major, "citus").then_some(CitusVersion { major, version })
}

/// Adds Citus to the settings that a server reads at startup.
pub fn add_settings(settings: &mut BTreeMap<String, String>, version: &str) {
    let number = |name: &str| settings.get(name).and_then(|value| value.parse::<u32>().ok());
    let prepared = 2 * number("max_connections").unwrap_or(MAX_CONNECTIONS);
    // Parallel queries must leave processes for the maintenance daemon and for moves.
    let workers = number("max_worker_processes").unwrap_or(8) + 8;
    settings.insert("max_prepared_transactions".to_owned(), prepared.to_string());
    settings.insert("max_worker_processes".to_owned(), workers.to_string());
    settings.insert(VERSION_SETTING.to_owned(), version.to_owned());
}

/// The fixed part of the configuration. Blocks.
pub(crate) fn configuration(major: u32) -> String {
    let others = if has_module(major, "pg_stat_statements") { ",pg_stat_statements" } else { "" };
    // Citus turns the cancellation of a deadlock's victim into `40P01` only if the error is logged.
    let mut text = format!(
        "shared_preload_libraries = 'citus{others}'\n\
         wal_level = logical\n\
         log_min_messages = error\n\
         citus.local_hostname = '/proc/self/cwd/../run'\n\
         citus.node_conninfo = 'sslmode=disable'\n\
         citus.enable_statistics_collection = off\n\
         citus.recover_2pc_interval = 500ms\n\
         citus.defer_shard_delete_interval = 5s\n\
         citus.stat_tenants_track = all\n\
         citus.stat_tenants_period = 300\n"
    );
    // Only recent minor versions have this setting, and the others would not start with it.
    let sample = shared_file(major, "postgresql.conf.sample").map(fs::read_to_string);
    if matches!(sample, Some(Ok(sample)) if sample.contains("output_plugin_libraries")) {
        text += "output_plugin_libraries = 'pgoutput, citus'\n";
    }
    text
}

/// Starts the daemon that resolves prepared transactions, which otherwise waits for a client.
pub(crate) async fn start_maintenance(home: &Home, database: &str) {
    let query = async { Admin::in_database(&home.run(), database).await?.ask("SELECT 1").await };
    if let Err(problem) = query.await {
        tracing::warn!(role = "db", database, %problem, "Citus's daemon was not started");
    }
}
