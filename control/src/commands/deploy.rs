//! `ctl deploy`: packs a folder, uploads the bundle, and deploys it.

mod acls;
mod backlogs;
pub(super) mod compose;
mod environment;
mod page_cache;
pub(super) mod project;
mod variant;
mod workspace;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};

use rung_api::endpoints::ListUnsupported;
use rung_api::{Change, ReleaseSource};
use rung_bundle::manifest::{FILE_NAME, PlannedMount};
use rung_bundle::{Build, Limits, Packed};
use rung_proto::{Code, Digest, Failure};
use tokio::sync::watch;

use super::deploy_env::{self, SKIPPED_VARIABLES};
use crate::args::DeployArguments;
use crate::args::app_option::manifest_name;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::{bytes, clean};
use crate::{closed_ports, env_file, meter, supersede};

pub async fn run(
    screen: &Screen,
    client: impl FnOnce() -> Result<Client, Failure>,
    arguments: DeployArguments,
) -> Result<Exit, Trouble> {
    if let Some(app) = arguments.app.as_ref().filter(|_| arguments.variant.environment.is_none()) {
        let path = &arguments.folder;
        let path = if path.is_file() { path.clone() } else { path.join(FILE_NAME) };
        if arguments.variant.name.clone().or_else(|| manifest_name(&path)).as_ref() != Some(app) {
            let failure = Failure::new(Code::Usage, format!("this would not deploy {app}"))
                .because(format!(
                    "the app's name is that of --as, or else that in {}",
                    path.display()
                ));
            return Err(failure
                .next(format!("to deploy it as a separate app, use --as {app}"))
                .into());
        }
    }
    match compose::Deploy::read(&arguments)? {
        Some(project) if arguments.options.dry_run => project.show(screen, arguments.show_secrets),
        Some(project) => Box::pin(project.run(screen, &client()?, &arguments)).await,
        None => project::run(screen, &client()?, arguments).await,
    }
}

async fn deploy_app(
    screen: &Screen,
    client: &Client,
    arguments: DeployArguments,
    set: BTreeMap<String, String>,
) -> Result<Exit, Trouble> {
    let DeployArguments { folder: path, env_file, image, variant, unsaved, options, .. } =
        arguments;
    let selected = variant::select(&path, &variant, image.is_some())?;
    let variant::Selected { folder, rung_toml, notes, original } = &selected;
    notes.iter().for_each(|note| screen.note(&clean(note)));
    // Standard input may be redirected from a file in the folder.
    let excluded = env_file
        .clone()
        .map(|path| if path == Path::new("-") { "/dev/stdin".into() } else { path });
    let excluded = excluded.into_iter().chain(path.is_file().then_some(path));
    let mut source = ReleaseSource { commit: super::releases::commit(folder).await, image };
    let (packed, file) = if source.image.is_some() || rung_image::Template::applies_to(rung_toml) {
        let (image, unmount) = (&mut source.image, &unsaved.unmount);
        Box::pin(super::image::pack(screen, client, folder, rung_toml, image, env_file, unmount))
            .await?
    } else {
        pack(screen, folder.clone(), rung_toml.clone(), excluded.collect()).await?
    };
    describe(screen, &packed);
    acls::check(client, folder, &packed.manifest).await?;
    page_cache::warn(screen, &packed.manifest, std::slice::from_ref(folder));
    if let Some(build) = &packed.manifest.build {
        show_build_plan(screen, &selected, build)?;
        deploy_env::check_public(screen, client, folder, &packed.manifest, &set).await?;
    }
    let bundle = upload(screen, client, file, packed.bytes).await?;
    let set = deploy_env::complete(screen, client, &packed.manifest, set).await?;
    let change = match set.is_empty() {
        false => Change::DeployWithEnv { bundle, set },
        true => Change::Deploy { bundle },
    };
    let mut request = crate::mutation::request(change);
    request.source = Some(Box::new(source));
    request.guard.get_or_insert_default().original.clone_from(original);
    request.guard.get_or_insert_default().unmount.clone_from(&unsaved.unmount);
    let mounts = packed.manifest.volume_dirs().iter().cloned().map(PlannedMount::App).collect();
    Box::pin(crate::unsaved::protect(
        screen,
        client,
        &packed.manifest,
        mounts,
        &unsaved,
        &mut request,
    ))
    .await?;
    let deploy = supersede::run(screen, client, &packed.manifest.name, request, &options);
    let exit = closed_ports::warn_during(screen, client, Box::pin(deploy)).await;
    if !options.dry_run {
        Box::pin(warn_of_unsupported_sql(screen, client, &packed.manifest.name)).await;
    }
    let exit = exit?;
    if matches!(exit, Exit::Done) && !options.dry_run && !packed.manifest.workers.is_empty() {
        Box::pin(backlogs::warn(screen, client, &packed.manifest.name)).await;
    }
    if matches!(exit, Exit::Done) && !options.dry_run && packed.manifest.has_site() {
        Box::pin(show_url(screen, client, &packed.manifest.name)).await;
    }
    Ok(exit)
}

