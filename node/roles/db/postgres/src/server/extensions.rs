//! Extensions that PostgreSQL lets only a superuser create, such as PostGIS.
//!
//! An app is no superuser: all servers of a machine have one user, so it could read the others.
//! Where the machine has the module pgextwlist, that creates some extensions on its behalf.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::Problem;
use crate::server::home::Home;
use crate::server::install::{has_module, shared_file};
use crate::server::settings::quoted;
use crate::server::sql::Admin;

/// The part of a server's configuration that is about them.
pub const SETTINGS: &str = "extensions.conf";
const MODULE: &str = "pgextwlist";
/// What the module executes beside an extension's own script, in a directory for each.
const SCRIPTS: &str = "extensions";

/// The database's extensions whose packages this machine lacks.
pub const MISSING_EXTENSIONS: &str = "SELECT string_agg(extname, ', ') FROM pg_extension \
    WHERE extname NOT IN (SELECT name FROM pg_available_extensions)";

/// Those that bring PostGIS along.
const SPATIAL: [&str; 3] = ["postgis", "postgis_raster", "postgis_sfcgal"];
/// None of them reaches files, programs or other servers. `cube` is here since `earthdistance`
/// brings it along, and the app could not drop it then.
const OTHERS: [&str; 6] =
    ["pg_stat_statements", "vector", "cube", "earthdistance", "bloom", "moddatetime"];

/// Systems of coordinates are the app's to add, and a restore puts them back as the app. PostGIS
/// may be in another schema than the statement says, if that has `IF NOT EXISTS`. A superuser
/// executes this, so no name may be found in a schema of the app.
const AFTER_SPATIAL: &str = "DO $$ BEGIN
    EXECUTE pg_catalog.format(
        'GRANT INSERT, UPDATE, DELETE ON %s.spatial_ref_sys TO pg_database_owner',
        (SELECT extnamespace::pg_catalog.regnamespace FROM pg_catalog.pg_extension
            WHERE extname OPERATOR(pg_catalog.=) 'postgis'));
END $$;
";

/// Has new sessions of a server load the module if the machine has it now, and only then: they
/// could not begin without it.
pub async fn follow_machine(home: &Home, admin: &Admin) {
    // A full disk, for example, is told elsewhere and is no reason to stop serving.
    if let Err(problem) = configure(home, admin).await {
        tracing::debug!(role = "db", %problem, "the extension settings were not updated");
    }
}

async fn configure(home: &Home, admin: &Admin) -> Result<(), Problem> {
    let is_there = has_module(home.major()?, MODULE);
    let wanted = if is_there { settings(home.path()) } else { String::new() };
    if fs::read_to_string(home.path().join(SETTINGS)).unwrap_or_default() == wanted {
        return Ok(());
    }
    write_scripts(home)?;
    home.write(SETTINGS, wanted)?;
    admin.ask("SELECT pg_reload_conf()").await.map(drop)
}

/// The module, if a version lacks it and an app could not create these extensions without it.
pub(crate) fn missing_module(major: u32, extensions: &[String]) -> Option<String> {
    let is_listed = |name: &str| SPATIAL.contains(&name) || OTHERS.contains(&name);
    // PostgreSQL trusts `cube`.
    let is_needed = extensions.iter().any(|name| name != "cube" && is_listed(name));
    (is_needed && !has_module(major, MODULE)).then(|| MODULE.to_owned())
}

/// Whether an app can create an extension on this machine's servers of a version.
pub(crate) fn is_available(major: u32, name: &str) -> bool {
    let path = shared_file(major, &format!("extension/{name}.control"));
    let Some(control) = path.and_then(|it| fs::read_to_string(it).ok()) else { return false };
    let is_trusted = |line: &str| {
        ["trusted=true", "superuser=false"]
            .iter()
            .any(|it| line.replace([' ', '\''], "").starts_with(it))
    };
    control.lines().any(is_trusted)
        || (SPATIAL.contains(&name) || OTHERS.contains(&name)) && has_module(major, MODULE)
}

fn settings(home: &Path) -> String {
    let allowed = [&SPATIAL[..], &OTHERS].concat().join(",");
    let scripts = quoted(&home.join(SCRIPTS).to_string_lossy());
    format!(
        "session_preload_libraries = '{MODULE}'\nextwlist.extensions = '{allowed}'\n\
         extwlist.custom_path = {scripts}\n"
    )
}

fn write_scripts(home: &Home) -> Result<(), Problem> {
    let make = |name: &str| {
        let path = home.path().join(name);
        fs::create_dir_all(&path)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755)))
            .map_err(|error| Problem::io(path.display(), error))
    };
    make(SCRIPTS)?;
    for extension in SPATIAL {
        make(&format!("{SCRIPTS}/{extension}"))?;
        home.write(&format!("{SCRIPTS}/{extension}/after-create.sql"), AFTER_SPATIAL)?;
    }
    Ok(())
}
