//! A CRC-32 of each page, checked on every read from the files.
//!
//! Those of the main file are stored beside it, four bytes per page, with zero for a page that has
//! none yet. They are synced with the main file, before the marker says that a checkpoint is
//! complete. After a crash the checkpoint is repeated, which rewrites the same pages and checksums.
//! Those of the `-wal` are in memory only, because it is validated and emptied at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};

use crate::disk::Disk;
use crate::store::Files;

const UNKNOWN: u32 = 0;
/// Checksums per block of their file.
const BLOCK: usize = 1024;

/// The open databases, by the canonical path of the main file. SQLite passes only that to a VFS.
static OPEN: Mutex<BTreeMap<PathBuf, Weak<Checksums>>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Area {
    Main,
    Wal,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct PageDamage(String);

#[derive(Default)]
struct Table {
    sums: Vec<u32>,
    dirty_blocks: BTreeSet<usize>,
}

impl Table {
    fn get(&self, slot: usize) -> u32 {
        self.sums.get(slot).copied().unwrap_or(UNKNOWN)
    }

    fn set(&mut self, slot: usize, sum: u32) {
        // A gap may have other checksums in the file, from before a truncation.
        self.dirty_blocks.extend(slot.min(self.sums.len()) / BLOCK..=slot / BLOCK);
        if slot >= self.sums.len() {
            self.sums.resize(slot + 1, UNKNOWN);
        }
        self.sums[slot] = sum;
    }
}

/// The checksums of one database. A slot is a page of the main file or a frame, counted from zero.
pub(crate) struct Checksums {
    path: PathBuf,
    is_enabled: bool,
    tables: [RwLock<Table>; 2],
    damage: OnceLock<String>,
}

fn checksum(image: &[u8]) -> u32 {
    crc32fast::hash(image).max(UNKNOWN + 1)
}

impl Checksums {
    /// Loads the checksums, and applies them to connections that are opened from now on.
    pub fn open(files: &Files, is_wanted: bool, disk: &Disk) -> io::Result<Arc<Self>> {
        let stored = disk.read(&files.checksums, u64::MAX)?;
        let is_enabled = is_wanted || stored.is_some();
        let stored = stored.unwrap_or_default();
        let sums = stored.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        let checksums = Arc::new(Self {
            path: files.checksums.clone(),
            is_enabled,
            tables: [RwLock::new(Table { sums, ..Table::default() }), RwLock::default()],
            damage: OnceLock::new(),
        });
        let main = files.main.canonicalize()?;
        let mut open = OPEN.lock();
        open.retain(|_, it| it.strong_count() > 0);
        open.insert(main, Arc::downgrade(&checksums));
        Ok(checksums)
    }

    pub fn of(main: &Path) -> Option<Arc<Self>> {
        OPEN.lock().get(main)?.upgrade()
    }

    fn lock(&self, area: Area) -> RwLockWriteGuard<'_, Table> {
        self.tables[area as usize].write()
    }

    /// The first damage that a read has met.
    pub fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    pub fn report(&self, what: String) -> io::Error {
        self.damage.get_or_init(|| what.clone());
        io::Error::new(io::ErrorKind::InvalidData, PageDamage(what))
    }

    /// Records a page while `write` stores it. That returns zero, or SQLite's error code.
    pub fn write(&self, area: Area, slot: usize, image: &[u8], write: impl FnOnce() -> i32) -> i32 {
        // Frames are not read while they are written, unlike the pages of a snapshot.
        let locked = (area == Area::Main).then(|| self.lock(area));
        let code = write();
        let sum = if code == 0 { checksum(image) } else { UNKNOWN };
        locked.unwrap_or_else(|| self.lock(area)).set(slot, sum);
        code
    }

    pub fn truncate<T>(&self, area: Area, slots: usize, truncate: impl FnOnce() -> T) -> T {
        let mut table = self.lock(area);
        table.sums.truncate(slots);
        truncate()
    }

    /// Checks a page that was just read. One without a checksum gets it now.
    pub fn verify(
        &self,
        area: Area,
        slot: usize,
        image: &mut [u8],
        read_again: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let table = &self.tables[area as usize];
        let expected = || table.read().get(slot);
        if !self.is_enabled || checksum(image) == expected() {
            return Ok(());
        }
        // The first read may have overlapped with a checkpoint.
        let mut table = self.lock(area);
        read_again(image)?;
        match (table.get(slot), checksum(image)) {
            (UNKNOWN, found) => table.set(slot, found),
            (expected, found) if expected == found => {}
            _ => {
                let unit = if area == Area::Main { "page" } else { "WAL frame" };
                return Err(self.report(format!("{unit} {} has a wrong checksum", slot + 1)));
            }
        }
        Ok(())
    }

    /// Makes the checksums of the main file durable.
    pub fn sync(&self, disk: &Disk) -> io::Result<()> {
        if !self.is_enabled {
            return Ok(());
        }
        let mut table = self.lock(Area::Main);
        disk.cut(&self.path, table.sums.len() as u64 * 4)?;
        let file = File::options().write(true).open(&self.path)?;
        for block in &table.dirty_blocks {
            let Some(sums) = table.sums.chunks(BLOCK).nth(*block) else { break };
            let bytes = Vec::from_iter(sums.iter().flat_map(|sum| sum.to_le_bytes()));
            disk.overwrite(&self.path, &file, (block * BLOCK * 4) as u64, &bytes)?;
        }
        table.dirty_blocks.clear();
        drop(table);
        disk.sync(&self.path, &file)
    }
}
