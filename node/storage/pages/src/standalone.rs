//! Converts between a store and a standalone SQLite file, without copying its pages.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use rusqlite::Connection;

use crate::checkpoint::Checkpoint;
use crate::error::PagesError;
use crate::marker::Marker;
use crate::open::{sync_main, write_marker};
use crate::page::PAGE_BYTES;
use crate::position::Position;
use crate::store::{Files, Options, PageStore};

impl PageStore {
    /// Closes the store and moves its database to `path`. Its directory is unusable afterwards.
    ///
    /// # Errors
    /// When it has readers or uncommitted entries, or the disk fails.
    pub fn into_file(mut self, path: &Path) -> Result<(), PagesError> {
        if self.checkpoint()? != Checkpoint::Done {
            return Err(PagesError::Broken("the database is still in use".to_owned()));
        }
        let main = self.files.main.clone();
        crate::hold::release(&self.images.main).map_err(PagesError::io("unlock", &main))?;
        drop(self);
        move_file(&main, path)?;
        set_journal_mode(path, "delete")
    }

    /// Moves a closed SQLite file into the new directory `dir`, as a store that is durable at a
    /// position and a log index.
    ///
    /// # Errors
    /// When the file has another page size, or the disk fails.
    pub fn adopt(
        file: &Path,
        dir: &Path,
        position: Position,
        log_index: u64,
    ) -> Result<(), PagesError> {
        let (files, options) = (Files::new(dir, 1), Options::default());
        set_journal_mode(file, "wal")?;
        fs::create_dir(dir).map_err(PagesError::io("create", dir))?;
        move_file(file, &files.main)?;
        let main = File::open(&files.main).map_err(PagesError::io("open", &files.main))?;
        sync_main(&files, &main, &options)?;
        for dir in dir.ancestors().take(2) {
            options.disk.sync_dir(dir).map_err(PagesError::io("sync", dir))?;
        }
        let marker = Marker {
            file: files.number,
            log_index,
            position,
            frames: 0,
            salts: [0; 8],
            parts: None,
        };
        write_marker(dir, &marker, &options)
    }
}

fn set_journal_mode(path: &Path, mode: &str) -> Result<(), PagesError> {
    let failed = PagesError::sqlite("set the journal mode of", path);
    let connection = Connection::open(path).map_err(&failed)?;
    let page_bytes: u32 =
        connection.pragma_query_value(None, "page_size", |row| row.get(0)).map_err(&failed)?;
    if page_bytes as usize != PAGE_BYTES {
        let what = format!("its page size is {page_bytes} instead of {PAGE_BYTES}");
        return Err(PagesError::Damaged { file: path.to_owned(), what });
    }
    connection.pragma_update(None, "journal_mode", mode).map_err(&failed)?;
    connection.close().map_err(|(_, error)| failed(error))
}

fn move_file(from: &Path, to: &Path) -> Result<(), PagesError> {
    let moved = match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            fs::copy(from, to).and_then(|_| fs::remove_file(from))
        }
        renamed => renamed,
    };
    moved.map_err(PagesError::io("move", from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_that_a_child_inherited_does_not_lock_the_result() {
        let dir = tempfile::tempdir().unwrap();
        let store = PageStore::open(&dir.path().join("store"), Options::default()).unwrap();
        let _inherited = store.images.main.try_clone().unwrap();
        let path = dir.path().join("result.db");
        store.into_file(&path).unwrap();
        Connection::open(path).unwrap().execute_batch("CREATE TABLE t (n)").unwrap();
    }
}
