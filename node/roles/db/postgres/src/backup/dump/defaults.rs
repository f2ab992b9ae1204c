//! The settings of `ALTER DATABASE ... SET` and `ALTER ROLE ... SET`, which a dump omits.

use crate::Problem;
use crate::server::sql::{Admin, quoted};

impl Admin {
    /// A script that gives the database `owner` and its role the defaults that `database` and the
    /// role `owner` have on this server.
    pub(crate) async fn session_defaults(
        &self,
        database: &str,
        owner: &str,
    ) -> Result<String, Problem> {
        let query = format!(
            "SELECT setdatabase <> 0, setrole <> 0, unnest(setconfig) FROM pg_db_role_setting \
             WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = {})) \
             AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = {}))",
            quoted(database, '\''),
            quoted(owner, '\'')
        );
        let name = quoted(owner, '"');
        let scopes = [
            (["t", "f"], format!("ALTER DATABASE {name}")),
            (["f", "t"], format!("ALTER ROLE {name}")),
            (["t", "t"], format!("ALTER ROLE {name} IN DATABASE {name}")),
        ];
        let rows = self.rows(&query).await?;
        let mut script = "SET standard_conforming_strings = on;\n".to_owned();
        for (scope, alter) in scopes {
            script += &format!("{alter} RESET ALL;\n");
            let settings = rows.iter().filter(|row| row.iter().take(2).eq(scope));
            let settings = settings.filter_map(|row| row.last()?.split_once('='));
            script.extend(settings.map(|(setting, value)| set_default(&alter, setting, value)));
        }
        Ok(script)
    }
}

/// `FROM CURRENT` stores a value as it is, whereas a literal would be one element of a list such
/// as `search_path`. Settings that only a superuser may change are skipped.
fn set_default(alter: &str, setting: &str, value: &str) -> String {
    let (name, literal, value) = (quoted(setting, '"'), quoted(setting, '\''), quoted(value, '\''));
    let body = format!(
        "DECLARE previous text := pg_catalog.current_setting({literal}, true); BEGIN \
         PERFORM pg_catalog.set_config({literal}, {value}, true); \
         {alter} SET {name} FROM CURRENT; \
         PERFORM pg_catalog.set_config({literal}, previous, true); \
         EXCEPTION WHEN insufficient_privilege THEN NULL; END"
    );
    format!("DO {};\n", quoted(&body, '\''))
}
