//! The roles that a database has besides its owner, and the row-level security that applies to them.
//!
//! The node creates them, because on PostgreSQL 15 `CREATEROLE` can grant the right to run
//! programs. A role's comment records its [`RoleAccess`], and its login while that is fenced.

use rung_api::{DatabaseRole, RoleAccess, RoleChange, RoleNameError};

use crate::Problem;
use crate::server::home::Home;
use crate::server::privileges::preset_trigger;
use crate::server::sql::{Admin, quoted};

/// Inherits from the owner and from every role, so that it can load a dump with several owners.
pub const LOADER: &str = "rung_loader";
/// Lets the owner `SET ROLE` without inheriting, which would apply other roles' policies to it.
const SWITCH: &str = "rung_roles";
/// Starts the comment of a role that logs in.
const LOGIN: &str = "rung-login";
const NO_LOGIN: &str = "rung-role";
const MAX_ROLES: usize = 1000;

/// The roles of any server, for [`from_rows`]. Since PostgreSQL 16, each membership has options.
pub const LIST: &str = "SELECT rolname, coalesce(shobj_description(r.oid, 'pg_authid'), ''), \
        NOT rolinherit OR inherits IS FALSE, coalesce(groups, '') \
    FROM pg_roles r, LATERAL (SELECT string_agg(pg_get_userbyid(roleid), ','), \
            bool_and((to_jsonb(m) -> 'inherit_option')::bool) \
        FROM pg_auth_members m WHERE member = r.oid \
        AND NOT to_jsonb(m) @> '{\"inherit_option\": false, \"set_option\": false}') m (groups, inherits) \
    WHERE rolname !~ '^(pg|rung)_' ORDER BY 1";

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RoleError {
    #[error(transparent)]
    Name(#[from] RoleNameError),
    #[error("there is no role {0}")]
    NotFound(String),
    #[error("{0} exists with other options; omit them to use it as it is")]
    Differs(String),
    #[error("these depend on it: {0}")]
    InUse(String),
    #[error("a database can have at most {MAX_ROLES} roles")]
    TooMany,
    #[error(transparent)]
    Server(#[from] Problem),
}

impl From<RoleError> for Problem {
    fn from(error: RoleError) -> Self {
        match error {
            RoleError::Server(problem) => problem,
            refusal => Self::Refused(refusal.to_string()),
        }
    }
}

/// Parses the result of [`LIST`].
pub fn from_rows(rows: Vec<Vec<String>>) -> Vec<DatabaseRole> {
    let role = |row: Vec<String>| {
        let [name, comment, no_inherit, groups] = <[String; 4]>::try_from(row).ok()?;
        let presets = [RoleAccess::ReadOnly, RoleAccess::ReadWrite];
        Some(DatabaseRole {
            name,
            login: comment.starts_with(LOGIN),
            access: presets.into_iter().find(|it| comment.ends_with(it.name())).unwrap_or_default(),
            no_inherit: no_inherit == "t",
            member_of: groups.split_terminator(',').map(str::to_owned).collect(),
            ..DatabaseRole::default()
        })
    };
    rows.into_iter().filter_map(role).collect()
}

/// [`LIST`] without the owner, and without roles that a superuser has created by hand.
pub(crate) fn list_query() -> String {
    format!("SELECT * FROM ({LIST}) r (name, comment) WHERE comment ~ '^({LOGIN}|{NO_LOGIN})'")
}

impl Admin {
    pub(crate) async fn roles(&self) -> Result<Vec<DatabaseRole>, Problem> {
        self.rows(&list_query()).await.map(from_rows)
    }
}

/// # Errors
/// When the server does not respond.
pub async fn list(home: &Home) -> Result<Vec<DatabaseRole>, Problem> {
    Admin::connect(home).await?.roles().await
}

/// Adds the roles, logins and memberships that a primary lacks, in one transaction.
///
/// # Errors
/// When a name is reserved, or the server refuses a statement.
pub async fn provide(home: &Home, database: &str, roles: &[DatabaseRole]) -> Result<(), RoleError> {
    if roles.is_empty() {
        return Ok(());
    }
    let (existing, owner) = (list(home).await?, quoted(database, '"'));
    let mut script = block(&format!(
        "BEGIN IF to_regrole('{LOADER}') IS NULL THEN \
         CREATE ROLE {SWITCH} NOINHERIT ROLE {owner}; CREATE ROLE {LOADER} LOGIN IN ROLE {owner}; \
         COMMENT ON ROLE {LOADER} IS '{LOGIN}'; END IF; END"
    ));
    script += &preset_trigger(roles);
    let (mut count, mut memberships) = (existing.len(), String::new());
    for role in roles {
        for name in role.member_of.iter().chain([&role.name]) {
            DatabaseRole::check_name(name, database)?;
        }
        match existing.iter().find(|it| it.name == role.name) {
            Some(old) => script += &set_login(old, old.login || role.login),
            None if count >= MAX_ROLES => return Err(RoleError::TooMany),
            None => {
                script += &creation(role, database);
                count += 1;
            }
        }
        // A restored server may have the reverse membership.
        memberships.extend(role.member_of.iter().map(|group| {
            let grant = format!("GRANT {} TO {}", quoted(group, '"'), quoted(&role.name, '"'));
            block(&format!("BEGIN {grant}; EXCEPTION WHEN invalid_grant_operation THEN END"))
        }));
    }
    commit(home, database, &(script + &memberships)).await
}

/// Applies a change on the primary.
///
/// # Errors
/// When the change does not fit the existing roles, or the server refuses it.
pub async fn change(
    home: &Home,
    database: &str,
    name: &str,
    change: &RoleChange,
) -> Result<(), RoleError> {
    let (existing, role) = (list(home).await?, quoted(name, '"'));
    let find = |name: &str| {
        existing
            .iter()
            .find(|it| it.name == name)
            .ok_or_else(|| RoleError::NotFound(name.to_owned()))
    };
    let script = match (change, find(name)) {
        (&RoleChange::Add { login, access, no_inherit, .. }, old) => {
            let differs = |old: &DatabaseRole| {
                access != RoleAccess::Granted && access != old.access
                    || no_inherit && !old.no_inherit
            };
            if old.is_ok_and(differs) {
                return Err(RoleError::Differs(name.to_owned()));
            }
            let new = DatabaseRole {
                name: name.to_owned(),
                login,
                access,
                no_inherit,
                ..DatabaseRole::default()
            };
            return provide(home, database, &[new]).await;
        }
        (RoleChange::Rotate, _) | (RoleChange::RemoveLogin, Err(_)) => return Ok(()),
        (_, Err(error)) => return Err(error),
        (RoleChange::Grant { to }, _) => {
            format!("GRANT {role} TO {}", quoted(&find(to)?.name, '"'))
        }
        (RoleChange::Revoke { from }, _) => {
            format!("REVOKE {role} FROM {}", quoted(&find(from)?.name, '"'))
        }
        (RoleChange::Remove | RoleChange::RemoveLogin, Ok(old)) => {
            commit(home, database, &set_login(old, false)).await?;
            let mut users = dependents(home, database, name).await?;
            let members = existing.iter().filter(|it| it.member_of.contains(name));
            users.extend(members.map(|it| format!("member {}", it.name)));
            return match change {
                _ if users.is_empty() => remove(home, database, &[name]).await,
                RoleChange::RemoveLogin => Ok(()),
                _ => Err(RoleError::InUse(summary(&users))),
            };
        }
    };
    commit(home, database, &script).await
}

/// The objects and policies that `DROP OWNED` would delete. Temporary ones end with its sessions.
async fn dependents(home: &Home, database: &str, role: &str) -> Result<Vec<String>, Problem> {
    let (admin, role) = (Admin::as_superuser_in(&home.run(), database).await?, quoted(role, '\''));
    let sessions = format!(
        "pg_stat_activity WHERE usename = {role} AND wait_event IS DISTINCT FROM 'SyncRep'"
    );
    admin.ask(&format!("SELECT pg_terminate_backend(pid, 1000) FROM {sessions}")).await?;
    let query = format!(
        "SELECT pg_describe_object(classid, objid, 0) FROM pg_shdepend WHERE deptype IN ('o', 'r') \
         AND pg_get_userbyid(refobjid) = {role} AND classid <> 'pg_default_acl'::regclass LIMIT 100"
    );
    Ok(admin.rows(&query).await?.concat())
}

/// Drops roles, and Rung's own two with the last of them.
pub(crate) async fn remove(home: &Home, database: &str, names: &[&str]) -> Result<(), RoleError> {
    let roles = Vec::from_iter(names.iter().map(|it| quoted(it, '"'))).join(", ");
    let own = block(&format!(
        "BEGIN IF NOT EXISTS (SELECT FROM pg_auth_members WHERE member = to_regrole('{SWITCH}')) \
         THEN DROP ROLE IF EXISTS {SWITCH}, {LOADER}; END IF; \
         EXCEPTION WHEN dependent_objects_still_exist THEN END"
    ));
    commit(home, database, &format!("DROP OWNED BY {roles}; DROP ROLE {roles}; {own}")).await
}

async fn commit(home: &Home, database: &str, script: &str) -> Result<(), RoleError> {
    let admin = Admin::as_superuser_in(&home.run(), database).await?;
    Ok(admin.ask(&format!("SET synchronous_commit = on; {script}")).await.map(drop)?)
}

fn creation(role: &DatabaseRole, database: &str) -> String {
    let (name, inherit) = (quoted(&role.name, '"'), if role.no_inherit { "NOINHERIT" } else { "" });
    let mut script = format!("CREATE ROLE {name} {inherit} ROLE {SWITCH}, {LOADER};");
    if role.access == RoleAccess::ReadOnly {
        script += &format!("ALTER ROLE {name} SET default_transaction_read_only = on;");
    }
    script + &set_login(role, role.login) + &grants(role, database)
}

fn set_login(role: &DatabaseRole, login: bool) -> String {
    let (attribute, kind) = if login { ("LOGIN", LOGIN) } else { ("NOLOGIN", NO_LOGIN) };
    let (name, access) = (quoted(&role.name, '"'), role.access.name());
    format!("ALTER ROLE {name} {attribute}; COMMENT ON ROLE {name} IS '{kind} {access}';")
}

/// The statement that gives `LOGIN` or `NOLOGIN` to all logins but the owner.
pub(crate) fn set_all_logins(attribute: &str) -> String {
    execute_each(&format!(
        "SELECT format('ALTER ROLE %I {attribute}', rolname) FROM pg_roles \
         WHERE shobj_description(oid, 'pg_authid') ^@ '{LOGIN}'"
    ))
}

/// The statements for a role's access. `pg_read_all_data` would expose the system catalogs, with
/// the connection strings of subscriptions.
pub(crate) fn grants(role: &DatabaseRole, database: &str) -> String {
    let (tables, sequences) = match role.access {
        RoleAccess::Granted => return String::new(),
        RoleAccess::ReadOnly => ("SELECT", "SELECT"),
        RoleAccess::ReadWrite => ("SELECT, INSERT, UPDATE, DELETE", "SELECT, USAGE"),
    };
    let (name, literal) = (quoted(&role.name, '"'), quoted(&role.name, '\''));
    let present = execute_each(&format!(
        "SELECT format('GRANT %s TO %I', what, {literal}) FROM ( \
             SELECT 'USAGE ON SCHEMA ' || oid::regnamespace, nspowner FROM pg_namespace \
             UNION ALL SELECT CASE relkind WHEN 'S' THEN '{sequences} ON SEQUENCE ' \
                 ELSE '{tables} ON ' END || oid::regclass, relowner \
             FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'S') AND relpersistence <> 't' \
                 AND oid NOT IN (TABLE information_schema.rung_bypasses) \
         ) objects (what, owner) JOIN pg_roles ON oid = owner WHERE NOT rolsuper"
    ));
    let future = format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} GRANT", quoted(database, '"'));
    format!(
        "{present} {future} USAGE ON SCHEMAS TO {name}; {future} {tables} ON TABLES TO {name}; \
         {future} {sequences} ON SEQUENCES TO {name};\n"
    )
}

/// The statement that executes each result of a query.
pub(crate) fn execute_each(query: &str) -> String {
    block(&format!("DECLARE one text; BEGIN FOR one IN {query} LOOP EXECUTE one; END LOOP; END"))
}

/// An expression for `bytes`, no part of which `psql` can take for its own command.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat();
    format!("decode('{digits}', 'hex')")
}

pub(crate) fn block(body: &str) -> String {
    format!("DO {};\n", quoted(body, '\''))
}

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
