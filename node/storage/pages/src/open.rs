//! Opening a copy: whatever a crash left, it is exactly the marker's state.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::checksums::Checksums;
use crate::connection;
use crate::error::PagesError;
use crate::frozen::Copies;
use crate::gate::{Gate, State};
use crate::landing::OwnLanding;
use crate::marker::Marker;
use crate::position::Position;
use crate::spool::Spool;
use crate::store::{Connections, Files, Options, PageStore, WriterTicket, backfill, empty_wal};
use crate::{hold, wal_file};

pub(crate) const MARKER: &str = "marker";

impl PageStore {
    /// Opens the copy in a directory, or makes an empty one. Nobody else may have
    /// it open. It is at the position of the last durable marker: the log's
    /// entries after [`PageStore::durable_index`] must be applied again.
    ///
    /// # Errors
    /// [`PagesError::Damaged`]: the files are not what a crash can leave.
    pub fn open(dir: &Path, options: Options) -> Result<PageStore, PagesError> {
        let disk = &options.disk;
        fs::create_dir_all(dir).map_err(PagesError::io("create", dir))?;
        let marker = match read_marker(dir, &options)? {
            // The log has everything, so it matters to nobody what the files hold.
            Some(marker) if !marker.is_of_an_empty_database() => marker,
            None if has_data(dir) => {
                return Err(missing_or(io::ErrorKind::NotFound.into(), &dir.join(MARKER)));
            }
            _ => make_empty(dir, &options)?,
        };
        let files = Files::new(dir, marker.file);
        let mut spool = Spool::new(dir.to_path_buf(), marker.file, disk.clone());
        let parts = marker.parts.map(|(pending, _)| spool.path(pending.first_index));
        remove_others(dir, &files, parts.as_deref(), &options)?;
        if let Some((pending, bytes)) = marker.parts {
            let what = "read the stored partial commit in";
            spool.resume(pending, bytes).map_err(PagesError::io(what, dir))?;
        }
        let main = open_main(&files)?;
        // SQLite would take it for a new database.
        if main.metadata().is_ok_and(|it| it.len() == 0) {
            return Err(PagesError::Damaged { file: files.main, what: "it is empty".to_owned() });
        }
        cut_wal(&files, &marker, &options)?;
        let checksums = Checksums::open(&files, options.checksums, disk)
            .map_err(PagesError::io("read", &files.checksums))?;
        let connections = Connections::open(&files, main, checksums.clone(), disk)?;
        let marker = complete(dir, &files, &connections, marker, &options)?;
        let open = connections.start(&files, disk)?;
        let state = State {
            main: files.main.clone(),
            file: files.number,
            position: marker.position,
            snapshot: Some(open.snapshot),
            closed: false,
            checksums,
        };
        Ok(PageStore {
            dir: dir.to_path_buf(),
            gate: Gate::new(state, disk.clone()),
            files,
            images: open.images,
            index: open.index,
            applier: open.applier,
            observer: open.observer,
            pin: open.pin,
            position: marker.position,
            applied_index: marker.log_index,
            in_flight: VecDeque::new(),
            deferred: false,
            spool,
            writer: WriterTicket(0),
            marker,
            retry: None,
            broken: None,
            landing: OwnLanding::new(dir, &options, marker.file),
            copies: Copies::default(),
            options,
        })
    }
}

fn read_marker(dir: &Path, options: &Options) -> Result<Option<Marker>, PagesError> {
    let path = dir.join(MARKER);
    let bytes = options.disk.read(&path, 4096).map_err(PagesError::io("read", &path))?;
    let damaged = |error: crate::MarkerError| PagesError::Damaged {
        file: path.clone(),
        what: error.to_string(),
    };
    bytes.map(|bytes| Marker::decode(&bytes).map_err(damaged)).transpose()
}

/// Whether a main file has more than its first page, which implies that there was a marker.
fn has_data(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().any(|file| {
        file.path().extension().is_some_and(|it| it == "db")
            && file.metadata().is_ok_and(|it| it.len() > crate::PAGE_BYTES as u64)
    })
}

/// Without a marker nothing has ever been durable here: start from nothing.
fn make_empty(dir: &Path, options: &Options) -> Result<Marker, PagesError> {
    let files = Files::new(dir, 1);
    let disk = &options.disk;
    remove_others(dir, &Files::new(dir, 0), None, options)?;
    connection::create(&files.main, disk.vfs())
        .map_err(PagesError::sqlite("create a database", &files.main))?;
    let failed = PagesError::io("sync", &files.main);
    let main = File::open(&files.main).map_err(&failed)?;
    disk.sync(&files.main, &main).map_err(&failed)?;
    disk.sync_dir(dir).map_err(&failed)?;
    let marker = Marker {
        file: 1,
        log_index: 0,
        position: Position::default(),
        frames: 0,
        salts: [0; 8],
        parts: None,
    };
    write_marker(dir, &marker, options)?;
    Ok(marker)
}

