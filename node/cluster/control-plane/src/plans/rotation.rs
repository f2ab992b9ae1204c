//! The plan of `ctl app rotate`: accept new passwords, restart with them, and revoke the old ones.
//!
//! Every process has a valid password after each step, so a failure needs no rollback. The next
//! rotation revokes the passwords that an unfinished one has left.

use rung_proto::{Code, Failure};

use super::apps::{Order, drain_ms, refuse_without_hosts, roll_out};
use super::{Planned, Prepared, STEP_MS, databases, drain_step_ms, find_app};
use crate::queries::bindings::credential_name;
use crate::queries::passwords;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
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
    let Prepared { verifiers: new, env, .. } = prepared;
    if new.is_empty() {
        return Ok(None);
    }
    if let Some(manifest) = record.current_manifest() {
        refuse_without_hosts(manifest, state, view)?;
    }
    let (sealed, names) =
        env.ok_or_else(|| Failure::new(Code::Internal, "the variables were not prepared"))?;
    let (mut accepted, mut issued) = (new.clone(), new.clone());
    let mut subjects = vec![app_subject(name)];
    for (&role, new) in &new {
        let old = bounded(passwords::verifier(state, role, name).unwrap_or(new));
        accepted.insert(role, format!("{old} {new}"));
        issued.insert(role, format!("{new} {old}"));
        subjects.push(databases::database_subject(&credential_name(role, name)));
    }
    let replace = |verifiers| Command::ReplaceVerifiers { app: app(), verifiers };
    let apply = |what: &str, commands| StepRecord::new(what, Work::Apply(commands), STEP_MS);
    let wait = |what: &str| StepRecord::new(what, Work::PasswordsApplied { app: app() }, STEP_MS);
    // A new version of the variables replaces every instance.
    let restart = Command::SetEnv { app: app(), sealed, names };
    let mut steps = vec![
        wait("wait for all nodes to accept the new passwords"),
        apply("restart with the new passwords", vec![replace(issued), restart]),
    ];
    steps.extend(roll_out(name, None, ("", Order::Forth), drain_ms(record), state));
    let unused = Work::OldPasswordsUnused { app: app() };
    steps.extend([
        StepRecord::new("wait for runs with the old passwords", unused, drain_step_ms(state)),
        apply("revoke the old passwords", vec![replace(new)]),
        wait("wait for all nodes to refuse them"),
    ]);
    Ok(Some(NewOperation {
        kind: "rotate".to_owned(),
        summary: format!("rotate the passwords of {name}"),
        result: format!("the passwords of {name} were replaced"),
        subjects,
        initial: vec![replace(accepted)],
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
