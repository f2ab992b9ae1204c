//! The version of an app's schema, which changes with every definition.

use std::path::Path;

use super::sql::Admin;
use crate::Problem;

/// The script that a superuser runs once in each database.
pub const INSTALL_SCHEMA_VERSION: &str = include_str!("schema_version.sql");
/// An expression. It is false until a primary has run on Rung 0.6.
pub const HAS_VERSION: &str =
    "pg_catalog.to_regclass('information_schema.rung_schema') IS NOT NULL";
/// An expression of type `int8`.
pub const VERSION: &str =
    "(SELECT coalesce(pg_catalog.sum(token), 0) FROM information_schema.rung_schema)";

/// Installs the version on a primary. Serving does not depend on it, so a failure is only logged.
pub async fn install(socket: &Path, database: &str) {
    let attempt = async {
        let admin = Admin::as_superuser_in(socket, database).await?;
        if admin.ask(&format!("SELECT 1 WHERE {HAS_VERSION}")).await?.is_none() {
            admin.ask("SET citus.enable_ddl_propagation = off").await?;
            admin.ask(INSTALL_SCHEMA_VERSION).await?;
        }
        Ok::<_, Problem>(())
    };
    if let Err(problem) = attempt.await {
        tracing::warn!(role = "db", database, %problem, "schema changes are not tracked");
    }
}
