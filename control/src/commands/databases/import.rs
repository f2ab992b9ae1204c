//! `ctl db import`.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use rung_api::endpoints::{GetImport, PlanImport, SubmitImport};
use rung_api::import::{
    ImportOptions, ImportPhase as Phase, ImportPlan, ImportRequest, ImportStatus,
};
use rung_api::{Change, Engine, Severity};
use rung_proto::{Code, Failure};

use crate::args::{ChangeOptions, DbImportArguments, Patience};
use crate::client::Client;
use crate::commands::login::prompt;
use crate::deletion::Deletion;
use crate::files::read_text;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::{bytes, clean};
use crate::render::time;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may be silent, or a problem may last, before the command returns.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: DbImportArguments,
) -> Result<Exit, Trouble> {
    let database = &arguments.database;
    if arguments.status {
        let status = client.fetch(GetImport::new(database)).await?;
        show(screen, database, &status);
        return Ok(if status.problem.is_some() { Exit::Failed } else { Exit::Done });
    }
    let request = request(screen, &arguments).await?;
    let plan = client.call(PlanImport::new(database), &request).await?;
    if arguments.dry_run && screen.is_json() {
        screen.json(&plan);
    }
    review(screen, &plan)?;
    if arguments.replace {
        let deletion = Deletion::DatabaseRestore(database);
        arguments.countdown.run(screen, client, deletion, arguments.dry_run).await;
    }
    if arguments.dry_run {
        return Ok(Exit::PlanHasChanges);
    }
    if arguments.from.is_some() {
        let exit = Box::pin(create(screen, client, database, &plan)).await?;
        if exit != Exit::Done {
            return Ok(exit);
        }
    }
    let mut status = client.call(SubmitImport::new(database), &request).await?;
    let has_ended = tokio::select! {
        has_ended = wait(screen, client, database, &mut status) => has_ended,
        () = tokio::time::sleep(arguments.timeout.unwrap_or(Duration::MAX)) => false,
        () = mutation::interrupted() => false,
    };
    show(screen, database, &status);
    if !has_ended {
        screen.note(&format!("the import continues; see `ctl db import {database} --status`"));
        return Ok(Exit::NotConverged);
    }
    let has_failed = match status.phase {
        Phase::Following => arguments.finish,
        phase => phase == Phase::Canceled && !arguments.cancel,
    };
    if has_failed {
        let canceled = || Failure::new(Code::Precondition, "the import was canceled");
        return Err(Trouble { failure: status.failure.unwrap_or_else(canceled), exit: 1 });
    }
    Ok(if status.problem.is_some() { Exit::Failed } else { Exit::Done })
}

async fn request(screen: &Screen, arguments: &DbImportArguments) -> Result<ImportRequest, Failure> {
    let &DbImportArguments { open, force, finish, .. } = arguments;
    let Some(source) = arguments.from.clone() else {
        return Ok(if finish {
            ImportRequest::Finish
        } else {
            ImportRequest::Cancel { open, force }
        });
    };
    let password = match &arguments.password_file {
        Some(path) => read_text(path)?.trim_end_matches('\n').to_owned(),
        None if screen.can_prompt() => prompt("Password of the source").await.map_err(|error| {
            Failure::new(Code::Usage, "the password cannot be read").because(error)
        })?,
        None => String::new(),
    };
    let options = ImportOptions {
        id: RandomState::new().hash_one(&source),
        source,
        ca: arguments.ca.as_deref().map(read_text).transpose()?,
        plain: arguments.plain,
        keep_roles: arguments.keep_roles,
        replace: arguments.replace,
        accept_unlimited_wal: arguments.accept_unlimited_wal,
        accept_data_loss: arguments.accept_data_loss,
        excluded_schemas: arguments.exclude_schema.clone(),
        rehearse: arguments.dry_run,
    };
    Ok(ImportRequest::Start { options, password })
}

/// Prints a plan, and fails if it has a problem.
fn review(screen: &Screen, plan: &ImportPlan) -> Result<(), Failure> {
    for finding in &plan.findings {
        let label = if finding.severity == Severity::Problem { "problem" } else { "warning" };
        screen.note(&format!("{label}: {}", clean(&finding.message)));
        screen.note(&format!("  next: {}", clean(&finding.next)));
    }
    if plan.findings.iter().any(|it| it.severity == Severity::Problem) {
        return Err(Failure::new(Code::Precondition, "the import was not started")
            .next("nothing has changed; correct the problems above, then try again"));
    }
    screen.note(&format!(
        "changes on the source:{}",
        if plan.changes.is_empty() { " none" } else { "" }
    ));
    for change in &plan.changes {
        screen.note(&format!("  {}", clean(change)));
    }
    if let Some(undo) = &plan.undo {
        screen.note("to lift the fence by hand, run this there as the import's login:");
        screen.note(&format!("  {}", clean(undo)));
    }
    Ok(())
}