async fn show_url(screen: &Screen, client: &Client, app: &str) {
    let apps = client.status().await.map(|status| status.apps).unwrap_or_default();
    if let Some(url) = apps.into_iter().find(|it| it.name == app).and_then(|it| it.url) {
        screen.note(&format!("{app} is at {}", clean(&url)));
    }
}

/// The deploy has ended, so a failure of this check is ignored.
async fn warn_of_unsupported_sql(screen: &Screen, client: &Client, app: &str) {
    for finding in client.fetch(ListUnsupported::new(app)).await.unwrap_or_default() {
        screen.note(&format!("warning: {}\n  {}", clean(&finding.message), clean(&finding.next)));
    }
}

fn read_variables(screen: &Screen, path: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let variables = env_file::read(path, SKIPPED_VARIABLES)?;
    for name in variables.skipped {
        screen.note(&format!("skipped {name} in {}: Rung sets it", path.display()));
    }
    Ok(variables.set)
}

/// Packs to an unnamed file, which disappears with this process.
async fn pack(
    screen: &Screen,
    folder: PathBuf,
    rung_toml: Vec<u8>,
    excluded: Vec<PathBuf>,
) -> Result<(Packed, File), Trouble> {
    let (report, progress) = watch::channel((0, 0));
    let packing = tokio::task::spawn_blocking(move || {
        let mut file = tempfile::tempfile().map_err(disk_failed)?;
        let mut report = |done, total| report.send_modify(|it| *it = (done, total));
        let packed = rung_bundle::pack_with(
            &folder,
            &rung_toml,
            &mut file,
            &Limits::default(),
            &excluded,
            &mut report,
        )?;
        Ok::<_, Failure>((packed, file))
    });
    let status = || {
        let (done, total) = *progress.borrow();
        meter::fraction("packing", done, total)
    };
    let packed = meter::show(screen, packing, status).await;
    Ok(packed.map_err(|error| Trouble::internal("cannot pack the directory", error))??)
}

fn describe(screen: &Screen, packed: &Packed) {
    let (name, entries, size) = (&packed.manifest.name, packed.entries, bytes(packed.bytes));
    let short: String = packed.digest.to_string().chars().take(12).collect();
    let noun = if entries == 1 { "entry" } else { "entries" };
    screen.note(&format!("packed {name}: {entries} {noun}, {size}, bundle {short}"));
    if let Some(ttl_ms) = packed.manifest.ttl_ms {
        let time = rung_duration::format(std::time::Duration::from_millis(ttl_ms));
        screen.note(&format!("{name} is a preview: it expires with its data in {time}"));
    }
    for warning in &packed.warnings {
        screen.note(&format!("warning: {}", clean(warning)));
    }
}

/// Also reports a broken lock file or version file, before anything is uploaded.
fn show_build_plan(
    screen: &Screen,
    source: &variant::Selected,
    build: &Build,
) -> Result<(), Failure> {
    let plan = rung_bundle::build::plan_source(source, build.command.as_deref())?;
    screen.note("build plan:");
    for (number, step) in (1..).zip(&plan.steps) {
        screen.note(&format!("  {number}. {}", clean(&step.name)));
    }
    Ok(())
}

pub(super) async fn upload(
    screen: &Screen,
    client: &Client,
    mut file: File,
    size: u64,
) -> Result<Digest, Failure> {
    file.rewind().map_err(disk_failed)?;
    // Both handles share one offset, which is how much has been sent.
    let mut probe = file.try_clone().map_err(disk_failed)?;
    let status = || match probe.stream_position() {
        Ok(sent) if sent < size => meter::fraction("uploading", sent, size),
        _ => "verifying and replicating the bundle".to_owned(),
    };
    Ok(meter::show(screen, client.upload(file, size), status).await?.digest)
}

fn disk_failed(error: io::Error) -> Failure {
    Failure::new(Code::DiskFailed, "cannot write the bundle on this machine").because(error)
}
