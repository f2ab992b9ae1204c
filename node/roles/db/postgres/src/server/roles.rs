//! The roles of a database, and the row-level security that applies to them.

use crate::Problem;
use crate::server::home::Home;
use crate::server::sql::{Admin, quoted};

/// The first tables whose policies do not apply to `role`, because it owns them.
///
/// # Errors
/// When the server does not respond.
pub async fn bypassed_tables(
    home: &Home,
    database: &str,
    role: &str,
) -> Result<Vec<String>, Problem> {
    let query = format!(
        "SELECT concat(c.oid::regclass, ' (' || (SELECT string_agg(polname, ', ' ORDER BY polname) \
             FROM pg_policy WHERE polrelid = c.oid) || ')') \
         FROM pg_class c, pg_roles r WHERE relrowsecurity AND NOT relforcerowsecurity \
         AND rolname = {} AND pg_has_role(r.oid, relowner, 'USAGE') ORDER BY 1 LIMIT 100",
        quoted(role, '\'')
    );
    Ok(Admin::in_database(&home.run(), database).await?.rows(&query).await?.concat())
}

/// A list of names for a message.
pub fn summary<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let mut names = names.into_iter().map(String::as_str);
    let first = Vec::from_iter(names.by_ref().take(10)).join(", ");
    if names.next().is_some() { first + " and others" } else { first }
}
