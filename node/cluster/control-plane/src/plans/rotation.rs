//! The plan of `ctl app rotate`: accept new passwords, restart with them, and revoke the old ones.
//!
//! Every process has a valid password after each step, so a failure needs no rollback. The next
//! rotation revokes the passwords that an unfinished one has left.

use rung_proto::{Code, Failure, Role};

use super::apps::{Order, drain_ms, refuse_without_hosts, roll_out};
use super::attachments::set_verifier;
use super::database_roles::{logins_applied, set_login};
use super::{Planned, Prepared, STEP_MS, databases, drain_step_ms, find_app};
use crate::queries::bindings::credential_name;
use crate::queries::passwords;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
use crate::state::logins::LoginRecord;
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};

/// Bounds the passwords that unfinished rotations leave behind.
const MAX_OLD_PASSWORDS: usize = 8;

/// `prepared` has the new verifiers, and the variables with the new passwords.
pub(super) fn rotate(
    name: &str,
    mut prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let record = find_app(name, state)?;
    if prepared.verifiers.is_empty() && prepared.databases.is_empty() {
        return Ok(None);
    }
    if let Some(manifest) = record.current_manifest() {
        refuse_without_hosts(manifest, state, view)?;
    }
    let env = prepared.env.take();
    let env = env.ok_or_else(|| Failure::new(Code::Internal, "the variables were not prepared"))?;
    prepared.users.insert(name.to_owned(), env);
    let applied = Work::PasswordsApplied { app: name.to_owned() };
    Ok(Some(NewOperation {
        kind: "rotate".to_owned(),
        summary: format!("rotate the passwords of {name}"),
        result: format!("the passwords of {name} were replaced"),
        ..operation(name, &applied, &prepared, state)
    }))
}

/// Rotates a further login that apps use.
pub(super) fn rotate_login(
    database: &str,
    name: &str,
    prepared: &Prepared,
    state: &State,
) -> NewOperation {
    NewOperation {
        kind: "db-role".to_owned(),
        summary: format!("rotate the password of {name} in {database}"),
        result: format!("the password of {name} in {database} was replaced"),
        ..operation(database, &logins_applied(database), prepared, state)
    }
}

/// `applied` waits for the nodes after the passwords have changed.
fn operation(owner: &str, applied: &Work, prepared: &Prepared, state: &State) -> NewOperation {
    let replace = |combine: fn(&str, &str) -> String| {
        let both = |old: Option<&str>, new: &str| combine(&bounded(old.unwrap_or(new)), new);
        let mut commands = Vec::new();
        let others =
            prepared.databases.iter().map(|(name, it)| (&**name, it.verifier.as_ref(), &it.logins));
        for (database, verifier, logins) in others.chain([(owner, None, &prepared.logins)]) {
            let old = passwords::verifier(state, Role::Db, database);
            commands.extend(verifier.map(|new| set_verifier(database, both(old, new))));
            for (name, new) in logins {
                let verifier =
                    both(state.login(database, name).map(|it| &*it.verifier), &new.verifier);
                commands.push(set_login(database, name, Some(&LoginRecord { verifier, ..*new })));
            }
        }
        // It also marks the runs that have the old passwords, so each user gets it.
        for app in prepared.users.keys() {
            let new = prepared.verifiers.iter().filter(|_| app == owner);
            let verifiers =
                new.map(|(role, new)| (*role, both(passwords::verifier(state, *role, owner), new)));
            commands.push(Command::ReplaceVerifiers {
                app: app.clone(),
                verifiers: verifiers.collect(),
            });
        }
        commands
    };
    let apply = |what: &str, commands| StepRecord::new(what, Work::Apply(commands), STEP_MS);
    let wait = |what: &str| StepRecord::new(what, applied.clone(), STEP_MS);
    // A new version of the variables replaces every instance.
    let mut restart = replace(|old, new| format!("{new} {old}"));
    let (mut rollouts, mut runs) = (Vec::new(), Vec::new());
    for (app, (sealed, names)) in prepared.users.clone() {
        let record = state.apps.get(&app).filter(|it| app == owner || it.current.is_some());
        let mut steps = record.map_or_else(Vec::new, |it| {
            roll_out(&app, None, ("", Order::Forth), drain_ms(it), state)
        });
        for step in steps.iter_mut().filter(|_| app != owner) {
            step.name = format!("{app}: {}", step.name);
        }
        rollouts.extend(steps);
        let unused = Work::OldPasswordsUnused { app: app.clone() };
        runs.push(StepRecord::new(
            "wait for runs with the old passwords",
            unused,
            drain_step_ms(state),
        ));
        restart.push(Command::SetEnv { app, sealed, names });
    }
    let mut steps = vec![
        wait("wait for all nodes to accept the new passwords"),
        apply("restart with the new passwords", restart),
    ];
    steps.extend(rollouts.into_iter().chain(runs));
    steps.push(apply("revoke the old passwords", replace(|_, new| new.to_owned())));
    steps.push(wait("wait for all nodes to refuse them"));
    let stores = prepared.verifiers.keys().map(|role| credential_name(*role, owner));
    let stores = stores.chain(prepared.databases.keys().cloned());
    let stores = stores.chain(prepared.verifiers.is_empty().then(|| owner.to_owned()));
    let apps = prepared.users.keys().map(|app| app_subject(app));
    NewOperation {
        kind: String::new(),
        summary: String::new(),
        result: String::new(),
        subjects: apps.chain(stores.map(|it| databases::database_subject(&it))).collect(),
        initial: replace(|old, new| format!("{old} {new}")),
        steps,
        compensation: Vec::new(),
    }
}

/// Retains the current password and the oldest ones, which instances still have if their
/// replacements keep failing.
fn bounded(verifier: &str) -> String {
    let mut entries = Vec::from_iter(verifier.split(' '));
    while entries.len() > MAX_OLD_PASSWORDS {
        entries.remove(1);
    }
    entries.join(" ")
}
