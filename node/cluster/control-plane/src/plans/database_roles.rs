//! The plans of `ctl db login` and `ctl db role`, and the login of a deploy.
//!
//! A role exists before nodes accept its password, and until they all refuse it.

use std::collections::BTreeMap;

use rung_api::{DatabaseRole, RoleAccess, RoleChange, RoleNameError};
use rung_bundle::Manifest;
use rung_proto::{Code, Failure};

use super::databases::{database_subject, find_database};
use super::{Planned, Prepared, STEP_MS};
use crate::state::command::{Command, DatabaseCommand};
use crate::state::database_upgrades::{DatabaseJob, UpgradeWork};
use crate::state::logins::{LoginRecord, Logins, check_login};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{DatabaseRecord, State, StoreKind};

const MAX_LOGINS: usize = 100;

/// `prepared` has a new password, if the change needs one.
pub(super) fn change(
    database: &str,
    name: &str,
    change: &RoleChange,
    prepared: &Prepared,
    state: &State,
) -> Result<Planned, Failure> {
    check(find_database(Some(database), state)?, name, change)?;
    let (old, new) = (state.login(database, name), prepared.logins.get(name));
    let has_login = old.is_some();
    let on_server = |what: &str| job(what, database, name, change.clone());
    let (summary, result, steps) = match change {
        RoleChange::Add { login, limits, .. } => {
            let mut steps = vec![on_server("create the role")];
            if let Some(old) = old.filter(|it| !limits.is_empty() && it.limits != *limits) {
                let set = set_login(
                    database,
                    name,
                    Some(&LoginRecord { limits: *limits, ..old.clone() }),
                );
                steps.extend(apply_everywhere("set its limits", database, set));
            } else if *login && !has_login {
                steps.extend(set_password(database, name, new));
            }
            let what = format!("the {} {name}", if *login { "login" } else { "role" });
            (format!("add {what} to {database}"), format!("{database} has {what}"), steps)
        }
        RoleChange::Rotate | RoleChange::RemoveLogin if !has_login => {
            return Err(Failure::new(Code::NotFound, format!("{database} has no login {name}"))
                .next(format!("see `ctl db role ls {database}`")));
        }
        RoleChange::Rotate => {
            refuse_if_used(database, name, state, &format!("run `ctl app rotate {database}`"))?;
            if !prepared.users.is_empty() {
                return Ok(Some(super::rotation::rotate_login(database, name, prepared, state)));
            }
            let what = format!("the password of {name} in {database}");
            let steps = set_password(database, name, new);
            (format!("rotate {what}"), format!("{what} was replaced"), steps)
        }
        RoleChange::RemoveLogin => {
            refuse_if_used(database, name, state, "deploy it with another `[db] login` first")?;
            super::attachments::refuse_users(&format!("the login {name}"), prepared)?;
            let mut steps = set_password(database, name, None);
            steps.push(on_server("drop the role, unless an object, a policy or a member needs it"));
            let what = format!("the login {name} of {database}");
            (format!("remove {what}"), format!("{what} was removed"), steps)
        }
        RoleChange::Remove if has_login => {
            return Err(Failure::new(Code::Precondition, format!("{name} is a login"))
                .next(format!("run `ctl db login rm {database} {name}`")));
        }
        RoleChange::Remove => {
            let what = format!("the role {name} of {database}");
            (format!("remove {what}"), format!("{what} was removed"), vec![on_server("drop it")])
        }
        RoleChange::Grant { to } => {
            let summary = format!("grant {name} to {to} in {database}");
            (summary, format!("{to} is a member of {name}"), vec![on_server("grant it")])
        }
        RoleChange::Revoke { from } => {
            let summary = format!("revoke {name} from {from} in {database}");
            (summary, format!("{from} is not a member of {name}"), vec![on_server("revoke it")])
        }
    };
    Ok(Some(NewOperation {
        kind: "db-role".to_owned(),
        summary,
        result,
        subjects: vec![database_subject(database)],
        initial: Vec::new(),
        steps,
        compensation: Vec::new(),
    }))
}

/// The steps that give a release its login at a database, if that needs a password.
pub(super) fn deploy_steps(
    database: &str,
    prepared: &Logins,
    access: RoleAccess,
    state: &State,
) -> Result<Vec<StepRecord>, Failure> {
    let Some((name, login)) = prepared.first_key_value() else { return Ok(Vec::new()) };
    let change = RoleChange::Add { login: true, access, no_inherit: false, limits: login.limits };
    state.database(database).map(|it| check(it, name, &change)).transpose()?;
    let mut steps = vec![job(&format!("create the login {name}"), database, name, change)];
    steps.extend(set_password(database, name, Some(login)));
    Ok(steps)
}

