//! Brings bundles and layers from a backup target into the cluster.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use rung_api::BundleStored;
use rung_bundle::archive::{Item, visit_with_attributes};
use rung_bundle::writer::Writer;
use rung_bundle::{ArchiveError, Limits, layer};
use rung_control_plane::state::restore::Restore;
use rung_host::machine::data_dir::disk_failure;
use rung_proto::{Code, Digest, Failure};
use rung_repository::Repository;
use tokio::task::spawn_blocking;

use super::selection;
use crate::{Backups, Catalog};

pub(super) async fn fetch_all(
    backups: &Backups,
    repository: &Repository,
    digests: &BTreeSet<Digest>,
) -> Result<(), Failure> {
    let state = backups.host.control.state();
    let releases = state.apps.values().flat_map(|app| app.releases.values());
    let retained: BTreeSet<Digest> = releases.flat_map(|release| release.digests()).collect();
    for digest in digests {
        if retained.contains(digest) && backups.host.bundles.fetch(*digest).await.is_ok() {
            continue;
        }
        if fetch(backups, repository, *digest, None).await?.digest != *digest {
            let what = format!("the backup of the bundle {digest} does not match its digest");
            return Err(Failure::new(Code::DataCorrupt, what));
        }
    }
    Ok(())
}

/// Omits the releases whose bundles are missing or damaged, so that the data is restored anyway.
pub(super) async fn omit_damaged(
    repository: &Repository,
    restore: &mut Restore,
) -> Result<(), Failure> {
    let Some(app) = &restore.app else { return Ok(()) };
    let digests: BTreeSet<Digest> = app.releases.values().flat_map(|it| it.digests()).collect();
    let mut damaged = BTreeSet::new();
    for digest in digests {
        if !repository.is_intact(&Catalog::bundle_name(digest)).await? {
            damaged.insert(digest);
        }
    }
    let mut has_current = true;
    for (number, release) in &app.releases {
        if release.digests().any(|digest| damaged.contains(&digest)) {
            has_current &= app.current != Some(*number);
            restore.missing.push(format!("release {number} is missing or damaged in the backup"));
        }
    }
    match has_current {
        true => selection::keep_releases(restore, |digest| !damaged.contains(&digest)),
        false => selection::drop_releases(restore),
    }
    Ok(())
}

/// Gives a copy of an app bundles and layers of its own. A node unpacks each digest once, for one
/// app's user, so two apps must never share one.
pub(super) async fn repack_all(
    backups: &Backups,
    repository: &Repository,
    restore: &mut Restore,
) -> Result<(), Failure> {
    let (Some(app), owner) = (&mut restore.app, Some(restore.name.as_str())) else { return Ok(()) };
    for release in app.releases.values_mut() {
        let source = fetch(backups, repository, release.digest, owner).await?;
        (release.digest, release.size) = (source.digest, source.size);
        let mut layers: Vec<&mut Digest> = Vec::new();
        layers.extend(release.builds.values_mut().flat_map(|build| &mut build.layers));
        if let Some(image) = &mut release.manifest.image {
            layers.extend(image.more_layers.iter_mut().chain([&mut image.layer]));
        }
        for service in release.manifest.project.iter_mut().flat_map(|it| it.services.values_mut()) {
            layers.extend(service.layers.iter_mut().chain(&mut service.files));
        }
        for layer in layers {
            *layer = fetch(backups, repository, *layer, owner).await?.digest;
        }
    }
    Ok(())
}

/// Stores an archive on several nodes, as a layer of `new_owner` if there is one.
async fn fetch(
    backups: &Backups,
    repository: &Repository,
    digest: Digest,
    new_owner: Option<&str>,
) -> Result<BundleStored, Failure> {
    let (host, spool) = (&backups.host, backups.spool());
    let scratch = on_disk(move || {
        tempfile::tempdir_in(&spool).map_err(|error| disk_failure("restoring", &spool, &error))
    });
    let scratch = scratch.await?;
    let mut file = scratch.path().join("archive");
    repository.get_file(&Catalog::bundle_name(digest), &file).await?;
    if let Some(owner) = new_owner.map(str::to_owned) {
        let limits = *host.bundles.store().limits();
        file = on_disk(move || repack(&file, &owner, &limits)).await?;
    }
    let stored = host.bundles.accept(file, host.control.leadership().leader).await;
    // The spool is emptied at the next start anyway.
    let _ = spawn_blocking(move || scratch.close()).await;
    stored
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(work).await.map_err(|error| {
        Failure::new(Code::Internal, "restoring a bundle was interrupted").because(error)
    })?
}

/// Writes the entries of an archive as a layer beside it.
fn repack(archive: &Path, owner: &str, limits: &Limits) -> Result<PathBuf, Failure> {
    let target = archive.with_extension("layer");
    let write = || -> Result<(), Box<dyn std::error::Error>> {
        let mut writer = Writer::layer(BufWriter::new(File::create(&target)?), owner, limits)?;
        let mut buffer = tempfile::tempfile_in(archive.parent().unwrap_or(archive))?;
        let mut add = |item: Item<'_>, attributes| {
            copy(item, writer.with(attributes), &mut buffer).map_err(ArchiveError::Damaged)
        };
        visit_with_attributes(File::open(archive)?, limits, &mut add)?;
        writer.finish()?;
        Ok(())
    };
    write().map_err(|error| {
        Failure::new(Code::InvalidBundle, format!("a bundle cannot be copied for {owner}"))
            .because(error)
    })?;
    Ok(target)
}

/// An entry's size precedes its content, so the content passes through `buffer`.
fn copy<W: Write>(item: Item<'_>, writer: &mut Writer<W>, buffer: &mut File) -> io::Result<()> {
    let written = match item {
        Item::Directory { path } => writer.directory(path),
        Item::Symlink { path, target } => writer.symlink(path, target),
        Item::File { path, executable, content } => {
            buffer.rewind()?;
            let size = io::copy(content, buffer)?;
            buffer.rewind()?;
            match path {
                layer::MARKER => Ok(()),
                _ => writer.file(path, executable, size, Read::by_ref(buffer)),
            }
        }
    };
    written.map_err(io::Error::other)
}
