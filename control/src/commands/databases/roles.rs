//! `ctl db login` and `ctl db role`.

use rung_api::endpoints::ListDatabaseRoles;
use rung_api::{Change, LoginLimits, RoleAccess, RoleChange};

use crate::args::{DbLoginCommand, DbRoleCommand, DbRoleName, NewDbRole};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::Table;

pub async fn login(
    screen: &Screen,
    client: &Client,
    command: DbLoginCommand,
) -> Result<Exit, Trouble> {
    let (role, change) = match command {
        DbLoginCommand::Ls { database } => return list(screen, client, &database, true).await,
        DbLoginCommand::Add { role, connections, statement_timeout } => {
            // PostgreSQL's setting has 31 bits.
            let timeout_ms = statement_timeout
                .map(|it| i32::try_from(it.as_millis()).unwrap_or(i32::MAX).unsigned_abs());
            addition(role, Some(LoginLimits { connections, timeout_ms }))
        }
        DbLoginCommand::Rotate(role) => (role, RoleChange::Rotate),
        DbLoginCommand::Rm(role) => (role, RoleChange::RemoveLogin),
    };
    let hint = format!("`ctl db url {} --login {}` prints its URL", role.database, role.name);
    let has_url = change != RoleChange::RemoveLogin;
    let exit = submit(screen, client, role, change).await?;
    if has_url && matches!(exit, Exit::Done) && !screen.is_json() {
        screen.note(&hint);
    }
    Ok(exit)
}

pub async fn role(
    screen: &Screen,
    client: &Client,
    command: DbRoleCommand,
) -> Result<Exit, Trouble> {
    let (role, change) = match command {
        DbRoleCommand::Ls { database } => return list(screen, client, &database, false).await,
        DbRoleCommand::Add(new) => addition(new, None),
        DbRoleCommand::Rm { role, from: None } => (role, RoleChange::Remove),
        DbRoleCommand::Grant { role, to } => (role, RoleChange::Grant { to }),
        DbRoleCommand::Rm { role, from: Some(from) } => (role, RoleChange::Revoke { from }),
    };
    submit(screen, client, role, change).await
}

fn addition(new: NewDbRole, login: Option<LoginLimits>) -> (DbRoleName, RoleChange) {
    let access = match (new.read_only, new.read_write) {
        (true, _) => RoleAccess::ReadOnly,
        (_, true) => RoleAccess::ReadWrite,
        _ => RoleAccess::Granted,
    };
    let (login, limits) = (login.is_some(), login.unwrap_or_default());
    (new.role, RoleChange::Add { login, access, no_inherit: new.no_inherit, limits })
}

async fn submit(
    screen: &Screen,
    client: &Client,
    role: DbRoleName,
    change: RoleChange,
) -> Result<Exit, Trouble> {
    let DbRoleName { database, name, options } = role;
    mutation::run(screen, client, Change::DatabaseRole { database, name, change }, &options).await
}

async fn list(
    screen: &Screen,
    client: &Client,
    database: &str,
    only_logins: bool,
) -> Result<Exit, Trouble> {
    let mut roles = client.fetch(ListDatabaseRoles::new(database)).await?;
    roles.retain(|role| role.login || !only_logins);
    let mut table = Table::new(&["NAME", "LOGIN", "ACCESS", "INHERITS", "MEMBER OF", "LIMITS"]);
    let word = |is_true| if is_true { "yes" } else { "no" };
    for role in &roles {
        let groups = Vec::from_iter(role.member_of.iter().map(String::as_str)).join(", ");
        let connections =
            role.limits.connections.filter(|it| *it > 0).map(|it| format!("{it} connections"));
        let timeout = role.limits.timeout_ms.filter(|it| *it > 0).map(|it| format!("{it} ms"));
        let limits = Vec::from_iter(connections.into_iter().chain(timeout)).join(", ");
        let cells = [
            &*role.name,
            word(role.login),
            role.access.name(),
            word(!role.no_inherit),
            &groups,
            &limits,
        ];
        table.row(cells.map(Into::into).into());
    }
    screen.show(
        &roles,
        |all| all.iter().map(|it| it.name.clone()).collect(),
        |_| screen.table(&table),
    );
    Ok(Exit::Done)
}