/// Refuses a release without `[db] login` after an import with restricted roles. `new_env` has the
/// names of its variables, if the deploy sets them.
pub(super) fn check_deploy(
    manifest: &Manifest,
    new_env: Option<&[String]>,
    state: &State,
) -> Result<(), Failure> {
    let database = state.database(&manifest.name);
    let Some(roles) = database.and_then(|it| it.postgres.restricted_roles.as_ref()) else {
        return Ok(());
    };
    let old = state.apps.get(&manifest.name).into_iter().flat_map(|app| app.env_names.keys());
    let env: BTreeMap<_, _> = match new_env {
        Some(names) => names.iter().map(|name| (name.clone(), ())).collect(),
        None => old.map(|name| (name.clone(), ())).collect(),
    };
    check_login(manifest, &env, roles)
}

pub(super) fn set_login(database: &str, name: &str, login: Option<&LoginRecord>) -> Command {
    let change = DatabaseCommand::SetLogin { name: name.to_owned(), login: login.cloned() };
    Command::Database { database: database.to_owned(), change }
}

fn check(database: &DatabaseRecord, name: &str, change: &RoleChange) -> Result<(), Failure> {
    let (owner, logins) = (&database.name, &database.postgres.logins);
    let invalid = |error: RoleNameError| {
        Failure::new(Code::Usage, error.to_string()).next("specify another role")
    };
    let refusal =
        Failure::new(Code::Precondition, format!("{owner} cannot have further logins or roles"));
    DatabaseRole::check_name(name, owner).map_err(invalid)?;
    match change {
        _ if database.kind != StoreKind::Postgres => Err(refusal
            .because("it uses the embedded engine")
            .next(format!("`ctl db move-engine {owner} --to postgres` moves it to PostgreSQL"))),
        _ if database.is_inactive() => {
            Err(refusal.because("it belongs to an upgrade or a restore"))
        }
        RoleChange::Add { .. } if database.postgres.citus.is_some() => Err(refusal
            .because("sharding is enabled for it")
            .next("use `FORCE ROW LEVEL SECURITY` to apply policies to its owner")),
        RoleChange::Add { login: true, .. } if logins.len() >= MAX_LOGINS => {
            Err(refusal.because(format!("it has {MAX_LOGINS} logins")).next("remove one first"))
        }
        RoleChange::Add { login: true, .. } => {
            DatabaseRole::check_login_name(name, owner).map_err(invalid)
        }
        RoleChange::Grant { to: member } | RoleChange::Revoke { from: member } => {
            DatabaseRole::check_name(member, owner).map_err(invalid)
        }
        _ => Ok(()),
    }
}

fn refuse_if_used(app: &str, login: &str, state: &State, next: &str) -> Result<(), Failure> {
    let is_used = state.apps.get(app).is_some_and(|app| {
        let mut running = app.releases.iter().filter(|(number, _)| app.runs(**number));
        running.any(|(_, release)| release.manifest.db_login.as_deref() == Some(login))
    });
    if is_used {
        let what = format!("the app {app} connects as {login}");
        return Err(Failure::new(Code::Precondition, what).next(next));
    }
    Ok(())
}

fn job(what: &str, database: &str, name: &str, change: RoleChange) -> StepRecord {
    let job = DatabaseJob::Role { store: database.to_owned(), name: name.to_owned(), change };
    StepRecord::new(what, Work::DatabaseUpgrade(UpgradeWork::Job(job)), STEP_MS)
}

fn set_password(database: &str, name: &str, login: Option<&LoginRecord>) -> Vec<StepRecord> {
    let what = if login.is_some() { "set its password" } else { "revoke its password" };
    apply_everywhere(what, database, set_login(database, name, login)).into()
}

fn apply_everywhere(what: &str, database: &str, command: Command) -> [StepRecord; 2] {
    [
        StepRecord::new(what, Work::Apply(vec![command]), STEP_MS),
        StepRecord::new("wait for all nodes", logins_applied(database), STEP_MS),
    ]
}

pub(super) fn logins_applied(database: &str) -> Work {
    Work::DatabaseUpgrade(UpgradeWork::LoginsApplied { store: database.to_owned() })
}
