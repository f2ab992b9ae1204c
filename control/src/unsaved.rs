//! Protects the files that an app has written outside its volume and shared directories.

use rung_api::endpoints::{CheckUnsavedFiles, ListUnsavedFiles};
use rung_api::soft::UnsavedFiles;
use rung_api::{ChangeAnswer, ChangeRequest};
use rung_bundle::Manifest;
use rung_bundle::manifest::PlannedMount;
use rung_bundle::manifest::project::STAGING;
use rung_proto::{Code, Failure};

use crate::args::UnsavedOptions;
use crate::client::Client;
use crate::output::Screen;
use crate::render::text::clean;
use crate::render::time;
use crate::submit::submit;

/// Never fails: older nodes lack the endpoint, and the change itself reports any other error.
pub async fn warn(screen: &Screen, client: &Client, app: &str) {
    for finding in client.fetch(CheckUnsavedFiles::new(app)).await.unwrap_or_default() {
        screen.note(&format!("warning: {}", clean(&finding.message)));
        screen.note(&format!("  fix: {}", clean(&finding.next)));
    }
}

/// Makes a deploy adopt the files in new directories of the volume, and reports the others.
///
/// # Errors
/// When the operator must choose the files, or accept their loss.
pub async fn protect(
    screen: &Screen,
    client: &Client,
    manifest: &Manifest,
    mounts: Vec<PlannedMount>,
    options: &UnsavedOptions,
    request: &mut ChangeRequest,
) -> Result<(), Failure> {
    let (app, choice) = (&manifest.name, options.adopt.as_deref());
    let dirs = if choice == Some("none") { Vec::new() } else { mounts };
    let reports = match client.call(ListUnsavedFiles::new(app), &dirs).await {
        // An older node lacks the endpoint, and the deploy itself reports a missing right.
        Err(it) if matches!(it.code, Code::NotFound | Code::Usage | Code::Forbidden) => {
            warn(screen, client, app).await;
            Vec::new()
        }
        reports => reports?,
    };
    let adopted = choose(&reports, choice.filter(|it| *it != "none"))?;
    let lost = Vec::from_iter(reports.iter().filter(|it| it.expires_ms.is_none() && it.count > 0));
    let days = UnsavedFiles::RETENTION_DAYS;
    if let Some(files) = adopted {
        screen.note(&clean(&format!("the volume adopts {}", describe(files))));
        request.adopt = Some(files.id.as_str().into());
        for examples in lost.iter().map(|it| clean(&it.examples.join(", "))) {
            screen.note(&format!(
                "warning: outside the volume, retained for {days} days: {examples}"
            ));
        }
    } else if !lost.is_empty() {
        warn(screen, client, app).await;
    }
    let guard = request.guard.get_or_insert_default();
    guard.accept_data_loss = options.accept_data_loss;
    // Only the leader knows which services restart.
    guard.unsaved = lost.iter().filter_map(|it| service_with_data(it, manifest)).collect();
    let is_strict = manifest.release.as_ref().is_some_and(|it| it.check == Some(true));
    let data = lost.iter().find(|it| it.has_data && is_strict && !options.accept_data_loss);
    let Some(data) = data else { return Ok(()) };
    let plan = submit(screen, client, &ChangeRequest { dry_run: true, ..request.clone() }).await;
    if matches!(plan, Ok(ChangeAnswer::Nothing { .. })) {
        return Ok(());
    }
    Err(Failure::new(Code::DataLoss, format!("this deploy would discard data of {app}"))
        .because(format!("it wrote outside a volume: {}", data.examples.join(", ")))
        .next("add their directory to `[volume] dirs`, or deploy with --accept-data-loss"))
}

/// The name of a Compose service and some of its files, if they hold data.
fn service_with_data(files: &UnsavedFiles, manifest: &Manifest) -> Option<(String, String)> {
    let service = UnsavedFiles::service_of(&files.id)?;
    let mut paths = if files.has_data { files.examples.clone() } else { Vec::new() };
    if files.examples.iter().any(|it| it.starts_with(STAGING)) {
        let writable = manifest.declared().into_iter().flat_map(|it| &it.writable_files);
        paths.extend(writable.filter(|it| it.0 == service).map(|it| it.1.clone()));
    }
    (!paths.is_empty()).then(|| (service.to_owned(), paths.join(", ")))
}

/// The files of different instances are never merged.
fn choose<'a>(
    reports: &'a [UnsavedFiles],
    choice: Option<&str>,
) -> Result<Option<&'a UnsavedFiles>, Failure> {
    let all = Vec::from_iter(reports.iter().filter(|it| !it.adoptable.is_empty()));
    let failure = match choice {
        None if all.len() <= 1 => return Ok(all.first().copied()),
        None => Failure::new(Code::DataLoss, "several instances have files for the new volume"),
        Some(id) => match all.iter().find(|it| it.id == id) {
            Some(files) => return Ok(Some(*files)),
            None => Failure::new(Code::NotFound, format!("{id} has no files for a new volume")),
        },
    };
    Err(failure
        .because(Vec::from_iter(all.into_iter().map(describe)).join("\n"))
        .next("choose one with --adopt ID, or start without them with --adopt none"))
}

fn describe(files: &UnsavedFiles) -> String {
    let state = files.expires_ms.map(|at_ms| format!("retained until {}", time::short(at_ms)));
    format!(
        "{} ({}): {}",
        files.id,
        state.as_deref().unwrap_or("running"),
        files.adoptable.join(", ")
    )
}