/// Creates a missing database with the sort order of the source.
async fn create(
    screen: &Screen,
    client: &Client,
    database: &str,
    plan: &ImportPlan,
) -> Result<Exit, Trouble> {
    let status = client.status().await?;
    if status.db.iter().any(|shard| shard.database == database) {
        return Ok(Exit::Done);
    }
    let name = database.to_owned();
    let change = match plan.locale {
        Some(locale) => Change::CreatePostgresDatabase { name, locale },
        None => Change::CreateDatabaseOn { name, engine: Engine::Postgres },
    };
    let options =
        ChangeOptions { dry_run: false, if_index: None, patience: Patience { timeout: None } };
    mutation::run(&screen.without_data(), client, change, &options).await
}

/// Updates `status` until the import follows or has ended. Returns false if it stalls.
async fn wait(screen: &Screen, client: &Client, database: &str, status: &mut ImportStatus) -> bool {
    let (mut healthy_at, mut shown_at, mut shown) = (Instant::now(), Instant::now(), None);
    let is_observed = |status: &ImportStatus| {
        status.problem.is_some()
            || status.progress.as_ref().is_some_and(|it| it.lag_bytes.is_some())
    };
    while status.active && !(status.phase == Phase::Following && is_observed(status)) {
        if status.writable && status.problem.as_ref().is_some_and(|it| it.code == Code::DataLoss) {
            break;
        }
        let activity = Some((status.phase, status.progress.clone().unwrap_or_default().activity));
        if shown != activity || shown_at.elapsed() > PROGRESS_INTERVAL {
            let problem = status.problem.as_ref().map(|it| format!(", but {it}"));
            screen.note(&clean(&(progress(status) + &problem.unwrap_or_default())));
            (shown, shown_at) = (activity, Instant::now());
        }
        if healthy_at.elapsed() > STALL_TIMEOUT {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let response = client.fetch(GetImport::new(database)).await;
        if let Some(new) = response.ok().filter(|it| it.step >= status.step) {
            if new.problem.is_none() && new.progress.is_some() {
                healthy_at = Instant::now();
            }
            *status = new;
        }
    }
    true
}

fn progress(status: &ImportStatus) -> String {
    let (mut line, progress) =
        (status.phase.to_string(), status.progress.clone().unwrap_or_default());
    if !progress.activity.is_empty() {
        line += &format!(": {}", progress.activity);
    }
    line.extend(progress.bytes.map(|it| format!(", {}", bytes(it))));
    line.extend(progress.total_bytes.map(|it| format!(" of {}", bytes(it))));
    line.extend(progress.lag_bytes.map(|it| format!(", lag {}", bytes(it))));
    line.extend(progress.lag_ms.map(|it| format!(" ({})", time::took(it))));
    line.extend(
        progress.retained_bytes.map(|it| format!("; the slot retains {} of WAL", bytes(it))),
    );
    line
}

fn show(screen: &Screen, database: &str, status: &ImportStatus) {
    let access = match status.phase {
        _ if status.writable => "accepts writes",
        Phase::Canceled => {
            "admits only read-only logins; import again, remove it, or use --cancel --open"
        }
        _ => "admits only read-only logins until --finish",
    };
    let mut rows = vec![
        ("source", status.source.clone()),
        ("phase", progress(status)),
        ("copy", format!("{database} {access}")),
    ];
    rows.extend(status.warnings.iter().map(|it| ("warning", it.clone())));
    rows.extend(status.failure.iter().map(|it| ("failure", it.to_string())));
    rows.extend(status.problem.iter().map(|it| ("problem", it.to_string())));
    rows.extend(
        status.undo.iter().map(|it| ("fence", format!("this lifts it on the source: {it}"))),
    );
    let left = status.cleanup.iter().filter(|_| status.problem.is_some() || !status.active);
    rows.extend(
        left.map(|it| ("slot", format!("it retains WAL on the source; this drops it: {it}"))),
    );
    let lines =
        Vec::from_iter(rows.iter().map(|(name, value)| format!("{name:9}{}\n", clean(value))));
    screen.show(status, |it| vec![it.phase.to_string()], |_| lines.concat());
}
