//! Plans for off-site backups, and for resuming restored apps.

use rung_api::BackupChange;
use rung_proto::{Code, Failure};

use super::{Planned, Prepared, find_app};
use crate::state::command::{BackupCommand, Command};
use crate::state::operation::{NewOperation, app_subject};
use crate::state::{BackupRecord, State, words};

const MIN_KEEP_MS: u64 = 60_000;
const MAX_KEEP_MS: u64 = 3650 * 86_400_000;

pub(super) fn change(
    change: &BackupChange,
    prepared: Prepared,
    state: &State,
) -> Result<Planned, Failure> {
    let (summary, result, commands) = match (change, &state.backup) {
        (BackupChange::Resume { app }, _) => return resume(app.as_deref(), state),
        (BackupChange::Setup(setup), current) => {
            let secrets = prepared.secret;
            let secrets =
                secrets.ok_or_else(|| Failure::new(Code::Internal, "the key was not prepared"))?;
            let (target, keep_ms) = (setup.target.clone(), retention(setup.keep_ms)?);
            let summary = format!("back up to {}", target.url);
            let result = format!("backups to {} are enabled", target.url);
            match current.as_ref().filter(|it| it.target.url == target.url && it.keep_ms > keep_ms)
            {
                Some(current) => (
                    format!("{summary}, and {}", shortening(current, keep_ms)),
                    format!("{result}; {}", scheduled(current, keep_ms)),
                    vec![
                        BackupCommand::Setup { target, secrets, keep_ms: current.keep_ms },
                        BackupCommand::RetainLater { keep_ms },
                    ],
                ),
                None => (summary, result, vec![BackupCommand::Setup { target, secrets, keep_ms }]),
            }
        }
        (BackupChange::Stop, None) => return Ok(None),
        (BackupChange::Stop, Some(backup)) => (
            format!("stop backups to {}", backup.target.url),
            format!("backups to {} are stopped", backup.target.url),
            vec![BackupCommand::Stop],
        ),
        (BackupChange::Retain { .. }, None) => return Err(not_set_up()),
        (BackupChange::Retain { keep_ms, accept_data_loss }, Some(current)) => {
            let keep_ms = retention(*keep_ms)?;
            if current.keep_ms == keep_ms && current.pending_keep.is_none() {
                return Ok(None);
            }
            let is_shorter = keep_ms < current.keep_ms;
            let summary = match is_shorter {
                true => shortening(current, keep_ms),
                false => "change the retention of backups".to_owned(),
            };
            if is_shorter && !accept_data_loss {
                (summary, scheduled(current, keep_ms), vec![BackupCommand::RetainLater { keep_ms }])
            } else {
                let result = format!("backups are retained for {}", period(keep_ms));
                (summary, result, vec![BackupCommand::Retain { keep_ms }])
            }
        }
    };
    Ok(Some(operation(summary, result, vec!["backup".to_owned()], commands)))
}

fn shortening(current: &BackupRecord, keep_ms: u64) -> String {
    let (old, new) = (period(current.keep_ms), period(keep_ms));
    format!(
        "delete the restore points that are between {new} and {old} old, including those of removed apps"
    )
}

fn scheduled(current: &BackupRecord, keep_ms: u64) -> String {
    let argument = |ms| {
        let (count, unit) = in_largest_unit(ms);
        format!("{count}{}", &unit[..1])
    };
    format!(
        "the retention period becomes {} after a day; `ctl backup keep {}` cancels that, and \
         `ctl backup keep {} --accept-data-loss` applies it now",
        period(keep_ms),
        argument(current.keep_ms),
        argument(keep_ms),
    )
}

/// Spells out the unit, since `1m` is easily mistaken for a month.
fn period(ms: u64) -> String {
    let (count, unit) = in_largest_unit(ms);
    words::count(count, unit)
}

fn in_largest_unit(ms: u64) -> (u64, &'static str) {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")];
    let exact = units.into_iter().find(|(size, _)| ms.is_multiple_of(*size));
    exact.map_or((ms.div_ceil(1000), "second"), |(size, unit)| (ms / size, unit))
}

/// The refusal of whatever needs a backup target.
pub fn not_set_up() -> Failure {
    Failure::new(Code::Precondition, "off-site backups are not set up")
        .next("run `ctl backup setup TARGET --key-out FILE`")
}

fn retention(keep_ms: u64) -> Result<u64, Failure> {
    match keep_ms {
        MIN_KEEP_MS..=MAX_KEEP_MS => Ok(keep_ms),
        _ => Err(Failure::new(Code::Usage, "the retention must be between 1 minute and 10 years")),
    }
}

fn resume(app: Option<&str>, state: &State) -> Result<Planned, Failure> {
    let apps = match app {
        Some(name) => vec![find_app(name, state)?],
        // An app whose data may be half replaced starts only if it is named.
        None => state.apps.values().filter(|app| !app.restoring).collect(),
    };
    let names: Vec<&str> =
        apps.iter().filter(|app| app.paused || app.restoring).map(|app| &*app.name).collect();
    let unpause = |app: &&str| BackupCommand::SetPaused { app: (*app).to_owned(), paused: false };
    Ok((!names.is_empty()).then(|| {
        operation(
            format!("resume the workers and cron jobs of {}", names.join(", ")),
            format!("the workers and cron jobs of {} were resumed", names.join(", ")),
            names.iter().map(|app| app_subject(app)).collect(),
            names.iter().map(unpause).collect(),
        )
    }))
}

fn operation(
    summary: String,
    result: String,
    subjects: Vec<String>,
    commands: Vec<BackupCommand>,
) -> NewOperation {
    NewOperation {
        kind: "backup".to_owned(),
        summary,
        result,
        subjects,
        initial: commands.into_iter().map(Command::Backup).collect(),
        steps: Vec::new(),
        compensation: Vec::new(),
    }
}
