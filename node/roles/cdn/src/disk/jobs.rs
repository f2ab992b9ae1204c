//! The thread that applies changes of the index to the directory, and the scan at startup.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::format::{self, Stored};
use super::write::FileWriter;
use super::{Disk, PurgePosition};
use crate::object::Object;

/// The file that holds the [`PurgePosition`].
const POSITION_FILE: &str = "purged";
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

pub enum Job {
    /// Writes a response from memory. `bytes` is its share of the queue.
    Write {
        key: Box<[u8]>,
        object: Arc<Object>,
        body: Bytes,
        bytes: u64,
    },
    /// Gives a complete file its final name.
    Publish(u64),
    /// Rewrites the metadata of a file.
    Refresh {
        key: Box<[u8]>,
        object: Arc<Object>,
    },
    Delete(PathBuf),
    Checkpoint(PurgePosition),
    Flush(Sender<()>),
}

/// Runs jobs until the disk tier is dropped.
pub fn run(disk: &Weak<Disk>, directory: &Path, queue: &Receiver<Job>) {
    let mut next_check = Instant::now() + FREE_SPACE_INTERVAL;
    // Once a file has survived its deletion, the next start must repeat the purges.
    let mut all_deleted = true;
    loop {
        match queue.recv_timeout(FREE_SPACE_INTERVAL) {
            Ok(Job::Delete(path)) => all_deleted &= delete(&path),
            Ok(Job::Checkpoint(position)) if all_deleted => {
                if let Err(error) = checkpoint(directory, position) {
                    tracing::warn!(%error, "cannot record a purge; the next start repeats it");
                }
            }
            Ok(Job::Flush(done)) => drop(done),
            Ok(job) => drop(disk.upgrade().inspect(|disk| store(disk, job))),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if Instant::now() >= next_check {
            next_check = Instant::now() + FREE_SPACE_INTERVAL;
            disk.upgrade().inspect(|disk| disk.check_free_space());
        }
    }
}

fn store(disk: &Disk, job: Job) {
    let (id, result) = match job {
        Job::Write { key, object, body, bytes } => {
            disk.queued_bytes.fetch_sub(bytes, Relaxed);
            (object.disk_id(), write(disk, &key, &object, body))
        }
        Job::Publish(id) => (Some(id), publish(&disk.directory, id)),
        Job::Refresh { key, object } => (object.disk_id(), refresh(disk, &key, &object)),
        Job::Delete(_) | Job::Checkpoint(_) | Job::Flush(_) => return,
    };
    if let (Some(id), Err(error)) = (id, result) {
        delete(&format::temporary_path(&disk.directory, id));
        disk.discard(id, &error);
    }
}

fn write(disk: &Disk, key: &[u8], object: &Object, data: Bytes) -> io::Result<()> {
    let Some(body) = object.disk_body().filter(|body| disk.index.read().has(body.id)) else {
        return Ok(());
    };
    let mut writer = FileWriter::create(&format::temporary_path(&disk.directory, body.id))?;
    writer.append(&[data])?;
    let (_, checksums) = writer.finish(key, object, body)?;
    publish(&disk.directory, body.id)?;
    body.set_checksums(checksums);
    Ok(())
}

fn publish(directory: &Path, id: u64) -> io::Result<()> {
    fs::rename(format::temporary_path(directory, id), format::path(directory, id))
}

fn refresh(disk: &Disk, key: &[u8], object: &Object) -> io::Result<()> {
    let Some(body) = object.disk_body() else { return Ok(()) };
    let Some(checksums) = body.checksums() else { return Ok(()) };
    let file = OpenOptions::new().write(true).open(format::path(&disk.directory, body.id))?;
    format::write_metadata(&file, key, object, body, checksums)
}

/// Returns whether the file is gone.
fn delete(path: &Path) -> bool {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, path = %path.display(), "cannot delete a cache file");
            false
        }
        _ => true,
    }
}

/// The deletions become durable first. Losing the position only repeats purges.
fn checkpoint(
    directory: &Path,
    PurgePosition { generation, index }: PurgePosition,
) -> io::Result<()> {
    File::open(directory)?.sync_all()?;
    let temporary = directory.join(POSITION_FILE).with_extension("tmp");
    fs::write(&temporary, format!("{generation} {index}\n"))?;
    fs::rename(temporary, directory.join(POSITION_FILE))
}

fn read_position(directory: &Path) -> Option<PurgePosition> {
    let text = fs::read_to_string(directory.join(POSITION_FILE)).ok()?;
    let (generation, index) = text.strip_suffix('\n')?.split_once(' ')?;
    Some(PurgePosition { generation: generation.parse().ok()?, index: index.parse().ok()? })
}

/// Returns the stored responses, oldest first. Deletes incomplete and damaged files.
pub fn scan(directory: &Path) -> io::Result<(Vec<Stored>, PurgePosition)> {
    let mut stored = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        if name == POSITION_FILE || entry.file_type()?.is_dir() {
            continue;
        }
        let id = name.to_str().and_then(|name| u64::from_str_radix(name, 16).ok());
        let id = id.filter(|id| format::path(directory, *id) == path);
        match id.and_then(|id| format::read_metadata(&File::open(&path).ok()?, id).ok()) {
            Some(response) => stored.push(response),
            None => fs::remove_file(&path)?,
        }
    }
    stored.sort_by_key(|(_, object)| object.disk_id());
    Ok((stored, read_position(directory).unwrap_or_default()))
}
