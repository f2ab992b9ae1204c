//! Server settings: what this node's servers should run with, and what they do run with.

use rung_api::DatabaseSetting;
use rung_control_plane::queries::databases::postgres::{
    UNLOGGED_FORMAT, may_empty_unlogged, rollout, settings,
};
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_postgres::{ServerSettings, current_settings};
use rung_proto::{Code, Failure, GroupId, NodeId};

use crate::member::handle::Replicas;
use crate::member::handle::local_replica;

/// The settings for this node's server. Only entries that pass this version's allow-list reach
/// the configuration file.
pub(crate) fn wanted(
    me: NodeId,
    database: &DatabaseRecord,
    group: GroupId,
    state: &State,
    view: &View,
) -> ServerSettings {
    let db = state.apps.get(database.owner()).and_then(|app| app.manifest()?.db);
    let mut wanted = ServerSettings {
        revision: database.postgres.revision,
        restarts: database.postgres.restarts,
        may_restart: rollout::may_restart(me, database, group, state, view),
        limits: db.map(|db| db.limits).unwrap_or_default(),
        is_migrating: rollout::is_migrating(database, state),
        moves_unlogged: state.format >= UNLOGGED_FORMAT,
        may_empty_unlogged: may_empty_unlogged(state),
        ..ServerSettings::default()
    };
    for (name, value) in &database.postgres.settings {
        let setting = settings::find(name).ok().filter(|setting| setting.check(value).is_ok());
        let Some(setting) = setting else { continue };
        let values = if setting.needs_restart { &mut wanted.restart } else { &mut wanted.reload };
        values.insert(name.clone(), value.clone());
    }
    if let Some(citus) = &database.postgres.citus {
        rung_postgres::citus::add_settings(&mut wanted.restart, &citus.version);
    }
    wanted
}

/// Lists every setting that can be changed.
///
/// # Errors
/// When there is no such PostgreSQL database.
pub async fn list(replicas: &Replicas, name: &str) -> Result<Vec<DatabaseSetting>, Failure> {
    let state = replicas.host.control.state();
    let database = state.database(name).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no database {name}"))
            .next("`ctl db ls` lists them")
    })?;
    if database.kind != StoreKind::Postgres {
        return Err(Failure::new(Code::Precondition, format!("{name} has no server settings"))
            .because("it uses the embedded engine"));
    }
    // A node without a running server can still list the configured values.
    let current = match local_replica(replicas, name) {
        Ok(member) => current_settings(&member.home).await.unwrap_or_default(),
        Err(_) => Default::default(),
    };
    let row = |setting: &settings::Setting| DatabaseSetting {
        name: setting.name.to_owned(),
        value: database.postgres.settings.get(setting.name).cloned(),
        current: current.get(setting.name).cloned(),
        restart: setting.needs_restart,
        accepts: setting.accepts(),
    };
    Ok(settings::ALLOWED.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn postgresql_accepts_the_bounds_of_every_allowed_setting() {
        let version = rung_postgres::installed().pop().expect("PostgreSQL is installed");
        let dir = tempfile::tempdir().unwrap();
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        for index in 0..3 {
            let line = |setting: &settings::Setting| {
                Some(format!("{} = '{}'\n", setting.name, setting.extremes().get(index)?))
            };
            let text: String = settings::ALLOWED.iter().filter_map(line).collect();
            std::fs::write(dir.path().join("postgresql.conf"), text).unwrap();
            let mut postgres = Command::new(version.program("postgres"));
            let output = postgres.args(["-C", "work_mem", "-D"]).arg(dir.path()).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
}
