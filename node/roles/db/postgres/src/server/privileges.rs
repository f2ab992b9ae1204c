//! Keeps the privileges of logins from growing: through their presets, or through a restore.

use rung_api::{DatabaseRole, RoleAccess};

use super::home::Home;
use super::roles::{block, execute_each, hex};
use super::sql::{Admin, quoted};
use crate::Problem;

/// The statement that installs the event trigger for presets, if one of `roles` has a preset.
pub(crate) fn preset_trigger(roles: &[DatabaseRole]) -> String {
    if roles.iter().all(|it| it.access == RoleAccess::Granted) {
        return String::new();
    }
    block(&format!(
        "BEGIN IF to_regclass('information_schema.rung_bypasses') IS NULL THEN {} END IF; END",
        include_str!("presets.sql")
    ))
}

/// Installs that trigger on a primary whose logins are older. Serving does not depend on it, so a
/// failure is only logged.
pub(crate) async fn install(home: &Home, database: &str) {
    let attempt = async {
        let admin = Admin::as_superuser_in(&home.run(), database).await?;
        admin.ask(&preset_trigger(&admin.roles().await?)).await
    };
    if let Err(problem) = attempt.await {
        tracing::warn!(role = "db", database, %problem, "presets may bypass row-level security");
    }
}

/// A query for every object with the privileges of `logins` on it, as the text after `REVOKE`.
/// `whole` is the privilege on the table that includes one on a column.
fn held_by(logins: &[String]) -> String {
    let logins = Vec::from_iter(logins.iter().map(|it| quoted(it, '\''))).join(", ");
    format!(
        "SELECT object, privilege_type || columns || target AS item, privilege_type || target AS whole \
         FROM (SELECT 'TABLE ' || oid::regclass, '', relacl, relowner FROM pg_class \
                 WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't' \
             UNION ALL SELECT 'TABLE ' || oid::regclass, format(' (%I)', attname), attacl, relowner \
                 FROM pg_attribute JOIN pg_class ON oid = attrelid \
                 WHERE attacl IS NOT NULL AND NOT attisdropped \
             UNION ALL SELECT 'SCHEMA ' || oid::regnamespace, '', nspacl, nspowner FROM pg_namespace \
             UNION ALL SELECT 'ROUTINE ' || oid::regprocedure, '', proacl, proowner FROM pg_proc \
         ) objects (object, columns, acl, owner) JOIN pg_roles ON oid = owner AND NOT rolsuper \
         LEFT JOIN aclexplode(acl) ON grantee <> owner AND pg_get_userbyid(grantee) IN ({logins}), \
         LATERAL (SELECT ' ON ' || object || ' FROM ' || grantee::regrole) _ (target)"
    )
}

/// A script for after a restore. On the objects that exist now, it revokes from `logins` the
/// privileges that they lack now.
///
/// # Errors
/// When the server does not respond.
pub async fn revocations(
    home: &Home,
    database: &str,
    logins: &[String],
) -> Result<String, Problem> {
    if logins.is_empty() {
        return Ok(String::new());
    }
    let (admin, held) = (Admin::in_database(&home.run(), database).await?, held_by(logins));
    let query = format!(
        "SELECT jsonb_object_agg(key, 0) FROM ({held}) held, unnest(ARRAY[object, item]) key \
         WHERE key IS NOT NULL"
    );
    let Some(known) = admin.ask(&query).await? else { return Ok(String::new()) };
    let revoke = execute_each(&format!(
        "WITH before (known) AS MATERIALIZED (SELECT convert_from({}, 'UTF8')::jsonb) \
         SELECT 'REVOKE ' || item || ' CASCADE' FROM ({held}) held, before \
         WHERE known ? object AND NOT known ? item AND NOT known ? whole",
        hex(known.as_bytes())
    ));
    Ok(format!("SET ROLE NONE; SET search_path = pg_catalog; {revoke}RESET ROLE;\n"))
}