pub(crate) fn write_marker(
    dir: &Path,
    marker: &Marker,
    options: &Options,
) -> Result<(), PagesError> {
    let path = dir.join(MARKER);
    #[cfg(any(debug_assertions, feature = "simulation"))]
    let durable = !options.faults.skip_marker_sync;
    #[cfg(not(any(debug_assertions, feature = "simulation")))]
    let durable = true;
    let replaced = options.disk.replace(&path, &marker.encode(), durable);
    replaced.map_err(PagesError::io("write", &path))
}

/// Removes every database file but these, and what is never kept.
pub(crate) fn remove_others(
    dir: &Path,
    files: &Files,
    parts: Option<&Path>,
    options: &Options,
) -> Result<(), PagesError> {
    let failed = |path: &Path| PagesError::io("remove old files of", path);
    for found in fs::read_dir(dir).map_err(failed(dir))? {
        let path = found.map_err(failed(dir))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let ours = ["pages-", "parts-"].iter().any(|prefix| name.starts_with(prefix))
            || name.ends_with(".new");
        let kept = [&files.main, &files.wal, &files.wal_again, &files.checksums].contains(&&path)
            || Some(&*path) == parts;
        if ours && !kept {
            options.disk.remove(&path).map_err(failed(&path))?;
        }
    }
    Ok(())
}

/// Opens the main file, so that others see that it is in use.
pub(crate) fn open_main(files: &Files) -> Result<File, PagesError> {
    hold::open_held(&files.main).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => in_use(files),
        _ => missing_or(error, &files.main),
    })
}

/// A file that is gone is damage: what a crash leaves has it.
fn missing_or(error: io::Error, path: &Path) -> PagesError {
    match error.kind() {
        io::ErrorKind::NotFound => {
            PagesError::Damaged { file: path.to_path_buf(), what: "the file is missing".to_owned() }
        }
        _ => PagesError::io("open", path)(error),
    }
}

/// Another process that closes the database while nobody has it open removes the `-wal`:
/// gives it its name back.
fn name_wal(files: &Files) -> io::Result<()> {
    let identity = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
    match identity(&files.wal_again) {
        Ok(kept) if identity(&files.wal).ok() != Some(kept) => {
            fs::rename(&files.wal_again, &files.wal)
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Leaves of the `-wal` exactly what belongs to the marker's state. The file stays
/// even if it is emptied: were it removed, a power failure could bring the old one
/// back in place of a new one that had been synced.
fn cut_wal(files: &Files, marker: &Marker, options: &Options) -> Result<(), PagesError> {
    let failed = PagesError::io("cut", &files.wal);
    name_wal(files).map_err(&failed)?;
    if marker.frames == 0 {
        return options.disk.cut(&files.wal, 0).map_err(failed);
    }
    let wal = File::open(&files.wal).map_err(|error| missing_or(error, &files.wal))?;
    match wal_file::validate(&wal, marker.salts, marker.frames) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let what = error.to_string();
            return Err(PagesError::Damaged { file: files.wal.clone(), what });
        }
        Err(error) => return Err(PagesError::io("check", &files.wal)(error)),
    }
    let bytes = wal_file::HEADER_BYTES + u64::from(marker.frames) * wal_file::FRAME_BYTES;
    options.disk.cut(&files.wal, bytes).map_err(&failed)?;
    wal_file::show(&options.disk, &files.wal).map_err(failed)
}

/// Completes the checkpoint that the marker began, and empties the `-wal`.
fn complete(
    dir: &Path,
    files: &Files,
    connections: &Connections,
    marker: Marker,
    options: &Options,
) -> Result<Marker, PagesError> {
    let complete = Marker { frames: 0, salts: [0; 8], ..marker };
    if marker.frames > 0 {
        let whole = backfill(&connections.observer, &files.main)?;
        if !whole {
            return Err(in_use(files));
        }
        sync_main(files, &connections.main, options)?;
        connections
            .checksums
            .sync(&options.disk)
            .map_err(PagesError::io("sync", &files.checksums))?;
        write_marker(dir, &complete, options)?;
    }
    if empty_wal(&connections.observer, &files.main)? { Ok(complete) } else { Err(in_use(files)) }
}

fn in_use(files: &Files) -> PagesError {
    PagesError::Broken(format!(
        "another process is using {}; stop that process",
        files.main.display()
    ))
}

/// Makes the main file durable.
pub(crate) fn sync_main(files: &Files, main: &File, options: &Options) -> Result<(), PagesError> {
    options.disk.sync(&files.main, main).map_err(PagesError::io("sync", &files.main))
}
