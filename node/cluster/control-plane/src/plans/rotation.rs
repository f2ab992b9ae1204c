//! The plan of `ctl app rotate`: accept new passwords, restart with them, and revoke the old ones.
//!
//! Every process has a valid password after each step, so a failure needs no rollback. The next
//! rotation revokes the passwords that an unfinished one has left.

use rung_proto::{Code, Failure};

use super::apps::{Order, drain_ms, refuse_without_hosts, roll_out};
use super::database_roles::set_login;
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

/// `prepared` has the new verifiers, and the app's unchanged variables.
pub(super) fn rotate(
    name: &str,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let (record, app) = (find_app(name, state)?, || name.to_owned());
    let Prepared { verifiers: new, logins, env, .. } = prepared;
    if new.is_empty() {
        return Ok(None);
    }
    if let Some(manifest) = record.current_manifest() {
        refuse_without_hosts(manifest, state, view)?;
    }
    let (sealed, names) =
        env.ok_or_else(|| Failure::new(Code::Internal, "the variables were not prepared"))?;
    let mut subjects = vec![app_subject(name)];
    subjects
        .extend(new.keys().map(|role| databases::database_subject(&credential_name(*role, name))));
    let replace = |combine: fn(&str, &str) -> String| {
        let mut verifiers = new.clone();
        for (role, new) in &mut verifiers {
            *new = combine(&bounded(passwords::verifier(state, *role, name).unwrap_or(new)), new);
        }
        let mut commands = vec![Command::ReplaceVerifiers { app: app(), verifiers }];
        for (login, new) in &logins {
            let old = bounded(&state.login(name, login).unwrap_or(new).verifier);
            let record = LoginRecord { verifier: combine(&old, &new.verifier), ..*new };
            commands.push(set_login(name, login, Some(&record)));
        }
        commands
    };
    let apply = |what: &str, commands| StepRecord::new(what, Work::Apply(commands), STEP_MS);
    let wait = |what: &str| StepRecord::new(what, Work::PasswordsApplied { app: app() }, STEP_MS);
    // A new version of the variables replaces every instance.
    let mut restart = replace(|old, new| format!("{new} {old}"));
    restart.push(Command::SetEnv { app: app(), sealed, names });
    let mut steps = vec![
        wait("wait for all nodes to accept the new passwords"),
        apply("restart with the new passwords", restart),
    ];
    steps.extend(roll_out(name, None, ("", Order::Forth), drain_ms(record), state));
    let unused = Work::OldPasswordsUnused { app: app() };
    steps.extend([
        StepRecord::new("wait for runs with the old passwords", unused, drain_step_ms(state)),
        apply("revoke the old passwords", replace(|_, new| new.to_owned())),
        wait("wait for all nodes to refuse them"),
    ]);
    Ok(Some(NewOperation {
        kind: "rotate".to_owned(),
        summary: format!("rotate the passwords of {name}"),
        result: format!("the passwords of {name} were replaced"),
        subjects,
        initial: replace(|old, new| format!("{old} {new}")),
        steps,
        compensation: Vec::new(),
    }))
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
