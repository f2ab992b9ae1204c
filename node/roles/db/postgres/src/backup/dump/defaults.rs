//! The settings of `ALTER DATABASE ... SET` and `ALTER ROLE ... SET`, which a dump omits.

use crate::Problem;
use crate::server::sql::{Admin, quoted};

impl Admin {
    /// A script for the defaults of a database and of all its roles, and for their privileges on it.
    pub(crate) async fn omitted_by_dumps(&self, database: &str) -> Result<String, Problem> {
        let (mut script, roles) = (String::new(), self.roles().await?);
        for role in &roles {
            let defaults = self.session_defaults(database, &role.name).await?;
            script += &format!("SET ROLE {};\n{defaults}RESET ROLE;\n", quoted(&role.name, '"'));
        }
        if !roles.is_empty() {
            script += &self.database_privileges(database).await?;
        }
        Ok(script + &self.session_defaults(database, database).await?)
    }

    /// A script that repeats the grants on the database itself.
    pub(crate) async fn database_privileges(&self, database: &str) -> Result<String, Problem> {
        let query = format!(
            "SELECT format('REVOKE ALL ON DATABASE %I FROM PUBLIC;', datname) || string_agg(format( \
                 'GRANT %s ON DATABASE %I TO %s;', privilege_type, datname, \
                 coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')), '') \
             FROM pg_database, aclexplode(datacl) WHERE datname = {} GROUP BY datname",
            quoted(database, '\'')
        );
        Ok(self.ask(&query).await?.unwrap_or_default() + "\n")
    }

    /// A script for the defaults of a role on this server. For the owner, it includes the database's.
    pub(crate) async fn session_defaults(
        &self,
        database: &str,
        role: &str,
    ) -> Result<String, Problem> {
        let query = format!(
            "SELECT setdatabase <> 0, setrole <> 0, unnest(setconfig) FROM pg_db_role_setting \
             WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = {})) \
             AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = {}))",
            quoted(database, '\''),
            quoted(role, '\'')
        );
        let (name, place) = (quoted(role, '"'), quoted(database, '"'));
        let scopes = [
            (["t", "f"], format!("ALTER DATABASE {place}")),
            (["f", "t"], format!("ALTER ROLE {name}")),
            (["t", "t"], format!("ALTER ROLE {name} IN DATABASE {place}")),
        ];
        let rows = self.rows(&query).await?;
        let mut script = "SET standard_conforming_strings = on;\n".to_owned();
        for (scope, alter) in scopes.into_iter().skip(usize::from(role != database)) {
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
pub fn set_default(alter: &str, setting: &str, value: &str) -> String {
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
