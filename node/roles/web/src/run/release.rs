//! The release command, followed by the release check.

use rung_proto::run::{RunOutcome, RunResult};

use super::execution::{Execution, Step, failed};
use crate::builtin::Builtin;
use crate::check::{Check, Framework, HAS_FINDINGS};
use crate::instance::off_thread;
use crate::launch::{Launch, Process};
use crate::logs;
use crate::unsaved::{self, FULL_SCAN};

pub(super) async fn run(execution: &Execution) -> Step<()> {
    let Launch { shared, spec, layer_dirs, .. } = &execution.launch;
    let manifest = &spec.manifest;
    let (command, mode) = (manifest.release_command(), spec.task().and_then(|task| task.check));
    if manifest.adopted_files().is_some() {
        // Only this run fills the volume, and it may have no command that would mount it.
        let user = shared.user_of(&spec.app).await.map_err(failed)?;
        drop(crate::volume::attach(&execution.launch, user).await.map_err(failed)?);
    }
    let started_ms = logs::now_ms();
    let result = match command.map(str::to_owned) {
        Some(command) => execution.logged(Process { command, ..Process::default() }).await,
        None => Ok(()),
    };
    // The settings often explain why a migration has failed.
    let is_interrupted = |it: &RunResult| !matches!(it.outcome, RunOutcome::Exited { .. });
    if mode == Some(false) || result.as_ref().is_err_and(is_interrupted) {
        return result;
    }
    let (folder, is_image) = (shared.private_dir(spec.id), manifest.image.is_some());
    let commands = format!("{} {}", command.unwrap_or_default(), manifest.web.command);
    // An image's entry point may change any setting.
    let source = layer_dirs.first().filter(|_| !is_image).cloned();
    let (framework, discarded_databases) = off_thread(move || {
        let framework = source.and_then(|source| Framework::detect(&source, &commands));
        let mut databases = unsaved::scan(&folder, is_image, started_ms, FULL_SCAN).databases;
        databases.retain(|path| !path.ends_with("-wal") && !unsaved::is_temporary(path));
        (framework, databases)
    })
    .await;
    let expects_tables = manifest.db.is_some() && command.is_some() && result.is_ok();
    let is_site = manifest.has_site() && !manifest.has_web();
    if !is_site && framework.is_none() && discarded_databases.is_empty() && !expects_tables {
        return result;
    }
    let (manifest, is_strict) = (manifest.clone(), mode == Some(true) && result.is_ok());
    let check = Check { manifest, framework, discarded_databases, expects_tables, is_strict };
    let Err(ended) = run_check(execution, check).await else { return result };
    match ended.outcome {
        RunOutcome::Exited { code: HAS_FINDINGS } if is_strict => Err(failed(format!(
            "the release check found problems; correct them, or remove `check = true` from \
             [release] to deploy with warnings\n{}",
            ended.detail.split_once('\n').unwrap_or_default().1
        ))),
        RunOutcome::Exited { code: HAS_FINDINGS } => result,
        _ if is_strict || ended.outcome == RunOutcome::Canceled => Err(ended),
        _ => {
            execution.report(&format!("warning: the release check {}\n", ended.outcome));
            result
        }
    }
}

async fn run_check(execution: &Execution, check: Check) -> Step<()> {
    execution.report("==> check the release\n");
    // Like a web process, the check must not see the files that the release command wrote.
    execution.launch.make_folders().await.map_err(failed)?;
    execution.launch.last.clear();
    let program = Some(Builtin::Check(Box::new(check)).into());
    execution.logged(Process { program, ..Process::default() }).await
}
